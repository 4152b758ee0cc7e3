"""Reads the parts of a schema that a rehearsal compares before and after the release command."""

from dataclasses import dataclass, field
from typing import NamedTuple

from psycopg2.extensions import cursor

# Groups of types, each ordered from narrowest to widest. A type can hold all values of the earlier types in its group.
WIDER_TYPES = (("smallint", "integer", "bigint"), ("real", "double precision"), ("cidr", "inet"))
TEXT_TYPES = {"text", "character varying"}
# Types whose modifier is a maximum length or precision.
LIMITED_TYPES = ("time", "bit varying")


class Table(NamedTuple):
    schema: str
    name: str

    def __str__(self) -> str:
        return self.name if self.schema == "public" else f"{self.schema}.{self.name}"


class ColumnName(NamedTuple):
    table: Table
    name: str

    def __str__(self) -> str:
        return f"{self.table}.{self.name}"


@dataclass(slots=True)
class Column:
    # For a column whose type is a domain, the type fields describe the domain's base type.
    full_type: str
    bare_type: str
    modifier: int
    is_required: bool
    has_default: bool
    labels: list[str]

    def holds_values_of(self, old: "Column") -> bool:
        if self.full_type == old.full_type:
            return True
        if self.bare_type.endswith("[]") != old.bare_type.endswith("[]"):
            return False
        before, after = old.bare_type.removesuffix("[]"), self.bare_type.removesuffix("[]")
        if self.labels and old.labels:
            return True
        if before == after and self.modifier < 0:
            return True
        if before == after == "numeric":
            (old_digits, old_scale), (digits, scale) = (divmod(column.modifier - 4, 1 << 16) for column in (old, self))
            return old.modifier >= 0 and scale >= old_scale and digits - scale >= old_digits - old_scale
        if {before, after} <= TEXT_TYPES or (before == after and before.startswith(LIMITED_TYPES)):
            return self.modifier < 0 or 0 <= old.modifier <= self.modifier
        return any(before in types and after in types[types.index(before) :] for types in WIDER_TYPES)


@dataclass
class Catalog:
    columns: dict[ColumnName, Column] = field(default_factory=dict)
    # Column names by table OID and column number. Those keys survive a rename.
    numbers: dict[int, dict[int, ColumnName]] = field(default_factory=dict)
    tables: dict[Table, int] = field(default_factory=dict)
    constraints: set[tuple[Table, str]] = field(default_factory=set)
    unique_indexes: set[tuple[Table, str]] = field(default_factory=set)
    # For each table, the source code and arguments of its BEFORE INSERT row triggers.
    insert_triggers: dict[Table, str] = field(default_factory=dict)
    # For each table, the source code of all its row triggers.
    triggers: dict[Table, str] = field(default_factory=dict)


def read_catalog(session: cursor) -> Catalog:
    catalog = Catalog()
    session.execute(
        """select c.oid, attnum, nspname, relname, attname, format_type(base.oid, modifier), format_type(base.oid, null), modifier,
               (attnotnull or t.typnotnull) and attgenerated = '', atthasdef or attidentity <> '' or t.typdefault is not null,
               array(select enumlabel::text from pg_enum where enumtypid in (base.oid, base.typelem) order by enumsortorder)
           from pg_class c join pg_namespace n on n.oid = relnamespace join pg_attribute on attrelid = c.oid
           join pg_type t on t.oid = atttypid join pg_type base on base.oid = coalesce(nullif(t.typbasetype, 0), t.oid),
           greatest(atttypmod, t.typtypmod) modifier
           where relkind in ('r', 'p', 'v', 'm', 'f') and relpersistence <> 't' and relowner <> 10 and attnum > 0 order by 1, 2"""
    )
    tables: dict[int, Table] = {}
    for oid, number, schema, table, column, *properties in session:
        name = ColumnName(tables.setdefault(oid, Table(schema, table)), column)
        catalog.columns[name] = Column(*properties)
        catalog.numbers.setdefault(oid, {})[number] = name
        catalog.tables[name.table] = oid
    session.execute("select conrelid, conname from pg_constraint where contype in ('c', 'f', 'x')")
    catalog.constraints = {(tables[oid], name) for oid, name in session if oid in tables}
    session.execute("select indrelid, relname from pg_index join pg_class on oid = indexrelid where indisunique")
    catalog.unique_indexes = {(tables[oid], name) for oid, name in session if oid in tables}
    # tgtype is a bit mask: 1 = FOR EACH ROW, 2 = BEFORE, 4 = INSERT.
    session.execute(
        """select tgrelid, string_agg(prosrc, ' '), string_agg(prosrc || ' ' || pg_get_triggerdef(t.oid), ' ') filter (where tgtype & 7 = 7)
           from pg_trigger t join pg_proc p on p.oid = tgfoid where tgenabled in ('O', 'A') and tgtype & 1 = 1 group by 1"""
    )
    for oid, sources, insert_sources in session:
        if oid in tables:
            catalog.triggers[tables[oid]], catalog.insert_triggers[tables[oid]] = sources, insert_sources or ""
    return catalog
