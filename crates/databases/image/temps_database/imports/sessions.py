"""Opens sessions on the primary. SQL from a dump or a source server always runs as `app`, never as the superuser."""

import contextlib
from collections.abc import Iterator

from psycopg2.extensions import cursor, make_dsn

from ..contract import PostgresCopy
from ..node import fetch_instructions
from ..postgres import APP, LOCK_TIMEOUT, open_session, superuser
from ..tuning import SUPERUSER_SETTINGS

# `client_connection_check_interval` cancels the running statement if the import is interrupted. `createrole_self_grant=set` keeps
# `app` from inheriting the privileges of roles that it creates, so that their row-level security policies do not apply to `app`.
OPTIONS = "-c client_connection_check_interval=1s -c createrole_self_grant=set"
TIMEOUTS = ("statement", "lock", "transaction", "idle_session", "idle_in_transaction_session")
# Settings that keep a superuser session's statements out of the logs. They include SUPERUSER_SETTINGS, because the superuser's role
# does not have those settings until `prepare_catalogs` has run.
UNLOGGED_SETTINGS = SUPERUSER_SETTINGS | {"lock_timeout": LOCK_TIMEOUT, "log_min_error_statement": "panic", "log_min_messages": "panic"}


def application(database: str, *settings: str) -> contextlib.AbstractContextManager[cursor]:
    """Opens an autocommit session as `app`. The settings are passed as connection options, so that they survive RESET ALL."""
    options = " -c ".join([OPTIONS, *(f"{name}_timeout=0" for name in TIMEOUTS), *settings])
    dsn = make_dsn(host="127.0.0.1", sslmode="disable", user=APP, dbname=database, options=options)
    return open_session(dsn, password=fetch_instructions(PostgresCopy)["passwords"]["app"], client_encoding="UTF8")


@contextlib.contextmanager
def unlogged_superuser(database: str = "postgres") -> Iterator[cursor]:
    """Opens a superuser session for statements that may contain a password. They appear neither in logs nor in statistics."""
    with superuser(database) as session:
        session.execute("; ".join(f"set {name} = '{value}'" for name, value in UNLOGGED_SETTINGS.items()))
        yield session
