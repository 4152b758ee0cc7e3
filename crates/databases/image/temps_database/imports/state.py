"""Stores the state of the current import. The record is a row in the database `postgres`, so it survives a failover."""

import dataclasses
import enum
import json
import secrets
from dataclasses import dataclass, field

from psycopg2.extensions import cursor

from ..postgres import query, query_column, superuser
from .sessions import unlogged_superuser

# Creates the tables for the import's record. They have row-level security without any policy, so that even members of
# `pg_read_all_data` cannot read the source database's password.
CREATE_TABLE = """
    create schema temps_import;
    create table temps_import.state (stage text, details json);
    alter table temps_import.state enable row level security;
    insert into temps_import.state values ('none', '{}');
    create table temps_import.unreleased (like temps_import.state);
    alter table temps_import.unreleased enable row level security"""
# Saves the import's record. If this overwrites an earlier import whose replication slot may still exist, the old record is first
# copied to `unreleased` for later cleanup. Such a record is recognized by the source's password, which is erased once the slot has
# been dropped.
SAVE = """
    insert into temps_import.unreleased
        select * from temps_import.state where details->>'name' <> %s and details->'source'->'password' is not null;
    update temps_import.state set stage = %s, details = %s"""
END_WRITERS = """
    select pg_terminate_backend(pid, 5000) from pg_locks join pg_database d on d.oid = database
    where datname = current_database() and relation = to_regclass('temps_import.state') and mode = 'RowExclusiveLock'"""


class Stage(enum.StrEnum):
    NONE = "none"
    LOADING = "loading"
    FOLLOWING = "following"
    # A cutover is in progress, so writes to the source may be blocked.
    CUTTING_OVER = "cutting-over"
    # The import has ended, but still needs cleanup. SWAPPED: the staging database has replaced `app`. ABANDONED: the import failed
    # or was cancelled.
    SWAPPED = "swapped"
    ABANDONED = "abandoned"
    # The cutover is complete, and its cleanup has finished.
    MOVED = "moved"


# The stages in which the import has a logical replication subscription to the source database.
FOLLOWED = (Stage.FOLLOWING, Stage.CUTTING_OVER)


@dataclass
class State:
    stage: Stage = Stage.NONE
    # The name of the staging database. With --follow, the slot, publication, subscription and other objects also use this name.
    name: str = field(default_factory=lambda: f"temps_import_{secrets.token_hex(6)}")
    new_roles: list[str] = field(default_factory=list)
    # The remaining fields are needed only for an import with --follow.
    source: dict[str, str] = field(default_factory=dict)
    skip: list[str] = field(default_factory=list)
    allows_stale: bool = False
    forced_promotions: int = 0
    forced_tables: list[str] = field(default_factory=list)
    # These two fields are used to detect schema changes on the source. Each maps a digest to a description for error messages.
    # `statements` has a digest of each statement in the schema dump, and `tables` has a digest of each table's catalog entries.
    statements: dict[str, str] = field(default_factory=dict)
    tables: dict[str, str] = field(default_factory=dict)

    def save(self, stage: Stage) -> None:
        """Saves the record, and waits until the synchronous standby has received it and all earlier writes.

        Does not wait when saving ABANDONED or NONE, because it is safe to lose that write in a failover. The new primary then
        repeats the cleanup, or detects that the import's replication slot is gone.
        """
        self.stage = stage
        with unlogged_superuser() as session:
            if not _has_table(session):
                session.execute(CREATE_TABLE)
            if stage not in (Stage.ABANDONED, Stage.NONE):
                session.execute("set synchronous_commit = on")
            details = json.dumps(dataclasses.asdict(self))
            session.execute(SAVE, [self.name, stage.value, details])


def read_stage() -> Stage:
    with superuser() as session:
        return Stage(query_column(session, "select stage from temps_import.state")[0]) if _has_table(session) else Stage.NONE


def load() -> State:
    """Reads the record. If an interrupted import is still committing a change to it, waits for that commit first."""
    with superuser() as session:
        if not _has_table(session):
            return State()
        return _read(session, "temps_import.state for share")[0]


def load_unreleased() -> list[State]:
    with superuser() as session:
        return _read(session, "temps_import.unreleased") if _has_table(session) else []


def mark_released(name: str) -> None:
    with superuser() as session:
        session.execute("delete from temps_import.unreleased where details->>'name' = %s", [name])


def end_writers() -> None:
    """Terminates the sessions that are writing the record.

    An interrupted import can otherwise keep the record locked, because its commit may still be waiting for a standby.
    """
    with superuser() as session:
        session.execute(END_WRITERS)


def mark_swapped(transaction: cursor) -> None:
    transaction.execute("update temps_import.state set stage = %s", [Stage.SWAPPED.value])


def erase() -> None:
    with superuser() as session:
        session.execute("drop schema if exists temps_import cascade")


def _read(session: cursor, table: str) -> list[State]:
    return [State(**details | {"stage": Stage(stage)}) for stage, details in query(session, f"select stage, details from {table}")]


def _has_table(session: cursor) -> bool:
    return bool(query_column(session, "select to_regclass('temps_import.state')")[0])
