"""Performs the cutover that finishes an import with --follow."""

import math
import time

from psycopg2 import errors
from psycopg2.extensions import cursor

from ..contract import PostgresCopy
from ..node import Json, fetch_instructions
from ..postgres import APP, query, query_column
from ..processes import Failure, log
from . import replication, row_security, staging
from .client import PROGRESS_SECONDS, list_names, megabytes, report
from .fence import Fence
from .obstacles import refuse
from .plan import Plan
from .sessions import application
from .source import Source
from .state import Stage, State
from .survey import Survey, Table, compare_digests, digest_statements

# The cutover blocks writes on the source only once the replication lag is below this limit.
MAX_LAG_SECONDS = 2
CATCH_UP_ROUNDS = 10
LAST_CHANGES_SECONDS = 20
VERIFY_SECONDS = 2
SEQUENCES = f"select oid::regclass::text from pg_class where relkind = 'S' and relowner = '{APP}'::regrole"
SEQUENCES_PER_QUERY = 200


def cut_over(state: State, verify_seconds: float) -> Json:
    """Blocks writes on the source server, applies its last changes, and replaces the database `app` with the imported database.

    If the cutover fails or is interrupted before that replacement, the source accepts writes again and replication continues.
    """
    source = Source(state.source)
    with source.connect() as session:
        _check(session, state)
        tables, fence = Survey(session, state).tables, Fence(session, state.name)
        _catch_up(session, state)
        plan = Plan(source.dump_schema(state.skip), fetch_instructions(PostgresCopy)["extensions"], state.skip)
        refuse(compare_digests(state.statements, digest_statements(plan)))
        fence.install(tables)
        state.save(Stage.CUTTING_OVER)
        report(f"Stopping the writes to the source. To allow them again by hand, run there: DROP SCHEMA {state.name} CASCADE")
        started = time.monotonic()
        try:
            fence.close(tables)
            survey = Survey(session, state)
            refuse(survey.find_changes())
            stale, result = survey.find_stale(), _complete_copy(session, state, tables, verify_seconds)
        except Exception:
            # Unblock the source's writes right away. The usual cleanup would do it too, but it needs this database's primary, which
            # may have just failed.
            if not session.connection.closed:
                fence.open()
            raise
    staging.swap(state)
    if stale:
        log(f"These are as they were when the import began; refresh or copy them now: {list_names(stale)}.")
    return result | {"pause_ms": round((time.monotonic() - started) * 1000)}


def _check(source: cursor, state: State) -> None:
    replication.measure_lag(source, state.name, replication.read_position(source))
    obstacles = Survey(source, state).find_changes() or replication.find_problems(state)
    refuse(obstacles + ([] if staging.can_replace() else [staging.NOT_EMPTY]))


def _catch_up(source: cursor, state: State) -> None:
    if not any(_await_changes(source, state, math.inf) < MAX_LAG_SECONDS for _ in range(CATCH_UP_ROUNDS)):
        raise Failure("the source is written to faster than its changes are applied\ntry again at a quieter time")


def _await_changes(source: cursor, state: State, limit: float) -> float:
    """Waits until every transaction that the source has committed so far is applied here. Returns the seconds waited."""
    position = replication.read_position(source)
    started = reported = time.monotonic()
    while lag := replication.measure_lag(source, state.name, position):
        if time.monotonic() - started > limit:
            raise Failure(f"the last changes did not arrive within {limit} s\ntry again at a quieter time")
        if math.isinf(limit) and time.monotonic() - reported > PROGRESS_SECONDS:
            refuse(replication.find_problems(state))
            report(f"Catching up: {megabytes(lag)} behind")
            reported = time.monotonic()
        time.sleep(0.05)
    return time.monotonic() - started


def _complete_copy(source: cursor, state: State, tables: list[Table], verify_seconds: float) -> Json:
    _await_changes(source, state, LAST_CHANGES_SECONDS)
    replication.pause(state.name)
    names = [table.name for table in tables if table.is_replicated]
    with application(state.name) as copy:
        # Commit asynchronously, because `staging.swap` later waits for the standby anyway.
        copy.execute("set search_path = pg_catalog; set synchronous_commit = off")
        verified, sequences = _verify(source, copy, names, verify_seconds), _copy_sequences(source, copy)
        row_security.force(copy, state.forced_tables)
    return {"tables": len(names), "verified_tables": verified, "sequences": sequences}


def _copy_sequences(source: cursor, copy: cursor) -> int:
    names = query_column(copy, SEQUENCES)
    for start in range(0, len(names), SEQUENCES_PER_QUERY):
        batch = enumerate(names[start : start + SEQUENCES_PER_QUERY], start)
        statement = " union all ".join(f"select {number}, last_value, is_called from {name}" for number, name in batch)
        for number, value, is_called in query(source, statement):
            copy.execute("select setval(%s, %s, %s)", [names[number], value, is_called])
    return len(names)


def _verify(source: cursor, copy: cursor, tables: list[str], seconds: float) -> int:
    """Compares row counts between the source and the imported database for up to `seconds`. Returns the number of tables compared."""
    deadline = time.monotonic() + seconds

    def count(session: cursor, table: str) -> int:
        timeout = 0 if math.isinf(seconds) else max(round((deadline - time.monotonic()) * 1000), 1)
        return int(query_column(session, f"set local statement_timeout = {timeout}; select count(*) from only {table}")[0])

    for number, table in enumerate(tables):
        if time.monotonic() > deadline:
            return number
        try:
            expected, found = count(source, table), count(copy, table)
        except errors.QueryCanceled:
            return number
        if expected != found:
            raise Failure(f"{table} has {expected} rows on the source, but {found} here\nabandon the import, and begin again")
    return len(tables)
