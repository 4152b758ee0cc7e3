"""Manages an import's replication: the source's publication and slot, and the staging database's subscription."""

import contextlib
import time
from collections.abc import Iterator

from psycopg2 import errors
from psycopg2.extensions import cursor

from ..contract import PostgresCopy
from ..node import fetch_instructions
from ..postgres import APP, query, query_column
from ..processes import Failure
from . import row_security
from .client import database_name, report
from .sessions import application, unlogged_superuser
from .source import Source
from .state import Stage, State
from .survey import Survey

STOP_SECONDS = 10
WORKER_SECONDS = 8
SUBSCRIBED_DATABASE = "select datname from pg_subscription join pg_database d on d.oid = subdbid where subname = %s"
WORKER = "select pid from pg_stat_subscription where subname = %s and pid is not null"
# Longer replication timeouts, used while an import replicates from its source server. PostgreSQL uses the same settings for
# standbys and subscriptions. With the short values meant for standbys, the subscription would disconnect while the source decodes a
# large transaction.
SUBSCRIBER_TIMEOUTS = {"wal_receiver_timeout": "90s", "wal_retrieve_retry_interval": "2s"}


@contextlib.contextmanager
def publish(source: Source, state: State) -> Iterator[str]:
    """Creates the publication and the replication slot on the source server.

    Yields the name of a snapshot that shows the source at exactly the point from which the slot streams changes.
    """
    state.source, state.forced_promotions = source.parameters, fetch_instructions(PostgresCopy)["forced_promotions"]
    state.save(Stage.LOADING)
    with source.connect() as session:
        session.execute(f"create publication {state.name}")
        for table in Survey(session, state).tables:
            if table.is_replicated and (table.has_key or table.has_full_identity):
                session.execute(f"alter publication {state.name} add table only {table.name}")
        state.tables = Survey(session, state).digests()
    report(f"Creating the replication slot {state.name}, which waits for the source's open transactions")
    with source.connect_for_replication() as session:
        yield query(session, f"CREATE_REPLICATION_SLOT {state.name} LOGICAL pgoutput EXPORT_SNAPSHOT")[0][2]


def unpublish(session: cursor, name: str) -> None:
    deadline = time.monotonic() + STOP_SECONDS
    while query(session, "select pg_terminate_backend(active_pid) from pg_replication_slots where slot_name = %s", name):
        try:
            session.execute("select pg_drop_replication_slot(%s)", [name])
        except (errors.ObjectInUse, errors.UndefinedObject):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)
    session.execute(f"drop publication if exists {name}")


def subscribe(state: State) -> None:
    """Creates the subscription, owned by a new role.

    The owner must not be a superuser, because applying changes runs the application's code as the owner. The owner must not be
    `app` either, because the application could then change the connection string.
    """
    name = state.name
    with application(name) as session:
        state.forced_tables = row_security.find_forced(session)
    with unlogged_superuser(name) as session:
        session.execute(f"create role {name} login in role {APP}, pg_create_subscription; set role {name}")
        # Apply changes with synchronous commits, so that they reach this database's standby before they are confirmed to the
        # source. The source discards confirmed changes, so a failover could otherwise lose them.
        options = "create_slot = false, copy_data = false, enabled = false, synchronous_commit = on"
        session.execute(
            f"create subscription {name} connection %s publication {name} with ({options})", [Source(state.source).dsn()]
        )
    resume(state)


def resume(state: State) -> None:
    with application(state.name) as session:
        row_security.suspend(session, state.forced_tables)
    with unlogged_superuser(state.name) as session:
        session.execute(f"alter subscription {state.name} enable")
    state.save(Stage.FOLLOWING)


def pause(name: str) -> None:
    with unlogged_superuser(name) as session:
        session.execute(f"alter subscription {name} disable")


def unsubscribe(name: str) -> None:
    """Drops the subscription without contacting the source."""
    with unlogged_superuser() as session:
        for database in query_column(session, SUBSCRIBED_DATABASE, name):
            with unlogged_superuser(database) as subscriber:
                subscriber.execute(f"alter subscription {name} disable")
                subscriber.execute(f"alter subscription {name} set (slot_name = none)")
                subscriber.execute(f"drop subscription {name}")
        # Leave the subscription's owner role in place if it cannot be dropped because the application has granted it a privilege.
        # The role has no password, so it is harmless.
        with contextlib.suppress(errors.DependentObjectsStillExist):
            session.execute(f"drop role if exists {name}")


def read_position(source: cursor) -> str:
    return str(query_column(source, "select pg_current_wal_flush_lsn()")[0])


def measure_lag(source: cursor, name: str, position: str) -> int:
    """Returns how many bytes of the source's WAL before `position` are not applied yet."""
    statement = "select %s::pg_lsn - confirmed_flush_lsn from pg_replication_slots where slot_name = %s and wal_status <> 'lost'"
    if not (lags := query_column(source, statement, position, name)):
        raise Failure(
            "the source has lost the replication slot, as after a failover or too much lag\nabandon the import, and begin again"
        )
    return max(int(lags[0]), 0)


def find_problems(state: State) -> list[str]:
    name, instructions = state.name, fetch_instructions(PostgresCopy)
    if instructions["forced_promotions"] != state.forced_promotions:
        return [
            "`temps databases promote` may have lost changes that the source has discarded\nabandon the import, and begin again"
        ]
    # Check that the same replication worker is still running after a pause. Finding a worker once is not enough, because PostgreSQL
    # keeps restarting a worker that fails.
    deadline = time.monotonic() + WORKER_SECONDS
    with unlogged_superuser() as session:
        while time.monotonic() < deadline:
            worker = query(session, WORKER, name)
            time.sleep(0.5)
            if worker and worker == query(session, WORKER, name):
                return []
    return [f"the source's changes are not being applied\nsee  temps logs -p {database_name()} -e {instructions['name']}"]


def set_receiver_timeouts(*, is_following: bool) -> None:
    with unlogged_superuser() as session:
        for setting, value in SUBSCRIBER_TIMEOUTS.items():
            session.execute(f"alter system set {setting} = '{value}'" if is_following else f"alter system reset {setting}")
        session.execute("select pg_reload_conf()")
