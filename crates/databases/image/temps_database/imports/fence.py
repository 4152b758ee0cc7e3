"""Blocks writes on the source server during a cutover, with a trigger on each table.

Setting default_transaction_read_only is not enough: clients can override it, and it does not affect open sessions. Triggers block
even superusers, can be created by the tables' owner, and do not block reads. All the triggers call one function, so a single
statement turns them on or off.
"""

import time

from psycopg2 import errors
from psycopg2.extensions import cursor

from ..postgres import query, query_column
from ..processes import Failure
from .client import list_names
from .survey import Table

WRITER_SECONDS = 5
REFUSAL = "raise read_only_sql_transaction using message = 'this database has moved to Temps, and takes no more writes'"
FENCED_TABLES = "select tgrelid::regclass::text from pg_trigger where tgname = %s"
WRITERS = """
    select virtualtransaction, coalesce('process ' || pid, 'a prepared transaction') from pg_locks
    where database = (select oid from pg_database where datname = current_database())
        and relation = any(%s::oid[]) and mode in ('RowExclusiveLock', 'AccessExclusiveLock') and granted"""


class Fence:
    def __init__(self, session: cursor, name: str) -> None:
        self._session, self._name = session, name

    def install(self, tables: list[Table]) -> None:
        """Installs the triggers, which allow writes until `close` is called.

        Locks one table at a time, to avoid a deadlock with the application.
        """
        session, name = self._session, self._name
        session.execute(f"create schema if not exists {name}")
        self.open()
        fenced = set(query_column(session, f"{FENCED_TABLES} and tgenabled = 'A'", name))
        for table in (table.name for table in tables if table.kind != "m" and table.name not in fenced):
            try:
                session.execute(
                    f"create trigger {name} before insert or update or delete or truncate on {table} execute function {name}.fence();"
                    f"alter table only {table} enable always trigger {name}"
                )
            except errors.LockNotAvailable:
                raise Failure(f"a long transaction on the source has locked {table}\ntry again when it has ended") from None

    def close(self, tables: list[Table]) -> None:
        """Blocks writes, and returns once the last write has been flushed to the source's WAL."""
        self._define(REFUSAL)
        oids, deadline = [table.oid for table in tables], time.monotonic() + WRITER_SECONDS
        writers = set(query(self._session, WRITERS, oids))
        while writers:
            if time.monotonic() > deadline:
                names = list_names(sorted(name for _, name in writers))
                raise Failure(f"a transaction on the source has written, and stays open: {names}\ntry again when it has ended")
            time.sleep(0.02)
            awaited = {transaction for transaction, _ in writers}
            writers = {row for row in query(self._session, WRITERS, oids) if row[0] in awaited}
        # Redefine the trigger function again, only to cause a synchronous commit. That commit also flushes the application's
        # earlier asynchronous commits to the WAL on disk.
        self._define(REFUSAL)

    def open(self) -> None:
        if query_column(self._session, "select to_regnamespace(%s)", self._name)[0]:
            self._define("return null")

    def remove(self) -> None:
        for table in query_column(self._session, FENCED_TABLES, self._name):
            self._session.execute(f"drop trigger {self._name} on {table}")
        self._session.execute(f"drop schema if exists {self._name} cascade")

    def _define(self, body: str) -> None:
        self._session.execute(
            f"create or replace function {self._name}.fence() returns trigger language plpgsql as $$begin {body}; end$$"
        )
