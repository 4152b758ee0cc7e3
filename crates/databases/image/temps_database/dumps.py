"""Imports and exports dumps, with the privileges of the application."""

import codecs
import contextlib
import gzip
import os
import re
import shutil
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Callable, Iterator
from typing import IO, Any, cast

import psycopg2
from psycopg2.extensions import cursor

from .node import fetch_instructions
from .postgres import APP
from .processes import VOLUME, Failure, log
from .sql_script import Script, Statement

# The client sends this after the dump. Without it, the connection broke.
END_OF_DUMP = b"\0end of the dump\0"
CHUNK_BYTES = 1 << 20
# A stored dump leaves this much space to the database.
RESERVED_BYTES = 512 << 20

FLAGS = re.IGNORECASE | re.DOTALL
COPY = re.compile(rb"copy\s.*\sfrom\s+stdin\b", FLAGS)
# These name the roles of another server.
PRIVILEGES = re.compile(
    rb'(?:grant|revoke|alter\s+default\s+privileges|set\s+session\s+authorization)\s|alter\s(?!.*\brename\s).*\sowner\s+to\s+(?:[\w$]+|"[^"]+");?\Z',
    FLAGS,
)
# The import is one transaction, and the cluster owns the extensions that it has added.
IGNORED = re.compile(
    rb"\\(?:un)?restrict\s|(?:begin|start\s+transaction|commit|end)\b|comment\s+on\s+extension\s|drop\s+extension\s", FLAGS
)
UNSUPPORTED = re.compile(rb"\\|(?:create|drop)\s+(?:database|role|user(?!\s+mapping))\s|(?:rollback|abort)\b(?!.*\bto\b)", FLAGS)


def _log_in_as_application() -> None:
    os.environ.update(PGHOST="127.0.0.1", PGUSER=APP, PGDATABASE=APP, PGPASSWORD=fetch_instructions()["passwords"][APP])


def export_dump(form: str) -> None:
    _log_in_as_application()
    os.execvp("pg_dump", ["pg_dump", "--no-owner", "--no-privileges", f"--format={form}"])


def import_dump() -> None:
    _log_in_as_application()
    with contextlib.closing(psycopg2.connect("", client_encoding="UTF8")) as connection:
        try:
            with _as_sql(_receive()) as source:
                executed, skipped = _execute(connection.cursor(), Script(source))
            if not executed:
                raise Failure("the dump has no statements to run")
        except (Failure, EOFError, UnicodeError, gzip.BadGzipFile, zlib.error) as error:
            raise Failure(f"nothing was imported: {error}") from error
        connection.commit()
        if skipped:
            log(f"Left out {skipped} statements about owners and privileges; the role {APP} owns everything.")
        connection.autocommit = True
        connection.cursor().execute("analyze")


def _store(read: Callable[[int], bytes]) -> IO[bytes]:
    file = tempfile.TemporaryFile(dir=VOLUME)
    while chunk := read(CHUNK_BYTES):
        if shutil.disk_usage(VOLUME).free < RESERVED_BYTES:
            raise Failure("the primary's disk has no space for the dump")
        file.write(chunk)
    file.seek(0)
    return file


def _receive() -> IO[bytes]:
    """Returns the whole dump, uncompressed and not in UTF-16."""
    file = _store(sys.stdin.buffer.read)
    length = max(os.fstat(file.fileno()).st_size - len(END_OF_DUMP), 0)
    if os.pread(file.fileno(), len(END_OF_DUMP), length) != END_OF_DUMP:
        raise Failure("the upload was interrupted")
    file.truncate(length)
    if os.pread(file.fileno(), 2, 0) == b"\x1f\x8b":
        file = _store(gzip.GzipFile(fileobj=file, mode="rb").read)
    # Windows PowerShell writes redirected output in UTF-16.
    if os.pread(file.fileno(), 2, 0) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
        text = codecs.getreader("utf-16")(file)
        file = _store(lambda size: text.read(size).encode())
    head, source = os.pread(file.fileno(), CHUNK_BYTES, 0), file
    if b"\r" in head and b"\n" not in head and b"\0" not in head:
        file = _store(lambda size: source.read(size).replace(b"\r", b"\n"))
    return file


@contextlib.contextmanager
def _as_sql(file: IO[bytes]) -> Iterator[IO[bytes]]:
    head, size = os.pread(file.fileno(), 512, 0), os.fstat(file.fileno()).st_size
    if head.startswith((b"PGDMP", b"toc.dat\0")):
        with tempfile.TemporaryFile() as errors:
            command = ["pg_restore", "--no-tablespaces", "--file=-"]
            with subprocess.Popen(command, stdin=file, stdout=subprocess.PIPE, stderr=errors) as process:
                yield cast(IO[bytes], process.stdout)
            if process.returncode != 0:
                raise Failure(os.pread(errors.fileno(), 2000, 0).decode(errors="replace"))
    elif b"\0" in head:
        raise Failure("the file is neither SQL nor an archive of pg_dump; of compressed files, only gzip is read")
    elif b"-- PostgreSQL database dump" in head and not _contains(file, size, b"-- PostgreSQL database dump complete"):
        raise Failure("the dump is cut off: it lacks the line `-- PostgreSQL database dump complete`")
    else:
        yield file


def _contains(file: IO[bytes], size: int, text: bytes) -> bool:
    offsets = reversed(range(0, size, CHUNK_BYTES))
    return any(text in os.pread(file.fileno(), CHUNK_BYTES + len(text), offset) for offset in offsets)


def _execute(session: cursor, script: Script) -> tuple[int, int]:
    """Returns how many statements ran, and how many about privileges were left out."""
    executed = skipped = 0
    for statement in script.statements():
        if PRIVILEGES.match(statement.text):
            skipped += 1
        elif not IGNORED.match(statement.text):
            _execute_one(session, script, statement)
            executed += 1
    return executed, skipped


def _execute_one(session: cursor, script: Script, statement: Statement) -> None:
    text, place = statement.text, f"line {statement.line}"
    if UNSUPPORTED.match(text) or b"\0" in text:
        start = b" ".join(text[:60].split()[:2]).decode(errors="replace")
        raise Failure(f"{place}: `{start}` cannot be imported\nuse plain SQL for one transaction in one database, as from pg_dump without --create")
    try:
        if COPY.match(text):
            session.copy_expert(text, cast(Any, script), CHUNK_BYTES)
        else:
            session.execute(text)
    except psycopg2.Error as error:
        if script.is_cut_off:
            raise Failure(f"{place}: the rows of this COPY do not end with a line that has only `\\.`") from error
        raise Failure(f"{place}: {str(error).strip()[:2000]}\n{_advice(text, str(error))}") from error


def _advice(text: bytes, message: str) -> str:
    if "already exists" in message:
        return "import into a new database, or replace the objects with SQL from pg_dump --clean --if-exists"
    if extension := re.match(rb'create\s+extension\s+(?:if\s+not\s+exists\s+)?"?([\w-]+)', text, FLAGS):
        return f"add it with  temps databases update {os.environ['TEMPS_PROJECT']} --extension {extension[1].decode()}"
    if "does not exist" in message and re.search(rb"\bdrop\s", text[:200], FLAGS):
        return "a dump that is made with --clean also needs --if-exists"
    return ""
