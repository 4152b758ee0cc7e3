#!/usr/bin/env bash
# Steps that read a backup destination that is a directory, which only the machines have mounted. They change nothing.

# list_files ROOT DIRECTORY: sends the size and the name of each file. Names with unusual characters are not the cluster's.
list_files() {
    [ -d "$1" ] || fail "$1 is not a directory; mount it on every machine"
    [ -d "$1/$2" ] || return 0
    find -L "$1/$2" -maxdepth 1 -type f ! -name '*[![:graph:]]*' -printf '%s %f\n' | send_each file
}

# read_part FILE BYTES NUMBER: sends one of the parts of that size, or nothing if there is no such file.
read_part() {
    local part
    [ -f "$1" ] || return 0
    set -o pipefail
    part=$(dd if="$1" bs="$2" skip="$3" count=1 iflag=fullblock status=none | base64 -w 0)
    send part "$part"
}
