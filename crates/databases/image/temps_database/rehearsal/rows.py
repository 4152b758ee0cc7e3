"""Chooses the tables whose rows a rehearsal copies."""

import re

from psycopg2.extensions import cursor

MAX_TABLE_BYTES = 1 << 20
# Matches the tables in which migration tools record the applied migrations. A rehearsal copies the rows of these tables first, even
# if they exceed MAX_TABLE_BYTES.
TOOL_TABLE = re.compile(
    r"migrat|alembic_version|schema_?(version|history|revision|info)|databasechangelog|db_version|sequelizemeta|phinxlog"
    r"|ar_internal_metadata|django_content_type|auth_permission|play_evolutions|versioninfo|aerich|^sqitch\.",
    re.IGNORECASE,
)


def tables_to_leave_empty(primary: cursor, budget: int, is_repeated: bool) -> list[str]:
    """Returns the quoted names of the tables to copy without rows.

    A partitioned table counts as one table. A table with a foreign key to an empty table is left empty too.

    A rehearsal is repeated (`is_repeated`) if its first attempt violated a foreign key to an empty table. To avoid that error, the
    second attempt keeps only the rows of the migration tools' own tables.
    """
    primary.execute(
        """select coalesce(pg_partition_root(oid), oid::regclass)::text, coalesce(sum(pg_table_size(oid)), 0)::bigint from pg_class
           where relkind = 'r' and relpersistence <> 't' and oid >= 16384 and relowner <> 10
           group by 1 having sum(pg_relation_size(oid)) > 0 order by 2, 1"""
    )
    sizes: dict[str, int] = dict(primary.fetchall())
    empty = set()
    for table in sorted(sizes, key=lambda table: not TOOL_TABLE.search(table)):
        if sizes[table] <= budget and (TOOL_TABLE.search(table) or sizes[table] <= MAX_TABLE_BYTES and not is_repeated):
            budget -= sizes[table]
        else:
            empty.add(table)
    primary.execute(
        """select coalesce(pg_partition_root(conrelid), conrelid::regclass)::text,
               coalesce(pg_partition_root(confrelid), confrelid::regclass)::text
           from pg_constraint where contype = 'f'"""
    )
    references = primary.fetchall()
    while referring := {table for table, target in references if target in empty and table in sizes} - empty:
        empty |= referring
    return sorted(empty)
