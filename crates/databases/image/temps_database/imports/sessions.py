"""Opens sessions on the primary. SQL from a dump or a source server always runs as `app`, never as the superuser."""

import contextlib
from collections.abc import Iterator

from psycopg2.extensions import cursor, make_dsn

from ..contract import PostgresCopy
from ..node import fetch_instructions
from ..postgres import APP, LOCK_TIMEOUT, open_session, superuser
from ..tuning import SUPERUSER_SETTINGS

# `client_connection_check_interval` cancels the running statement if the import is interrupted. `createrole_self_grant` keeps `app`
# from inheriting from the roles that it creates, so that those roles' policies do not apply to `app`.
OPTIONS = "-c client_connection_check_interval=1s -c createrole_self_grant=set"
TIMEOUTS = ("statement", "lock", "transaction", "idle_session", "idle_in_transaction_session")
# Repeats SUPERUSER_SETTINGS, because they are not set on the superuser's role until `prepare_catalogs` has run.
UNLOGGED_SETTINGS = SUPERUSER_SETTINGS | {"lock_timeout": LOCK_TIMEOUT, "log_min_error_statement": "panic", "log_min_messages": "panic"}


def application(database: str, *settings: str) -> contextlib.AbstractContextManager[cursor]:
    """Opens an autocommit session as `app`. The settings are passed as connection options, so that they survive RESET ALL."""
    options = " -c ".join([OPTIONS, *(f"{name}_timeout=0" for name in TIMEOUTS), *settings])
    dsn = make_dsn(host="127.0.0.1", sslmode="disable", user=APP, dbname=database, options=options)
    return open_session(dsn, password=fetch_instructions(PostgresCopy)["passwords"]["app"], client_encoding="UTF8")


@contextlib.contextmanager
def unlogged_superuser(database: str = "postgres") -> Iterator[cursor]:
    """Opens a session whose statements, which may contain a password, appear in no log or statistics."""
    with superuser(database) as session:
        session.execute("; ".join(f"set {name} = '{value}'" for name, value in UNLOGGED_SETTINGS.items()))
        yield session
