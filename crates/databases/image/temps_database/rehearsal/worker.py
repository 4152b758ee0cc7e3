"""Runs one rehearsal.

Copies the schema, and waits until the supervisor closes stdin to signal that the release command has finished. Then checks the
schema changes that the command made.
"""

import contextlib
import json
import select
import sys
import time

import psycopg2

from ..contract import MigrationOutcome, MigrationResult
from ..processes import EXPECTED_ERRORS, Failure, log, one_line, write_atomically
from . import scratch
from .catalog import Catalog, read_catalog
from .history import Statement, statements_since
from .probes import OPTIONS, Probe, Rejection, is_plannable, make_probe
from .verdict import Comparison, Verdict, excerpt

# Time limit for checking the application's statements. The most frequent are checked first, so a timeout skips only the rarest.
MAX_PROBING_SECONDS = 60
MAX_UNCHECKED_EXAMPLES = 5


def main() -> None:
    # Raise the recursion limit, because query trees can be deep and parsing each level takes several stack frames.
    sys.setrecursionlimit(50_000)
    try:
        _rehearse()
    except MemoryError:
        _publish("unavailable", "the analysis needed more memory than the primary can spare; raise the database's --memory", [])
    except psycopg2.Error as error:
        # Log only the error's main message, because its details may quote a statement that contains users' data.
        log(f"rehearsal: {error.diag.message_primary or error}")
        _publish("unavailable", f"PostgreSQL reported {type(error).__name__}; see the log of the database's primary", [])
    except EXPECTED_ERRORS as error:
        _publish("unavailable", one_line(error), [])


class Database:
    def __init__(self, name: str) -> None:
        self.name = name
        self.probes: list[Probe] = []
        self.unchecked: list[Statement] = []
        self._before = Catalog()

    def prepare(self, statements: list[Statement], deadline: float) -> None:
        self._before = self._read_catalog()
        for role in dict.fromkeys(statement.role for statement in statements):
            own = [statement for statement in statements if statement.role == role]
            if not self._admits(role):
                self.unchecked += own
                continue
            with scratch.connect(self.name, role, OPTIONS) as session:
                for statement in own:
                    if time.monotonic() < deadline and (probe := make_probe(session, statement, self._before)):
                        self.probes.append(probe)
                    else:
                        self.unchecked.append(statement)

    def judge(self, verdict: Verdict) -> None:
        after = self._read_catalog()
        comparison = Comparison(self._before, after, self.probes, verdict)
        for role in dict.fromkeys(probe.statement.role for probe in self.probes):
            locked_out = Rejection("", f"role {role} cannot connect to database {self.name}", 0)
            with scratch.connect(self.name, role, OPTIONS) if self._admits(role) else contextlib.nullcontext() as session:
                for probe in self.probes:
                    if probe.statement.role == role:
                        comparison.check_probe(probe, probe.repeat(session, after) if session else locked_out)
        comparison.check_the_rest(self.unchecked)

    def _read_catalog(self) -> Catalog:
        if not self._admits(scratch.LOADER):
            return Catalog()
        with scratch.connect(self.name, scratch.LOADER) as session:
            return read_catalog(session)

    def _admits(self, role: str) -> bool:
        with scratch.connect("postgres", "postgres") as session:
            session.execute(
                """select from pg_roles r, pg_database d where rolname = %s and datname = %s
                   and rolcanlogin and datallowconn and has_database_privilege(r.oid, d.oid, 'connect')""",
                [role, self.name],
            )
            return session.rowcount > 0


def _rehearse() -> None:
    baseline = json.loads((scratch.DIRECTORY / "baseline").read_text())
    copy = scratch.create({statement.database for statement in statements_since(baseline)[0]}, "--repeated" in sys.argv)
    # Read the statements again, because the application may have run new ones while the schema was being copied.
    statements, has_evicted = statements_since(baseline)
    period, deadline = _duration(time.monotonic() - baseline["time"]), time.monotonic() + MAX_PROBING_SECONDS
    databases = [Database(name) for name in copy.databases]
    for database in databases:
        database.prepare([each for each in statements if each.database == database.name and is_plannable(each)], deadline)
    _publish("ready", "copied the schema and the small tables", copy.notes)

    while not select.select([sys.stdin], [], [], 0.2)[0]:
        if not scratch.is_running():
            raise Failure("the copy's server crashed, probably for lack of memory; raise the database's --memory")
    scratch.end_sessions()
    # Check the schema even if the release command hit a foreign key error because some rows were not copied. The command may have
    # handled that error and continued.
    missed_rows = scratch.has_missed_rows(copy)
    verdict = Verdict()
    for database in databases:
        database.judge(verdict)
    if verdict.breakages:
        _publish("refused", verdict.breakages[0].problem, verdict.explain_refusal(), missed_rows)
    else:
        checked = _count(sum(len(database.probes) for database in databases))
        notes = [*_gaps(databases, has_evicted), *copy.notes, *dict.fromkeys(verdict.notes)]
        _publish("passed", f"checked {checked} from the last {period}", notes, missed_rows)


def _gaps(databases: list[Database], has_evicted: bool) -> list[str]:
    probes, lines = [probe for database in databases for probe in database.probes], []
    if not any(probe.usage.tables for probe in probes):
        lines.append("No statement of the live release is known to use a table, so only the schemas were compared.")
    if has_evicted:
        lines.append("pg_stat_statements has evicted entries in this time, so rare statements may be missing.")
    if unchecked := [statement for database in databases for statement in database.unchecked]:
        lines.append(f"Not checked: {_count(len(unchecked))} that could not be prepared before the release command, such as:")
        lines += map(excerpt, unchecked[:MAX_UNCHECKED_EXAMPLES])
    if unplanned := sum(not probe.is_planned for probe in probes):
        lines.append(f"Not checked: the privileges and ON CONFLICT targets of {_count(unplanned)} that could not be planned.")
    return lines


def _count(statements: int) -> str:
    return "1 statement" if statements == 1 else f"{statements} statements"


def _duration(seconds: float) -> str:
    for unit, length in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit}"
    return f"{seconds:.0f} s"


def _publish(outcome: MigrationOutcome, summary: str, details: list[str], missed_rows: bool = False) -> None:
    result = MigrationResult(outcome=outcome, summary=summary, details=details, missed_rows=missed_rows)
    write_atomically(scratch.DIRECTORY / "result", json.dumps(result))


if __name__ == "__main__":
    main()
