"""Checks a dump by running its statements without the table data, and explains each failure."""

import contextlib
import io
import re
import shlex
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg2
from psycopg2 import errors
from psycopg2.extensions import cursor

from ..contract import PostgresCopy
from ..node import fetch_instructions
from ..postgres import query, superuser
from ..processes import Failure
from .client import database_name, list_names, progress
from .dump import Dump, Kind, Step, summarize
from .names import find_subjects, pattern, quote

MAX_LISTED = 100
# Statements that the schema check skips. They need the table data, interfere with the check's savepoints, or cannot be rolled back.
UNCHECKED = pattern(rb"refresh |savepoint |release |rollback |(?:select|with|do) .*\bsetval\b")
MISSING_OBJECT = re.compile(r'(?:"([^"]+)"|([\w.]+)(?:\(.*\))?) does not exist')
CONFLICTS = "select from pg_stat_activity where wait_event_type = 'Lock' and %s = any(pid || pg_blocking_pids(pid)) limit 1"
MAX_CONFLICT_SECONDS = 1
POLL_SECONDS = 0.125


class LockConflict(Failure):
    """The check of a dump was stopped because its locks conflicted with the application's locks."""


@contextlib.contextmanager
def giving_way(session: cursor) -> Iterator[None]:
    """Terminates the session once it has spent a total of MAX_CONFLICT_SECONDS waiting for locks or blocking other sessions.

    A lock timeout is not enough, because it would not release the locks that the session already holds.
    """
    pid, done = session.connection.info.backend_pid, threading.Event()

    def watch(observer: cursor) -> None:
        waited = 0.0
        while not done.wait(POLL_SECONDS):
            waited += POLL_SECONDS if query(observer, CONFLICTS, pid) else 0
            if waited >= MAX_CONFLICT_SECONDS:
                observer.execute("select pg_terminate_backend(%s)", [pid])
                raise LockConflict(
                    "the check was stopped, because it locks tables that are in use\n"
                    "try again at a quieter time, or with a new or a restored database"
                )

    with superuser() as observer, ThreadPoolExecutor(1) as pool:
        watching = pool.submit(watch, observer)
        try:
            yield
        finally:
            done.set()
            watching.result()


def refuse(obstacles: list[str]) -> None:
    """Raises a Failure that lists the obstacles, if there are any.

    The first line of each obstacle states the problem, and the remaining lines give advice.
    """
    if len(obstacles) == 1:
        raise Failure(obstacles[0])
    if obstacles:
        lines = ["- " + text.replace("\n", "\n  ") for text in obstacles[:MAX_LISTED]]
        limit = f"; these are the first {MAX_LISTED}" if len(obstacles) > MAX_LISTED else ""
        raise Failure("\n".join([f"there are {len(obstacles)} obstacles{limit}", *lines]))


def try_step(session: cursor, step: Step) -> psycopg2.Error | None:
    """Runs a step, and returns its error, if any. A COPY is run with no rows. A failure does not abort an open transaction."""
    is_nested = session.connection.info.transaction_status == psycopg2.extensions.TRANSACTION_STATUS_INTRANS
    if is_nested:
        session.execute("savepoint temps_step")
    try:
        if step.kind is Kind.COPY:
            session.copy_expert(step.text, io.BytesIO())
        else:
            session.execute(step.text)
    except psycopg2.Error as error:
        if session.connection.closed:
            raise
        if is_nested:
            session.execute("rollback to temps_step; release temps_step")
        return error
    if is_nested:
        session.execute("release temps_step")
    return None


def find_obstacles(session: cursor, dump: Dump, steps: list[Step]) -> list[str]:
    """Runs the steps without table data, and describes their errors.

    Groups identical errors, and omits errors that result from an earlier failure.
    """
    found: dict[str, list[tuple[Step, psycopg2.Error]]] = {}
    missing: set[str] = set()
    number = 0
    with progress("Checking the schema", lambda: f"{number} of {len(steps)} statements"):
        for step in steps:
            number += 1
            if step.kind in (Kind.ROWS, Kind.ARCHIVE, Kind.SEQUENCE) or UNCHECKED.match(step.text):
                continue
            error = try_step(session, step)
            if error is None or step.is_optional or isinstance(error, psycopg2.IntegrityError):
                continue
            names = [".".join(subject.name) for subject in find_subjects(step.text)]
            message = error.diag.message_primary or ""
            cause = MISSING_OBJECT.search(message)
            if not (cause and missing.intersection([*names, cause[1] or cause[2]])):
                key = "exists" if _is_duplicate(message) else message
                found.setdefault(key, []).append((step, error))
            if step.text[:6].lower() == b"create":
                missing.update(names[:1] + names[2:])
            if isinstance(error, errors.OutOfMemory | errors.DiskFull):
                break
    return [_explain_group(dump, failures) for failures in found.values()]


def explain(dump: Dump, line: int, text: bytes, error: psycopg2.Error) -> str:
    message = error.diag.message_primary or str(error).strip()
    lines = [f"{dump.locate(line, text)}: {message}", error.diag.message_detail, error.diag.context, _advise(text, message, error)]
    return "\n".join(line[:1000] for line in lines if line)


def _explain_group(dump: Dump, failures: list[tuple[Step, psycopg2.Error]]) -> str:
    (step, error), others = failures[0], [f"`{summarize(step.text)}`" for step, _ in failures[1:]]
    return explain(dump, step.line, step.text, error) + (f"\nthe same goes for {list_names(others)}" if others else "")


def _is_duplicate(message: str) -> bool:
    return bool(re.search("already |multiple primary keys", message))


def _advise(text: bytes, message: str, error: psycopg2.Error) -> str:
    subject = next(iter(find_subjects(text)), None)
    if _is_duplicate(message):
        return "import into a new database, or replace the objects with SQL from pg_dump --clean --if-exists"
    if "out of shared memory" in message:
        return "one transaction cannot lock so many tables; import an unedited dump of pg_dump into a new database"
    if "row-level security" in message:
        return "the policies restrict app; run ALTER TABLE ... NO FORCE ROW LEVEL SECURITY before this, and FORCE afterwards"
    if "does not exist" in message and re.search(rb"(?i)\bdrop\s", text[:200]):
        return "a dump that is made with --clean also needs --if-exists"
    if 'schema "auth" does not exist' in message:
        return "`supabase db dump` leaves out that schema; use pg_dump, or import with --from"
    if subject is None or text[:6].lower() != b"create" or isinstance(error, psycopg2.IntegrityError):
        return ""
    name, instructions = ".".join(subject.name), fetch_instructions(PostgresCopy)
    if subject.kind == "extension" and name in instructions.get("addable_extensions", [name]):
        return f"add it with  temps databases update {database_name()} --extension {name}"
    if any(f'.{extension}" does not exist' in message for extension in instructions["extensions"]):
        return "the extension is in another schema here; import an unedited dump of pg_dump into a new database"
    if name != name.lower():
        name = quote(*subject.name)
    return "" if subject.kind in ("table", "policy") else f"if the application does not need it, add  --skip {shlex.quote(name)}"
