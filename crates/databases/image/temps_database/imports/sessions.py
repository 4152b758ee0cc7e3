"""Sessions on the primary. Anything from a dump or a source runs as the application, never as the superuser."""

import contextlib
from collections.abc import Iterator

from psycopg2.extensions import cursor, make_dsn

from ..contract import PostgresCopy
from ..node import fetch_instructions
from ..postgres import APP, LOCK_TIMEOUT, open_session, superuser
from ..tuning import SUPERUSER_SETTINGS

# The first ends a statement whose import was interrupted. With the second, the policies for a new role do not apply to `app`.
OPTIONS = "-c client_connection_check_interval=1s -c createrole_self_grant=set"
TIMEOUTS = ("statement", "lock", "transaction", "idle_session", "idle_in_transaction_session")
# The superuser's role has its settings only once `prepare_catalogs` has run, so the session does not rely on them.
UNLOGGED_SETTINGS = SUPERUSER_SETTINGS | {"lock_timeout": LOCK_TIMEOUT, "log_min_error_statement": "panic", "log_min_messages": "panic"}


def application(database: str, *settings: str) -> contextlib.AbstractContextManager[cursor]:
    """The session is in autocommit mode. Its settings are options of the connection, so RESET ALL keeps them."""
    options = " -c ".join([OPTIONS, *(f"{name}_timeout=0" for name in TIMEOUTS), *settings])
    dsn = make_dsn(host="127.0.0.1", sslmode="disable", user=APP, dbname=database, options=options)
    return open_session(dsn, password=fetch_instructions(PostgresCopy)["passwords"]["app"], client_encoding="UTF8")


@contextlib.contextmanager
def unlogged_superuser(database: str = "postgres") -> Iterator[cursor]:
    """Opens a session whose statements, which may contain a password, appear in no log or statistics."""
    with superuser(database) as session:
        session.execute("; ".join(f"set {name} = '{value}'" for name, value in UNLOGGED_SETTINGS.items()))
        yield session
