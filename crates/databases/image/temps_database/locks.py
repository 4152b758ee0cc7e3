"""Finds the sessions that keep the application waiting, and explains what they hold and wait for."""

import contextlib
from typing import Any, NamedTuple

import psycopg2
from psycopg2.extensions import cursor

from .postgres import query, superuser

MAX_TRANSACTIONS = 5
# Finds the sessions of the given logins that block the application. Two kinds of lock wait are ignored. Waits by VACUUM, ANALYZE
# and concurrent index builds delay no request. Waits for advisory locks are intentional.
BLOCKERS = """
select blocker.usename::text, blocker.pid, blocker.xact_start::text, array_agg(distinct waiter.pid),
    greatest(extract(epoch from now() - greatest(min(coalesce(request.waitstart, now())), blocker.xact_start)), 0)::float
from pg_locks request
join pg_stat_activity waiter on waiter.pid = request.pid
cross join unnest(pg_blocking_pids(waiter.pid)) as blocking(pid)
join pg_stat_activity blocker on blocker.pid = blocking.pid
where not request.granted and request.locktype not in ('advisory', 'virtualxid') and request.mode <> 'ShareUpdateExclusiveLock'
    and blocker.usename = any(%(logins)s) and waiter.usename <> all(%(logins)s) and waiter.usename <> 'postgres'
    and (not starts_with(waiter.usename, 'temps_operator_') or request.mode <> 'AccessShareLock')
group by 1, 2, blocker.xact_start
"""
# Finds the table that the given sessions are waiting to lock. A row lock wait names no table, so the query falls back to a table on
# which the sessions hold a tuple lock or a write lock.
RELATION = """
select namesend(datname), relation from pg_locks join pg_database on pg_database.oid = database
where pid = any(%s) and relation is not null and (not granted or mode <> 'AccessShareLock')
order by granted, locktype <> 'tuple', relation limit 1
"""
# The columns of pg_stat_activity that describe a transaction. The user name and the query are escaped, because they may come from a
# database with a different encoding.
TRANSACTION = """pid, coalesce(encode(namesend(usename), 'escape'), backend_type), application_name, state,
    extract(epoch from now() - xact_start)::int, encode(textsend(query), 'escape')"""
BLOCKING_TRANSACTIONS = f"""
select {TRANSACTION} from unnest(pg_blocking_pids(%s)) as blocking(pid) left join pg_stat_activity using (pid)
order by xact_start limit {MAX_TRANSACTIONS}
"""
# Finds long-running transactions that hold a lock on an application table, because only those can block a migration. Tables with
# OIDs below 16384 belong to PostgreSQL itself.
OLD_TRANSACTIONS = f"""
select {TRANSACTION} from pg_stat_activity
where backend_type = 'client backend' and xact_start < now() - make_interval(secs => %s)
    and pid in (select pid from pg_locks where granted and relation >= 16384)
order by xact_start limit {MAX_TRANSACTIONS}
"""


class Blocker(NamedTuple):
    login: str
    pid: int
    transaction: str
    waiters: list[int]
    longest_wait_seconds: float


def find_blockers(session: cursor, logins: list[str]) -> list[Blocker]:
    # Read pg_locks only while a session is waiting, because reading it briefly stalls all sessions.
    session.execute("select from pg_stat_activity where wait_event_type = 'Lock' and usename <> all(%s) limit 1", [logins])
    if not session.rowcount:
        return []
    session.execute(BLOCKERS, {"logins": logins})
    return [Blocker(*row) for row in session.fetchall()]


class Transactions:
    """Open transactions of other sessions, oldest first."""

    def __init__(self, rows: list[tuple[Any, ...]]) -> None:
        self._rows = rows
        self.pids: list[int] = [row[0] for row in rows]

    def summary(self) -> str:
        subject = "the open transaction of session" if len(self.pids) == 1 else "the open transactions of sessions"
        return f"{subject} {', '.join(map(str, self.pids))}"

    def details(self) -> list[str]:
        lines = [
            f"It waited for session {pid} of {role}{f' ({name})' if name else ''}: {state}, in a transaction of {age or 0} s."
            for pid, role, name, state, age, _ in self._rows
        ]
        return [*lines, f"Deploy again once that has ended. To end it, connect and run: select pg_terminate_backend({self.pids[0]});"]

    def statements(self) -> list[str]:
        """Returns each session's last statement. These can contain users' data, so they must go only to the database's log."""
        return [f"the last statement of session {pid}: {statement}" for pid, *_, statement in self._rows]


def find_old_transactions(session: cursor, seconds: float) -> Transactions:
    return Transactions(query(session, OLD_TRANSACTIONS, seconds))


class Conflict:
    """A snapshot of the locks, taken just before the blocker's session is terminated."""

    def __init__(self, session: cursor, blocker: Blocker, seconds: float) -> None:
        self._waiters, self._seconds = len(blocker.waiters), seconds
        session.execute(RELATION, [blocker.waiters])
        self._relation = session.fetchone()
        self.awaited = Transactions(query(session, BLOCKING_TRANSACTIONS, blocker.pid))

    def summary(self) -> str:
        sessions = "1 session" if self._waiters == 1 else f"{self._waiters} sessions"
        reason = ", while it waited for another transaction" if self.awaited.pids else ""
        return f"it blocked {sessions}{self._describe_table()} for {self._seconds:.1f} s{reason}"

    def details(self) -> list[str]:
        if not self.awaited.pids:
            return [
                "The command held its lock for too long. Split the work into steps that lock only briefly:",
                "  create indexes CONCURRENTLY, add constraints as NOT VALID and validate them in another transaction,",
                "  update rows in batches, and add a new column instead of changing a type.",
            ]
        return self.awaited.details()

    def _describe_table(self) -> str:
        if self._relation:
            database, oid = self._relation
            with contextlib.suppress(psycopg2.Error, UnicodeError), superuser(bytes(database).decode()) as session:
                statement = "select coalesce(min(indrelid), %(oid)s)::regclass::text from pg_index where indexrelid = %(oid)s"
                session.execute(statement, {"oid": oid})
                return f" on the table {session.fetchall()[0][0]}"
        return ""
