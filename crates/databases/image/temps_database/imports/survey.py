"""Checks whether a source database can be imported with logical replication.

Finds data that would not be replicated, and tables on which replication would make the source's writes fail.
"""

import hashlib
from typing import NamedTuple

import psycopg2
from psycopg2 import errors
from psycopg2.extensions import cursor

from ..postgres import query, query_column
from ..processes import one_line
from .client import list_names
from .dump import Kind, summarize
from .names import Subject
from .omissions import Omissions
from .plan import Plan
from .source import Source
from .state import State

MIN_VERSION = 130000
# Lists the source's tables, each with a digest that is used to detect schema changes. The digest includes the `xmin` of each
# column's catalog row, to detect ALTER COLUMN ... USING. That statement rewrites values without replicating them, and may leave the
# table's definition unchanged.
TABLES = """
    select nspname, relname, c.oid, c.oid::regclass::text, relkind, relpersistence = 'u', pg_has_role(relowner, 'usage'),
        relreplident <> 'n' and exists (select from pg_index where indrelid = c.oid and indisvalid and indimmediate
            and case relreplident when 'i' then indisreplident else indisprimary end),
        relreplident = 'f',
        array(select tgname::text from pg_trigger where tgrelid = c.oid and tgenabled in ('A', 'R') and tgtype & 33 <> 0),
        concat_ws(' ', c.oid, (select sum(a.xmin::text::bigint) from pg_attribute a where attrelid = c.oid and attnum > 0),
            (select r.oid from pg_publication_rel r join pg_publication p on p.oid = prpubid where prrelid = c.oid and pubname = %s))
    from pg_class c join pg_namespace n on n.oid = relnamespace
    where relkind in ('r', 'p', 'm') and relpersistence <> 't' and nspname not in ('pg_catalog', 'information_schema')
        and not exists (select from pg_depend where classid = 'pg_class'::regclass and objid = c.oid and deptype = 'e')
    order by relpages, c.oid"""
# Maps each SQL condition that must be true on the source to the error message to show if it is false.
REQUIREMENTS = {
    f"current_setting('server_version_num')::int >= {MIN_VERSION}": "the source is older than PostgreSQL 13\nimport without --follow",
    "current_setting('wal_level') = 'logical'": "the source's wal_level is not logical\nchange it there, or import without --follow",
    "not pg_is_in_recovery()": "the source is a standby\nuse the URL of its primary",
    "(select count(*) from pg_replication_slots) < current_setting('max_replication_slots')::int": (
        "the source has no free replication slot\nraise its max_replication_slots"
    ),
    "has_database_privilege(current_database(), 'create')": "the user cannot create a publication\ngrant it CREATE on the database",
    "not exists (select from pg_subscription join pg_database d on d.oid = subdbid where subenabled and datname = current_database())": (
        "the source has a subscription, whose writes a cutover cannot stop\ndisable it first"
    ),
}


class Table(NamedTuple):
    oid: int
    name: str
    kind: str
    is_unlogged: bool
    is_owned: bool
    has_key: bool
    has_full_identity: bool
    replica_triggers: list[str]
    digest: str

    @property
    def is_replicated(self) -> bool:
        return self.kind == "r" and not self.is_unlogged


class Survey:
    """Lists and checks the source tables to import. `tables` is sorted by size, smallest first."""

    def __init__(self, session: cursor, state: State) -> None:
        self._session, self._state = session, state
        self._omissions = Omissions(query_column(session, "select extname from pg_extension"), state.skip)
        rows = query(session, TABLES, state.name)
        self.tables = [Table(*row[2:]) for row in rows if not self._omissions.covers([Subject("table", row[:2])])]

    def find_obstacles(self, source: Source) -> list[str]:
        obstacles = [text for condition, text in REQUIREMENTS.items() if not query_column(self._session, f"select {condition}")[0]]
        try:
            with source.connect_for_replication():
                pass
        except psycopg2.Error as error:
            obstacles.append(
                f"the user cannot replicate: {one_line(error)}\nit needs REPLICATION, and a URL that bypasses any pooler"
            )
        if foreign := [table.name for table in self.tables if not table.is_owned and table.kind != "m"]:
            obstacles.append(f"the user does not own {list_names(foreign)}\nconnect as their owner, or leave them out with --skip")
        for table in self.tables:
            if table.is_replicated:
                obstacles += self._check_table(table)
        return obstacles + self._refuse_stale()

    def find_stale(self) -> list[str]:
        """Returns the objects that are copied once, but whose later changes are not replicated."""
        stale = [f"materialized view {table.name}" for table in self.tables if table.kind == "m"]
        stale += [f"unlogged table {table.name}" for table in self.tables if table.is_unlogged]
        return ["large objects"] * len(query(self._session, "select from pg_largeobject_metadata limit 1")) + stale

    def digests(self) -> dict[str, str]:
        return {table.digest: table.name for table in self.tables if table.kind != "m"}

    def find_changes(self) -> list[str]:
        return compare_digests(self._state.tables, self.digests()) + self._refuse_stale()

    def _refuse_stale(self) -> list[str]:
        if self._state.allows_stale or not (stale := self.find_stale()):
            return []
        return [
            f"logical replication misses the changes of {list_names(stale)}\n"
            "import without --follow, or with --allow-stale if a copy from the start of the import is enough"
        ]

    def _check_table(self, table: Table) -> list[str]:
        obstacles = [
            f"the trigger {name} on {table.name} is enabled for replicas, so it would fire on both servers\n"
            "change it with ALTER TABLE ... ENABLE TRIGGER"
            for name in table.replica_triggers
            if not self._omissions.covers([Subject("trigger", (name,))])
        ]
        if not table.has_key and not table.has_full_identity:
            obstacles.append(
                f"{table.name} has no primary key that replication can use, so the source would refuse its updates and deletes\n"
                f"add one, or run there: ALTER TABLE {table.name} REPLICA IDENTITY FULL"
            )
        elif not table.has_key and table.is_owned:
            try:
                self._session.execute(f"select distinct * from (select (null::{table.name}).*, 1) as columns")
            except errors.UndefinedFunction as error:
                obstacles.append(f"the rows of {table.name} cannot be matched: {error.diag.message_primary}\nadd a primary key")
        return obstacles


def digest_statements(plan: Plan) -> dict[str, str]:
    steps = [step for step in plan.steps if step.kind is not Kind.SETTING and not step.is_optional]
    return {hashlib.sha256(step.text).hexdigest()[:20]: f"`{summarize(step.text)}`" for step in steps}


def compare_digests(old: dict[str, str], new: dict[str, str]) -> list[str]:
    descriptions = old | new
    if changed := sorted({descriptions[digest] for digest in old.keys() ^ new.keys()}):
        return [
            f"the source's schema has changed since the import began: {list_names(changed)}\nabandon the import, and begin again"
        ]
    return []
