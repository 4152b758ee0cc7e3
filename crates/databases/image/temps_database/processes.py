"""Child processes and background loops."""

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from http.client import HTTPException
from pathlib import Path
from typing import NoReturn

RUN_DIR = Path("/run/database")
VOLUME = Path("/data")
MAX_MESSAGE_CHARS = 600
# A command with this prefix is terminated when its parent exits.
EXIT_WITH_PARENT = ("setpriv", "--pdeathsig=TERM")


class Failure(Exception):
    """An error whose text is meant for users."""


# The errors that can occur in normal operation. They include UnicodeError, because shared catalogs can contain text from databases
# with any encoding.
EXPECTED_ERRORS: tuple[type[Exception], ...] = (Failure, OSError, HTTPException, UnicodeError)
# psycopg2 is optional, because the Valkey image does not have it.
with contextlib.suppress(ModuleNotFoundError):
    import psycopg2

    EXPECTED_ERRORS += (psycopg2.Error,)


def dispatch(commands: dict[str, Callable[[], None]]) -> None:
    """Runs the entry of `commands` that is named by the first command-line argument."""
    try:
        commands[sys.argv[1]]()
    except EXPECTED_ERRORS as error:
        sys.exit(str(error).strip())


def log(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def one_line(error: Exception) -> str:
    return " ".join(str(error).split())[:MAX_MESSAGE_CHARS]


def write_atomically(path: Path, text: str) -> None:
    """Replaces a file atomically, so that readers never see partial content."""
    draft = path.with_suffix(".new")
    draft.write_text(text)
    draft.replace(path)


def run(*command: str | Path, stdin: str = "") -> str:
    """Returns the output of a command that must succeed."""
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace", check=False)
    if result.returncode != 0:
        output = result.stderr + result.stdout
        # Put the error first, because long messages are truncated. Append the warnings that preceded it, which may state its cause.
        earlier, marker, error = output.partition("ERROR")
        warnings = [line for line in earlier.splitlines() if "WARN:" in line] if marker else [earlier]
        raise Failure(f"{command[0]}: " + "\n".join([(marker + error).strip(), *warnings]).strip())
    return result.stdout


def background(work: Callable[[], object]) -> None:
    """Runs `work` in a thread. If it raises an exception, the container exits and is replaced."""

    def guarded() -> None:
        try:
            work()
        except Exception:
            traceback.print_exc()
            os._exit(1)

    threading.Thread(target=guarded, daemon=True).start()


def repeat(name: str, step: Callable[[], None], pause: Callable[[], object]) -> None:
    """Calls `step` in a loop in a background thread. Consecutive identical errors are logged only once.

    Catches even unexpected exceptions, so that data which the application controls cannot crash the container.
    """

    def loop() -> None:
        last_error = None
        while True:
            try:
                step()
                last_error = None
            except Exception as error:
                if one_line(error) != last_error:
                    last_error = one_line(error)
                    log(f"{name}: {last_error if isinstance(error, EXPECTED_ERRORS) else traceback.format_exc()}")
            pause()

    background(loop)


def supervise(child: subprocess.Popen[bytes], stop_signal: signal.Signals = signal.SIGTERM) -> NoReturn:
    """Passes the stop signal to the container's main program, and exits with it."""
    signal.signal(signal.SIGTERM, lambda *_: child.send_signal(stop_signal))
    code = child.wait()
    os._exit(code if code >= 0 else 128 - code)
