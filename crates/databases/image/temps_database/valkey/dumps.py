"""Imports and exports RDB files. Runs in the primary's container."""

import contextlib
import fcntl
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from ..contract import ImportOptions, ValkeyCopy
from ..imports.client import megabytes, progress, read_chunks, read_options, report
from ..node import fetch_instructions
from ..processes import EXIT_WITH_PARENT, RUN_DIR, VOLUME, Failure
from .server import PORT, SOCKET, Server, check_dump, launch, save_dump

STAGING_SOCKET = str(RUN_DIR / "staging.sock")
BATCH_KEYS = 200
BATCH_SECONDS = 60


def export() -> None:
    with _work_file("export") as path:
        save_dump(fetch_instructions(ValkeyCopy)["passwords"]["replicator"], path, "-s", SOCKET)
        with path.open("rb") as file:
            path.unlink()
            shutil.copyfileobj(file, sys.stdout.buffer)


def import_file() -> None:
    options, instructions = read_options(), fetch_instructions(ValkeyCopy)
    if unknown := [name for name, value in options.items() if value and name not in ("check", "replace")]:
        raise Failure(f"--{unknown[0].replace('_', '-')} is only for PostgreSQL, and this database runs Valkey")
    primary = Server.local(instructions)
    if not options.get("check"):
        _protect_keys(primary, options)
    with _work_file("import") as path:
        with path.open("wb") as file, progress("Uploading", lambda: megabytes(file.tell())):
            file.writelines(read_chunks())
        check_dump(path, instructions["max_data_bytes"])
        if options.get("check"):
            report("The file can be imported into an empty database.", {"imported": False})
            return
        with _staging_server(path) as staging:
            _protect_keys(primary, options)
            try:
                primary.call("FUNCTION", "RESTORE", staging.call("FUNCTION", "DUMP"), "REPLACE")
                count = sum(_move_keys(instructions, int(name.removeprefix("db")), options) for name in staging.info("keyspace"))
            except Failure as error:
                raise Failure(f"{error}\nsome keys may have been imported; try again with --replace") from None
    report(f"Imported {count} {'key' if count == 1 else 'keys'}.", {"imported": True, "keys": count})


def _protect_keys(primary: Server, options: ImportOptions) -> None:
    if primary.info("keyspace") and not options.get("replace"):
        raise Failure("the database is not empty\nimport into a new database, or add --replace to overwrite the keys that the file has")


@contextlib.contextmanager
def _work_file(operation: str) -> Iterator[Path]:
    path = VOLUME / f"{operation}.rdb"
    with (RUN_DIR / f"{operation}.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure(f"another {operation} is running; try again when it has finished") from None
        try:
            yield path
        finally:
            path.unlink(missing_ok=True)


@contextlib.contextmanager
def _staging_server(path: Path) -> Iterator[Server]:
    """Loads the RDB file into a temporary Valkey server, from which the keys are then moved to the primary.

    The primary cannot load the file itself, because the loaded keys would not be replicated. If memory runs out, the kernel kills
    the temporary server instead of the primary.
    """
    settings = f"unixsocket {STAGING_SOCKET}\ndir {path.parent}\ndbfilename {path.name}\nsanitize-dump-payload yes"
    process = launch(f"{settings}\nloglevel warning", *EXIT_WITH_PARENT, "choom", "-n", "1000", "--", output=subprocess.PIPE)
    try:
        staging = Server(BATCH_SECONDS, unix_socket_path=STAGING_SOCKET)
        while not _has_loaded(staging):
            if process.poll() is not None:
                assert process.stdout
                last_line = process.stdout.read().decode(errors="replace").strip().rpartition(" # ")[2]
                raise Failure(f"Valkey cannot load the file: {last_line if process.returncode > 0 else 'it was killed'}")
            time.sleep(0.1)
        path.unlink()
        yield staging
    finally:
        process.kill()
        process.wait()


def _has_loaded(server: Server) -> bool:
    try:
        return not server.info("persistence")["loading"]
    except Failure:
        return False


def _move_keys(instructions: ValkeyCopy, number: int, options: ImportOptions) -> int:
    """Moves the keys of one numbered database from the temporary server to the primary, and returns their count.

    Uses MIGRATE, which preserves expiry times and frees the memory of each key once it is sent.
    """
    staging = Server(2 * BATCH_SECONDS, unix_socket_path=STAGING_SOCKET, db=number)
    login, count, cursor = ("AUTH", instructions["access"]["passwords"][-1]), int(staging.call("DBSIZE")), 0
    flags = (*login, "REPLACE") if options.get("replace") else login
    while True:
        cursor, keys = staging.call("SCAN", cursor, "COUNT", BATCH_KEYS)
        if keys:
            staging.call("MIGRATE", "127.0.0.1", PORT, "", number, BATCH_SECONDS * 1000, *flags, "KEYS", *keys)
        if cursor == 0:
            return count
