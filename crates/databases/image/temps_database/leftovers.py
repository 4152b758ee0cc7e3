"""Finds what an interrupted migration has left behind, and advises how to repair it. Never repairs anything itself."""

import contextlib
import re
import time
from collections.abc import Callable, Iterator

import psycopg2
from psycopg2.extensions import cursor

from .contract import PostgresCopy
from .imports.client import database_name
from .node import is_primary
from .postgres import APP, open_session, query, query_column, superuser

MAX_DATABASES = 20
MAX_FINDINGS = 5
SCAN_SECONDS = 30
DATABASES = f"""
    select namesend(datname) from pg_database where datdba <> 10 and datallowconn and datconnlimit <> -2 and datname !~ '^temps_'
    order by datname <> '{APP}', oid limit {MAX_DATABASES}"""
# Finds invalid indexes, except on tables where a concurrent build, rebuild or drop still holds its lock.
INVALID_INDEXES = """
    select format('%s.%I', relnamespace::regnamespace, relname) from pg_index join pg_class on oid = indexrelid
    where not indisvalid and relkind = 'i' and relnamespace::regnamespace::text !~ '^pg_' and not exists (
        select from pg_locks join pg_stat_activity using (pid)
        where database = datid and datname = current_database() and relation = indrelid and granted
            and mode = 'ShareUpdateExclusiveLock' and backend_type = 'client backend')"""
TOOL_TABLES = """
    select format('%%s.%%I', relnamespace::regnamespace, relname), relname from pg_class
    where relkind = 'r' and relpersistence <> 't' and relname = any(%s) order by oid limit 100"""
# Maps the name of each migration tool's bookkeeping table to a query that finds a failed migration, and to advice for the user.
MARKS = {
    "_prisma_migrations": (
        "select migration_name from {} where finished_at is null and rolled_back_at is null",
        "Prisma has marked the migration {name} as failed in {place}, and applies no other until you resolve it. Undo what it "
        "has committed, if anything, and run `{run} npx prisma migrate resolve --rolled-back {name}`",
    ),
    "schema_migrations": (
        "select version from {} where dirty",
        "golang-migrate has marked the version {name} as dirty in {place}, and applies no other until you resolve it. Undo what "
        "it has committed, if anything, and run `{run} migrate -path DIRECTORY -database URL force PREVIOUS_VERSION`",
    ),
    "databasechangeloglock": (
        "select id from {} where locked",
        "Liquibase has left its lock in {place}, and applies no change until you run `{run} liquibase release-locks`",
    ),
    "flyway_schema_history": (
        "select script from {} where not success",
        "Flyway has marked the migration {name} as failed in {place}, and applies no other until you resolve it. Undo what it "
        "has committed, and run `{run} flyway repair`",
    ),
}
# Advice includes a migration's name only if it matches this pattern, because users paste the advice into a shell.
PLAIN_NAME = re.compile(r"\w[\w.-]{0,199}", re.ASCII)
# Connection options for sessions that use the application's role. They override any defaults that the application has set.
APP_OPTIONS = "-c search_path=pg_catalog,pg_temp -c statement_timeout=1s -c default_transaction_read_only=on"


class IndexCheck:
    """Periodically scans the primary for invalid indexes. The result is cached in `description`, which is reported to the node."""

    def __init__(self) -> None:
        self.description: str | None = None
        self._next_scan = 0.0
        self._guards: object = None

    def step(self, instructions: PostgresCopy) -> None:
        guards = instructions.get("guards")
        if not is_primary(instructions):
            self.description, self._next_scan = None, 0.0
        elif guards != self._guards or time.monotonic() >= self._next_scan:
            self.description = ". It also ".join(describe_invalid_indexes()) or None
            self._guards, self._next_scan = guards, time.monotonic() + SCAN_SECONDS


def describe_invalid_indexes() -> list[str]:
    """Describes each invalid index. Each text lacks its subject ("has the invalid index ..."), which the caller prepends."""

    def describe(database: str) -> Iterator[str]:
        with superuser(database) as session:
            session.connection.set_client_encoding("UTF8")
            # Run the query twice, and report only the indexes that both runs find. If an index's build finishes during one run,
            # that run can wrongly list the index as invalid.
            if not (indexes := set(query_column(session, INVALID_INDEXES))):
                return
            indexes &= set(query_column(session, INVALID_INDEXES))
        for index in sorted(indexes):
            place = "" if database == APP else f" in its database {database}"
            yield (
                f"has the invalid index {index}{place}, which speeds up no query and guarantees no uniqueness. "
                f"Run `DROP INDEX CONCURRENTLY {index}` and create it again, or finish it with `REINDEX INDEX CONCURRENTLY {index}`"
            )

    return _in_each_database(describe)


def describe_marks(user: str, password: str, run: str) -> list[str]:
    """Describes the migrations that a migration tool has recorded as failed.

    Connects as `user` and never as the superuser, because even planning a query can run functions that the table's owner wrote.
    """

    def describe(database: str) -> Iterator[str]:
        login = {"host": "127.0.0.1", "user": user, "password": password, "client_encoding": "UTF8"}
        with open_session(dbname=database, options=APP_OPTIONS, connect_timeout=5, **login) as session:
            for table, kind in query(session, TOOL_TABLES, list(MARKS)):
                statement, advice = MARKS[kind]
                is_usual = database == APP and table == f"public.{kind}"
                place = database_name() if is_usual else f"{database_name()} ({database}.{table})"
                if name := _find_mark(session, statement.format(table)):
                    yield advice.format(name=name, place=place, run=run)

    return _in_each_database(describe)


def _find_mark(session: cursor, statement: str) -> str | None:
    # Ignore errors, because another tool may have a table with the same name but different columns.
    with contextlib.suppress(psycopg2.Error):
        for name in map(str, query_column(session, f"{statement} limit 1")):
            return name if PLAIN_NAME.fullmatch(name) else "NAME"
    return None


def _in_each_database(describe: Callable[[str], Iterator[str]]) -> list[str]:
    with superuser() as session:
        databases = query_column(session, DATABASES)
    texts: list[str] = []
    for database in databases:
        # Skip a database that was just dropped or refuses connections, so that the others are still checked.
        with contextlib.suppress(psycopg2.Error, UnicodeError):
            texts += describe(bytes(database).decode())
    return ["".join(character if character.isprintable() else "?" for character in text) for text in texts[:MAX_FINDINGS]]
