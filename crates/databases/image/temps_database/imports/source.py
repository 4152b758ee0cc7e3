"""Connects to and dumps the source: the PostgreSQL server from which a database is imported."""

import contextlib
import re
import shutil
from collections.abc import Iterator

import psycopg2
from psycopg2.extensions import cursor, make_dsn, parse_dsn
from psycopg2.extras import LogicalReplicationConnection

from ..postgres import query_column
from ..processes import Failure, one_line
from .client import megabytes, progress, run_tool
from .dump import WORK_DIR, Dump
from .names import quote
from .omissions import find_provider_schemas, parse_skipped

EXAMPLE = "use postgres://USER:PASSWORD@HOST:PORT/DATABASE, with special characters percent-encoded"
# The permitted URL parameters, each with a pattern for its value. Other parameters are rejected, because they can name files in
# this container. The host must not begin with / or @, which would select a Unix socket.
ALLOWED = {
    "host": r"[\w:][\w.:-]*",
    "port": r"\d{1,5}",
    "user": r".+",
    "password": r".+",
    "dbname": r"[^=:@]+",
    "sslmode": r"[a-z-]+",
    "sslrootcert": r"system",
    "sslnegotiation": r"[a-z]+",
    "channel_binding": r"[a-z]+",
    "connect_timeout": r"[1-9]\d?",
    "application_name": r".*",
    "options": r".*",
}
DEFAULTS = {
    "port": "5432",
    "connect_timeout": "10",
    "application_name": "temps import",
    # Require a password. Otherwise anyone who can start an import could read a server that trusts this machine's address.
    "require_auth": "password,md5,scram-sha-256",
    "sslcertmode": "disable",
    "gssencmode": "disable",
    "keepalives_idle": "10",
    "keepalives_interval": "5",
    "tcp_user_timeout": "30000",
}
NO_TIMEOUTS = "set statement_timeout = 0; set idle_in_transaction_session_timeout = 0"
# Session settings on the source server. The lock timeout is short, because a statement that waits for a lock also blocks the
# queries of the application that still uses that server.
SETTINGS = f"""{NO_TIMEOUTS}; set lock_timeout = '2s'; set search_path = pg_catalog; set row_security = off;
    set default_transaction_read_only = off; set default_transaction_isolation = 'read committed'; set synchronous_commit = on"""


def parse_url(url: str) -> dict[str, str]:
    """Parses and validates the source's URL. Errors never quote it, because any part of a malformed URL may be the password."""
    try:
        parameters: dict[str, str] = parse_dsn(url.strip().lstrip("\ufeff"))
    except (psycopg2.Error, ValueError):
        raise Failure(f"the source's URL is malformed, or has a parameter that PostgreSQL does not know\n{EXAMPLE}") from None
    for key, value in parameters.items():
        if key not in ALLOWED:
            raise Failure(f"the source's URL must not have the parameter {key}")
        if not re.fullmatch(ALLOWED[key], value):
            raise Failure(f"the source's URL has an unsupported {key}\n{EXAMPLE}; it can name no file or socket")
    if missing := [key for key in ("host", "user", "password", "dbname") if key not in parameters]:
        raise Failure(f"the source's URL has no {missing[0]}\n{EXAMPLE}")
    if parameters.get("sslmode") == "verify-full":
        parameters["sslrootcert"] = "system"
    return DEFAULTS | parameters


class Source:
    def __init__(self, parameters: dict[str, str]) -> None:
        self.parameters = parameters

    def __str__(self) -> str:
        return "{host}:{port}/{dbname}".format(**self.parameters)

    def without_password(self) -> dict[str, str]:
        return {key: value for key, value in self.parameters.items() if key != "password"}

    def dsn(self) -> str:
        return make_dsn(**self.parameters)

    @contextlib.contextmanager
    def connect(self) -> Iterator[cursor]:
        try:
            connection = psycopg2.connect(self.dsn(), client_encoding="UTF8")
        except psycopg2.Error as error:
            raise Failure(f"the primary's container cannot connect to the source: {one_line(error)}") from None
        with contextlib.closing(connection):
            connection.autocommit = True
            session = connection.cursor()
            session.execute(SETTINGS)
            yield session

    @contextlib.contextmanager
    def connect_for_replication(self) -> Iterator[cursor]:
        with contextlib.closing(psycopg2.connect(self.dsn(), connection_factory=LogicalReplicationConnection)) as connection:
            session = connection.cursor()
            session.execute(f"{NO_TIMEOUTS}; set lock_timeout = 0")
            yield session

    def read_settings(self) -> list[str]:
        with self.connect() as session:
            return query_column(
                session,
                "select split_part(unnest(setconfig), '=', 1) from pg_db_role_setting join pg_database d on d.oid = setdatabase"
                " where datname = current_database() and setrole = 0",
            )

    def dump_schema(self, skip: list[str]) -> Dump:
        return self._dump("Reading the source's schema", skip, "--schema-only")

    def dump(self, skip: list[str], jobs: int, *options: str) -> Dump:
        return self._dump("Copying from the source", skip, f"--jobs={jobs}", "--compress=lz4", *options)

    def _dump(self, title: str, skip: list[str], *options: str) -> Dump:
        with self.connect() as session:
            schemas = find_provider_schemas(query_column(session, "select extname from pg_extension"))
        skipped = [parse_skipped(text) for text in skip]
        # Make pg_dump exclude the tables of skipped schemas entirely, because the source's login may lack the privilege to lock
        # them.
        schemas.update(name[0] for name in skipped if len(name) == 1)
        exclusions = [f"--exclude-table={quote(schema)}.*" for schema in schemas]
        exclusions += [f"--exclude-table-data={quote(*name)}" for name in skipped if len(name) == 2]
        directory = WORK_DIR / "source"
        shutil.rmtree(directory, ignore_errors=True)
        output = ("--format=directory", "--no-sync", "--encoding=UTF8", f"--file={directory}")
        with progress(title, lambda: f"{megabytes(sum(path.stat().st_size for path in directory.iterdir()))}, compressed"):
            login = f"--dbname={make_dsn(**self.without_password())}"
            run_tool("pg_dump", login, *output, *exclusions, *options, password=self.parameters["password"])
        return Dump(directory)
