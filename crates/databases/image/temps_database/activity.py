"""Reports to the node what the primary is doing, as the message `DatabaseActivity`."""

import contextlib
from typing import TypeVar, cast

import psycopg2
from psycopg2.extensions import cursor

from .archive import measure_backlog
from .contract import Activity, SlowStatement, Transaction
from .memory_guard import MemoryGuard
from .node import serve_activity
from .pool import RESET_SESSION
from .postgres import CONNECTION_LIMIT, superuser
from .processes import EXPECTED_ERRORS, one_line

Row = TypeVar("Row")
CONNECTIONS = f"""
    select count(*) as connections, {CONNECTION_LIMIT} as connection_limit,
        count(*) filter (where state = 'active') as active_connections,
        count(*) filter (where state like 'idle in%') as idle_in_transaction
    from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()
"""
# Excludes the superuser (OID 10), whose statements can contain passwords.
OLDEST_TRANSACTION = """
    select pid, greatest(extract(epoch from now() - xact_start) * 1000, 0)::bigint as age_ms,
        coalesce(usename, '') as role, coalesce(state, '') as state, query as statement
    from pg_stat_activity where backend_type = 'client backend' and usesysid <> 10 and xact_start is not null
    order by xact_start limit 1
"""
SLOWEST_STATEMENTS = f"""
    select coalesce(min(left(query, 1000)), '?') as statement, sum(calls)::bigint as calls,
        (sum(total_exec_time) * 1000)::bigint as total_us, (sum(total_exec_time) * 1000 / sum(calls))::bigint as mean_us,
        (max(max_exec_time) * 1000)::bigint as max_us
    from public.pg_stat_statements where userid <> 10 and toplevel and calls > 0
        and query <> all(string_to_array('{RESET_SESSION}', '; '))
    group by dbid, queryid order by total_us desc limit 10
"""


def serve(token: str, guard: MemoryGuard) -> None:
    serve_activity(token, lambda: _collect(guard))


def count_connections(session: cursor) -> Activity:
    return _query(session, CONNECTIONS, Activity)[0]


def _collect(guard: MemoryGuard) -> Activity:
    backlog_bytes, delay = measure_backlog()
    activity: Activity = {"memory_bytes": guard.used, "memory_limit_bytes": guard.limit}
    activity |= {"archive_backlog_bytes": backlog_bytes, "archive_delay_ms": int(delay * 1000)}
    try:
        with superuser() as session:
            session.execute("set statement_timeout = '1s'")
            activity |= count_connections(session)
            activity["oldest_transaction"] = next(iter(_query(session, OLDEST_TRANSACTION, Transaction)), None)
            # Omit the slowest statements if the query fails. pg_stat_statements may not be installed yet, or its query texts may be
            # too large or invalid UTF-8.
            with contextlib.suppress(psycopg2.DatabaseError):
                activity["slowest_statements"] = _query(session, SLOWEST_STATEMENTS, SlowStatement)
    except EXPECTED_ERRORS as error:
        return {"unavailable": one_line(error)}
    return activity


def _query(session: cursor, statement: str, kind: type[Row]) -> list[Row]:
    """Returns the rows as dictionaries.

    Fetches text as bytes, because each session's statement is in its own database's encoding.
    """
    psycopg2.extensions.register_type(psycopg2.extensions.BYTES, session)
    session.execute(statement)
    names = [column.name for column in session.description or ()]
    assert set(names) <= set(kind.__annotations__), names
    return [cast(Row, dict(zip(names, map(_decode, row), strict=True))) for row in session.fetchall()]


def _decode(value: object) -> object:
    return " ".join(value.decode(errors="replace").split()) if isinstance(value, bytes) else value
