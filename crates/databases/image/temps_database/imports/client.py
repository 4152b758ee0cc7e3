"""Communicates with the Temps client that started the import, over this process's stdin, stdout and stderr."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NoReturn, cast

from ..contract import ImportOptions, PostgresCopy
from ..node import Json, fetch_instructions
from ..processes import EXIT_WITH_PARENT, EXPECTED_ERRORS, VOLUME, Failure, background, log

CHUNK_BYTES = 1 << 20
PROGRESS_SECONDS = 5
OTHER_DISKS_SECONDS = 1
# An import is aborted when the free disk space falls below this size.
RESERVED_BYTES = 512 << 20
MAX_LISTED_NAMES = 12


def read_options() -> ImportOptions:
    """Reads the operation's options. First prints an empty line, which tells the client that this image supports the operation."""
    print(flush=True)
    try:
        return cast(ImportOptions, dict(json.loads(sys.stdin.buffer.readline(CHUNK_BYTES))))
    except (ValueError, TypeError):
        raise Failure("the first line of the input must be a JSON object") from None


def read_chunks() -> Iterator[bytes]:
    while (length := sys.stdin.buffer.readline(10).strip()) != b"0":
        if not length.isdigit() or int(length) > CHUNK_BYTES:
            raise Failure("the upload was interrupted")
        yield sys.stdin.buffer.read(int(length))
    exit_on_disconnect()


def exit_on_disconnect() -> None:
    """Makes this process exit when stdin is closed. A Temps node that runs without root privileges has no other way to stop it."""

    def watch() -> None:
        while os.read(sys.stdin.fileno(), CHUNK_BYTES):
            pass
        _abort("the client has disconnected")

    background(watch)


def report(text: str, result: Json | None = None) -> None:
    """Sends a progress message or the final result to the client, as one line of JSON."""
    sys.stdout.write(json.dumps({"text": text, "result": result}) + "\n")
    sys.stdout.flush()


@contextlib.contextmanager
def progress(title: str, detail: Callable[[], str]) -> Iterator[None]:
    """Reports progress while the block runs. Aborts the import before the disk of the primary or of a standby fills up."""
    done = threading.Event()

    def watch() -> None:
        reported = asked = time.monotonic()
        while not done.wait(0.2):
            if shutil.disk_usage(VOLUME).free < RESERVED_BYTES:
                _abort("nothing was imported: the primary's disk has no space for the dump and its data")
            if time.monotonic() - asked >= OTHER_DISKS_SECONDS:
                asked = time.monotonic()
                with contextlib.suppress(*EXPECTED_ERRORS):
                    if (free := fetch_instructions(PostgresCopy).get("least_free_bytes")) is not None and free < RESERVED_BYTES:
                        _abort("nothing was imported: a copy's disk has no space for the data")
            if time.monotonic() - reported >= PROGRESS_SECONDS:
                reported = time.monotonic()
                with contextlib.suppress(*EXPECTED_ERRORS):
                    report(f"{title}: {detail()}")

    report(title)
    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    finally:
        done.set()
        watcher.join()


def run_tool(*command: str | Path, password: str = "") -> bytes:
    """Runs one of PostgreSQL's programs, and returns its output. The program is terminated if this process exits."""
    result = subprocess.run(
        [*EXIT_WITH_PARENT, *command],
        env=os.environ | {"PGPASSWORD": password},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    if result.returncode != 0:
        raise Failure(result.stderr[:2000].decode(errors="replace").strip() or f"{command[0]} was killed")
    return result.stdout


def database_name() -> str:
    return os.environ["TEMPS_PROJECT"]


def megabytes(size: int) -> str:
    return f"{size / 1e6:,.1f} MB"


def list_names(names: list[str]) -> str:
    further = len(names) - MAX_LISTED_NAMES
    return ", ".join(names[:MAX_LISTED_NAMES]) + (f" and {further} more" if further > 0 else "")


def _abort(reason: str) -> NoReturn:
    """Exits immediately, and leaves the cleanup to `Cleaner` in the container's main process."""
    with contextlib.suppress(OSError):
        log(reason)
    os._exit(1)
