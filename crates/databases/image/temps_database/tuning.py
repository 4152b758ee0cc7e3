"""Applies the parts of PostgreSQL's settings that its configuration file cannot express."""

from psycopg2.extensions import cursor

from .contract import PostgresCopy
from .node import is_primary
from .postgres import APP, query_row, request_restart, superuser
from .processes import log

# Superuser-only settings that the application is granted permission to change. This is safe, because they affect only the log, the
# statistics, and the session's own triggers.
GRANTED = (
    "auto_explain.log_analyze",
    "auto_explain.log_buffers",
    "auto_explain.log_min_duration",
    "auto_explain.log_nested_statements",
    "deadlock_timeout",
    "log_lock_waits",
    "log_min_duration_statement",
    "log_statement",
    "log_temp_files",
    "session_replication_role",
    "track_functions",
    "track_io_timing",
)
# Settings for the superuser's role, which take precedence over the settings of the server and its databases. With them, a timeout
# that a user sets cannot interrupt a backup or a rewind, and a user's logging settings cannot log a statement with a password.
SUPERUSER_SETTINGS = {
    "log_statement": "none",
    "log_min_duration_statement": "-1",
    "auto_explain.log_min_duration": "-1",
    "idle_in_transaction_session_timeout": "0",
    "lock_timeout": "0",
    "statement_timeout": "0",
}


def prepare_catalogs() -> None:
    with superuser() as session:
        statements = [f"alter role postgres set {name} = '{value}'" for name, value in SUPERUSER_SETTINGS.items()]
        statements.append(f"grant set on parameter {', '.join(GRANTED)} to {APP} with grant option")
        session.execute("; ".join(statements))
        ensure_statement_statistics(session)


def ensure_statement_statistics(session: cursor) -> str:
    """Creates the extension pg_stat_statements if it is missing, and returns its schema."""
    session.execute("create extension if not exists pg_stat_statements schema public")
    return str(query_row(session, "select extnamespace::regnamespace from pg_extension where extname = 'pg_stat_statements'")[0])


class Tuning:
    def __init__(self) -> None:
        self._is_prepared = False

    def step(self, instructions: PostgresCopy) -> None:
        if not is_primary(instructions):
            self._is_prepared = False
            if (instructions.get("is_healthy") or instructions.get("is_disconnected")) and not instructions["has_lock"]:
                restart_paused_standby()
        elif not self._is_prepared:
            prepare_catalogs()
            self._is_prepared = True


def restart_paused_standby() -> None:
    """Restarts a standby whose replay has paused, so that Patroni starts it with the primary's limits.

    Replay pauses if the primary allows more connections or locks than the standby, as after a failover during an update.
    """
    with superuser() as session:
        (is_paused,) = query_row(session, "select case when pg_is_in_recovery() then pg_is_wal_replay_paused() end")
    if is_paused:
        log("the primary has higher limits; restarting PostgreSQL to follow them")
        request_restart()
