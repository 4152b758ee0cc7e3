"""Deploys applications of real frameworks while Chromium uses them, and counts broken visits and tabs."""

import argparse
import asyncio
import functools
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

import images
from chromium import Broken, Browser, ProtocolError
from cluster import Cluster, Failed
from scenarios import Chat, Pages

# Each application's scenario and base images.
APPS = {
    "vite": (functools.partial(Pages, clicks=["#lazy"]), ["node", "nginx"]),
    "django": (functools.partial(Pages, clicks=["#lazy"]), ["python"]),
    "sveltekit": (functools.partial(Pages, clicks=["#lazy", "#go"]), ["node"]),
    "next": (functools.partial(Pages, clicks=["#lazy", "#order", "#go"]), ["node"]),
    "chat": (Chat, ["node"]),
}
# The health interval keeps its default, because it determines how long two releases serve together.
SETTINGS = ["rollback.watch=3s"]


async def test(name, program, settings):
    """Returns whether the application passed, and its counts. A failure keeps the logs."""
    root = Path(tempfile.mkdtemp(prefix=f"temps-{name}-"))
    cluster, passed = Cluster(program, root), False
    try:
        await cluster.start()
        async with Browser(root, frontends=4) as browser:
            scenario = APPS[name][0](name, cluster, browser, settings)
            counts = await scenario.run()
        passed = not scenario.failures
    except (Failed, Broken, ProtocolError, TimeoutError) as error:
        counts = f"{type(error).__name__}: {error}"
    finally:
        cluster.stop()
        for path in [root] if passed else [path for path in root.iterdir() if path.is_dir()]:
            shutil.rmtree(path, ignore_errors=True)
    return passed, counts if passed else f"{counts}; logs are in {root}"


def main():
    parser = argparse.ArgumentParser(prog="tests/frameworks/run", description=__doc__)
    parser.add_argument("--temps", required=True, type=os.path.abspath, help="the program; the script defaults to TEMPS_BIN, or builds it")
    parser.add_argument("--defaults", action="store_true", help="watch each release for the default time")
    parser.add_argument("apps", nargs="*", metavar="APP", help=f"any of {', '.join(APPS)}; all by default")
    arguments = parser.parse_args()
    names = arguments.apps or list(APPS)
    if unknown := set(names) - set(APPS):
        parser.error(f"unknown application: {', '.join(unknown)}")
    # Clean up after SIGTERM as after Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    lines, failed = [], 0
    with images.provided({kind for name in names for kind in APPS[name][1]}):
        for name in names:
            began = time.monotonic()
            passed, counts = asyncio.run(test(name, arguments.temps, [] if arguments.defaults else SETTINGS))
            failed += not passed
            lines.append(f"{'ok' if passed else 'FAILED':7} {name} ({time.monotonic() - began:.0f} s): {counts}")
            print(lines[-1], end="\n\n", flush=True)
    print(*lines, sep="\n")
    return min(failed, 1)


if __name__ == "__main__":
    sys.exit(main())
