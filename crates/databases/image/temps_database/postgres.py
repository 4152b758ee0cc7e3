"""Connections to the local PostgreSQL, and servers that run without Patroni."""

import contextlib
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg2
from psycopg2 import sql
from psycopg2.extensions import cursor

from .contract import PostgresCopy
from .processes import EXPECTED_ERRORS, RUN_DIR, VOLUME, Failure, log, run

DATA = VOLUME / "postgres"
PID_FILE = DATA / "postmaster.pid"
APP = "app"
LOCK_TIMEOUT = "5s"
# An SQL expression for the number of connections that are not reserved.
CONNECTION_LIMIT = """(current_setting('max_connections')::int - current_setting('reserved_connections')::int
    - current_setting('superuser_reserved_connections')::int)"""


@contextlib.contextmanager
def open_session(dsn: str = "", **parameters: Any) -> Iterator[cursor]:
    """Connects in autocommit mode, and closes the connection afterwards."""
    with contextlib.closing(psycopg2.connect(dsn, **parameters)) as connection:
        connection.autocommit = True
        yield connection.cursor()


def superuser(database: str = "postgres") -> contextlib.AbstractContextManager[cursor]:
    """Opens a superuser session. Its commits do not wait for a standby, and its search_path excludes the application's schemas."""
    options = f"-c search_path=pg_catalog,pg_temp -c synchronous_commit=local -c lock_timeout={LOCK_TIMEOUT}"
    # Hide this session's statements from the statistics views, because the application can read those views. Also override `role`
    # and read-only mode, for which the application can set defaults on its databases.
    options += " -c track_activities=off -c pg_stat_statements.track=none -c role=none -c default_transaction_read_only=off"
    return open_session(dbname=database, options=options, connect_timeout=5)


def query(session: cursor, statement: str, *values: object) -> list[tuple[Any, ...]]:
    session.execute(statement, values or None)
    return session.fetchall()


def query_row(session: cursor, statement: str, *values: object) -> tuple[Any, ...]:
    return query(session, statement, *values)[0]


def query_column(session: cursor, statement: str, *values: object) -> list[Any]:
    return [row[0] for row in query(session, statement, *values)]


def ask_primary(instructions: PostgresCopy, statement: str) -> object:
    """Runs a query on the primary and returns its value, or None if the primary is unreachable."""
    login = {"user": "postgres", "password": instructions["passwords"]["postgres"]}
    try:
        with open_session(host="database", dbname="postgres", connect_timeout=3, tcp_user_timeout=3000, **login) as session:
            return query_row(session, statement)[0]
    except EXPECTED_ERRORS:
        return None


def create_extensions(names: list[str]) -> None:
    """Skips an extension that only the next image has. New databases inherit the extensions from template1."""
    for database in ("template1", APP) if names else ():
        with superuser(database) as session:
            missing = "select name from pg_available_extensions where name = any(%s) and installed_version is null"
            for name in query_column(session, missing, names):
                create_extension(session, name, "public")


def create_extension(session: cursor, name: str, schema: str) -> None:
    session.execute(sql.SQL("create extension {} schema {} cascade").format(sql.Identifier(name), sql.Identifier(schema)))
    # Let `app` write to the extension's configuration tables, because dumps include their rows.
    for table in query_column(session, "select unnest(extconfig)::regclass::text from pg_extension where extname = %s", name):
        session.execute(f"grant select, insert, update, delete on {table} to {APP}")


def request_restart() -> None:
    """Stops PostgreSQL cleanly. Patroni then starts it again."""
    run("pg_ctl", "stop", "--mode=fast", "--no-wait", f"--pgdata={DATA}")


def init_data_directory(directory: Path, *options: str) -> None:
    """Runs initdb, without syncing the new files to disk."""
    locale = ("--encoding=UTF8", "--locale-provider=icu", "--icu-locale=en-US")
    run("initdb", "--username=postgres", "--no-sync", *locale, *options, directory)


@contextlib.contextmanager
def private_server(directory: Path) -> Iterator[None]:
    """Runs PostgreSQL without a port and without archiving. Yields when any recovery has finished."""
    (directory / "pg_hba.conf").write_text("local all postgres trust\n")
    settings = ["listen_addresses=", f"unix_socket_directories={RUN_DIR}", "hot_standby=off", "log_line_prefix="]
    # Disable logical replication, because a restored subscription would consume changes that are meant for the original database.
    settings.append("max_logical_replication_workers=0")
    log_path = RUN_DIR / "private-server.log"
    with log_path.open("w") as output:
        server = subprocess.Popen(["postgres", f"-D{directory}", *(f"--{setting}" for setting in settings)], stderr=output)
    try:
        while not _is_ready(directory):
            if server.poll() is not None:
                raise Failure(_explain_exit(log_path.read_text(errors="replace").splitlines()))
            time.sleep(0.1)
        yield
    finally:
        server.send_signal(signal.SIGINT)
        server.wait()


def _is_ready(directory: Path) -> bool:
    try:
        return (directory / "postmaster.pid").read_text().split()[-1:] == ["ready"]
    except FileNotFoundError:
        return False


def _explain_exit(lines: list[str]) -> str:
    log("\n".join(lines[-30:]))
    reasons = [line for line in lines if line.startswith(("FATAL", "PANIC")) or "last completed transaction" in line]
    return "PostgreSQL stopped: " + "; ".join(line.partition(":")[2].strip() for line in reversed(reasons or lines[-1:]))
