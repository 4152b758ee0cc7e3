"""Runs the steps of an import plan, either in the caller's transaction or in parallel on several connections."""

import contextlib
import io
import itertools
import queue
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from typing import Any, cast

import psycopg2
from psycopg2 import errors
from psycopg2.extensions import cursor

from .. import cgroup
from ..postgres import query_column, superuser
from ..processes import Failure
from .client import megabytes, progress, report
from .dump import COPY, IGNORED, OWNERSHIP, Kind, Step
from .names import find_subjects, pattern, quote
from .obstacles import explain, try_step
from .plan import Plan
from .sessions import application
from .sql_script import BUFFER_BYTES, Script, Statement

# Maximum number of steps in one transaction. It is small because each statement takes a few locks that are held until the commit.
STEPS_PER_TRANSACTION = 100
ARCHIVE_STEPS_PER_JOB = 8
ORDERS_ROWS = pattern(rb"create (?:or replace )?(?:constraint )?trigger |(?:create (?:unlogged )?|alter )table .*\sreferences ")
CONSTANT_SETVAL = pattern(rb"select pg_catalog\.setval\('NAME', -?\d+(?:, \w+)?\);?\Z")
PLAIN_COPY = pattern(rb"copy (NAME) .*from stdin;\Z")
PHASES = {
    Kind.COPY: "Loading rows",
    Kind.ROWS: "Loading rows",
    Kind.ARCHIVE: "Loading rows",
    Kind.INDEX: "Building indexes",
    Kind.FOREIGN_KEY: "Checking foreign keys",
}
ANALYZE = """
    select format('analyze %s', oid::regclass) from pg_class
    where relkind in ('r', 'm', 'p') and not relispartition and pg_has_role(relowner, 'usage') order by relpages desc"""


class Loader:
    def __init__(self, plan: Plan, session: cursor) -> None:
        self._plan, self._dump, self._session = plan, plan.dump, session
        self._database = session.connection.info.dbname
        self._phases: set[str] = set()
        self._is_ordered = False
        self._done = self._total = 0

    def run_in_transaction(self) -> None:
        self._total = len(self._plan.steps)
        with progress("Importing in one transaction", self._describe):
            for step in self._plan.steps:
                for sequence in find_subjects(step.text) if CONSTANT_SETVAL.match(step.text) else ():
                    # Restart the sequence first, so that a rollback also undoes the following setval. A setval alone is not
                    # transactional.
                    try_step(self._session, Step(Kind.OTHER, f"alter sequence {quote(*sequence.name)} restart".encode()))
                self._run(self._session, step)
            # Run deferred checks now, because a table with pending checks cannot be altered.
            self._session.execute("set constraints all immediate")

    def run_in_parallel(self, jobs: int) -> None:
        """Runs the steps on `jobs` connections.

        To preserve dependencies, only consecutive steps of the same kind run concurrently.
        """
        steps = self._plan.for_new_database()
        self._total = len(steps)
        (kilobytes,) = query_column(self._session, "select setting::int from pg_settings where name = 'maintenance_work_mem'")
        # Limit each job's maintenance_work_mem, so that concurrent index builds together use at most half of the container's
        # memory.
        memory = f"maintenance_work_mem={min(kilobytes, cgroup.limit() // 1024 // 2 // jobs)}"
        with progress("Importing", self._describe), contextlib.ExitStack() as stack:
            workers = [stack.enter_context(application(self._database, memory)) for _ in range(jobs)]
            for kind, group in itertools.groupby(steps, self._classify):
                batch = list(group)
                self._announce(kind)
                if kind is Kind.SETTING:
                    for session, step in itertools.product([self._session, *workers], batch):
                        self._execute(session, step.line, step.text)
                    self._done += len(batch)
                elif kind is Kind.ARCHIVE:
                    # Group the archive's data entries into only a few steps, because each step starts a pg_restore that reads the
                    # archive's whole table of contents.
                    entries, count = batch[0].entries, ARCHIVE_STEPS_PER_JOB * jobs if jobs > 1 else 1
                    batch = [Step(kind, b"", entries=entries[start::count]) for start in range(min(count, len(entries)))]
                    self._total += len(batch) - 1
                    self._distribute(workers, batch)
                elif jobs > 1 and kind is Kind.COPY:
                    self._distribute(workers, sorted(batch, key=lambda step: step.start - step.end))
                elif kind in (Kind.INDEX, Kind.FOREIGN_KEY):
                    self._distribute(workers, batch)
                else:
                    self._run_batches(batch, len(batch) if kind is Kind.ROWS else STEPS_PER_TRANSACTION)
            report("Collecting statistics")
            for session in workers:
                session.execute("reset client_encoding")
            batch = [Step(Kind.OTHER, text.encode()) for text in query_column(workers[0], ANALYZE)]
            self._total += len(batch)
            self._distribute(workers, batch)

    def _classify(self, step: Step) -> Kind:
        """Returns the kind that decides how a step is scheduled.

        Once the dump has created a trigger or a foreign key, the order of rows matters. Later COPY steps are then classified as
        ROWS, so that they run sequentially in one transaction.
        """
        self._is_ordered = self._is_ordered or bool(ORDERS_ROWS.match(step.text))
        return Kind.ROWS if self._is_ordered and step.kind is Kind.COPY else step.kind

    def _announce(self, kind: Kind) -> None:
        if kind in PHASES and PHASES[kind] not in self._phases:
            self._phases.add(PHASES[kind])
            report(PHASES[kind])

    def _describe(self) -> str:
        with superuser() as session:
            (size,) = query_column(session, "select pg_database_size(%s)", self._database)
        return f"{self._done} of {self._total} steps; the database has {megabytes(size)}"

    def _run_batches(self, steps: list[Step], size: int) -> None:
        for start in range(0, len(steps), size):
            self._session.execute("begin")
            for step in steps[start : start + size]:
                self._run(self._session, step)
            self._session.execute("commit")

    def _distribute(self, workers: list[cursor], steps: list[Step]) -> None:
        idle: queue.SimpleQueue[cursor] = queue.SimpleQueue()
        deadlocked = []
        for worker in workers:
            idle.put(worker)

        def run(step: Step) -> None:
            session = idle.get()
            try:
                with session.connection:
                    self._run(session, step)
            except Failure as failure:
                if step.kind is not Kind.FOREIGN_KEY or not isinstance(failure.__cause__, errors.DeadlockDetected):
                    raise
                deadlocked.append(step)
            finally:
                idle.put(session)

        with ThreadPoolExecutor(len(workers)) as pool:
            for future in as_completed([pool.submit(run, step) for step in steps]):
                if error := future.exception():
                    pool.shutdown(wait=False, cancel_futures=True)
                    for worker in workers:
                        with contextlib.suppress(psycopg2.Error):
                            worker.connection.cancel()
                    raise error
        # Retry the deadlocked steps sequentially, each in its own transaction. Foreign keys that form a cycle can deadlock, because
        # they lock their tables in different orders.
        self._run_batches(deadlocked, 1)

    def _run(self, session: cursor, step: Step) -> None:
        if step.is_optional:
            try_step(session, step)
        elif step.kind is Kind.ARCHIVE:
            self._stream_rows(session, step.entries)
        elif step.kind in (Kind.COPY, Kind.ROWS):
            with self._dump.open(step.start, step.line) as script:
                statements = itertools.takewhile(lambda statement: statement.offset < step.end, script.statements())
                self._run_script(session, script, itertools.islice(statements, 1 if step.kind is Kind.COPY else None))
        else:
            self._execute(session, step.line, step.text)
        self._done += 1

    def _run_script(self, session: cursor, script: Script, statements: Iterable[Statement]) -> None:
        for statement in statements:
            text = statement.text
            if COPY.match(text):
                self._copy(session, statement, script)
            elif not (IGNORED.match(text) or OWNERSHIP.match(text) or self._plan.omissions.covers(find_subjects(text))):
                self._execute(session, statement.line, text)

    def _execute(self, session: cursor, line: int, text: bytes, rows: Script | None = None) -> None:
        try:
            if rows:
                session.copy_expert(text, cast(Any, rows), BUFFER_BYTES)
            else:
                session.execute(text)
        except psycopg2.Error as error:
            raise Failure(explain(self._dump, line, text, error)) from error

    def _copy(self, session: cursor, statement: Statement, rows: Script) -> None:
        """Runs a COPY, with FREEZE if possible.

        Without FREEZE, the first read and the first vacuum would rewrite the table's pages and generate more WAL.
        """
        text, match = statement.text, PLAIN_COPY.match(statement.text)
        is_worker = session is not self._session
        if is_worker and match and _claim_empty_table(session, match[1]):
            text = text.removesuffix(b";") + b" with (freeze)"
        self._execute(session, statement.line, text, rows)
        if is_worker:
            session.execute("commit and chain")

    def _stream_rows(self, session: cursor, entries: Sequence[bytes]) -> None:
        command = self._dump.restore_command(entries)
        with tempfile.TemporaryFile() as log:
            try:
                with subprocess.Popen(
                    command, stdout=subprocess.PIPE, stderr=log, bufsize=BUFFER_BYTES, pipesize=BUFFER_BYTES
                ) as process:
                    script = Script(cast(io.BufferedReader, process.stdout))
                    self._run_script(session, script, script.statements())
            except Failure:
                if not script.is_cut_off:
                    raise
            if process.returncode != 0 or script.is_cut_off:
                log.seek(0)
                raise Failure(log.read(2000).decode(errors="replace") or "the archive's rows are cut off")


def _claim_empty_table(transaction: cursor, name: bytes) -> bool:
    """Truncates a table if it is empty, because COPY FREEZE requires a truncation in the same transaction. Returns whether it did.

    Skips tables that have rows or triggers, and tables that `app` does not own, such as those of an extension.
    """
    is_empty = (
        b"select from pg_class where oid = E'%s'::regclass and relkind = 'r' and pg_has_role(relowner, 'usage')"
        b" and not relhastriggers and pg_relation_size(oid) = 0"
    ) % name.replace(b"\\", b"\\\\").replace(b"'", b"''")
    # Check for emptiness both before and after taking the lock, because another worker may be filling the same table.
    for statement in (b"lock table only ", b"truncate only "):
        transaction.execute(is_empty)
        if not transaction.rowcount:
            return False
        transaction.execute(statement + name)
    return True
