#!/bin/sh
# A start script that neither uses exec nor passes signals on.
set -e
"$@"
echo 'the worker has exited'
