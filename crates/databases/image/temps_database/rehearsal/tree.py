"""Finds the columns that a statement uses, by parsing the query tree that PostgreSQL prints with `debug_print_rewritten`.

In that tree, `*`, views and defaults are expanded. The tree's format can change between major versions of PostgreSQL.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from ..node import Json
from .catalog import Catalog, ColumnName, Table

TOKEN = re.compile(r"[(){}]|(?:[^ (){}\\]+|\\.)+")
SELECT, INSERT = "1", "3"
# PostgreSQL adds this offset to column numbers when it stores them in a bitmap set, because system columns have negative numbers.
COLUMN_OFFSET = 7


@dataclass
class Usage:
    tables: set[Table] = field(default_factory=set)
    read: set[ColumnName] = field(default_factory=set)
    written: set[ColumnName] = field(default_factory=set)
    # The columns for which an INSERT has neither a value nor a default.
    left_null: set[ColumnName] = field(default_factory=set)
    results: list[str] = field(default_factory=list)


def read_usage(tree: str, catalog: Catalog) -> Usage:
    nodes: dict[str, list[Json]] = defaultdict(list)
    tokens = iter(TOKEN.findall(tree.replace("\n", " ")))
    queries, usage = _read_value(next(tokens), tokens, nodes), Usage()
    for query in queries:
        entries = query[":targetList" if query[":commandType"] == SELECT else ":returningList"]
        usage.results += [str(entry[":resname"]).replace("\\", "") for entry in entries if entry[":resjunk"] == "false"]
    for access in nodes["RTEPERMISSIONINFO"]:
        read, written = set(access[":selectedCols"]), {*access[":insertedCols"], *access[":updatedCols"]}
        for number, name in catalog.numbers.get(int(access[":relid"]), {}).items():
            usage.tables.add(name.table)
            # A reference to the whole row has column number 0, and counts as reading every column.
            if read & {str(number + COLUMN_OFFSET), str(COLUMN_OFFSET)}:
                usage.read.add(name)
            if str(number + COLUMN_OFFSET) in written:
                usage.written.add(name)
    for query in nodes["QUERY"]:
        for action in (query, *query[":mergeActionList"]):
            if action[":commandType"] == INSERT:
                table = int(query[":rtable"][int(query[":resultRelation"]) - 1][":relid"])
                given = {int(entry[":resno"]) for entry in action[":targetList"] if not _is_missing(entry[":expr"], query)}
                usage.left_null |= {name for number, name in catalog.numbers.get(table, {}).items() if number not in given}
    return usage


def _is_missing(value: Json, query: Json) -> bool:
    """Whether a value is the NULL that PostgreSQL substitutes for DEFAULT. Unlike an explicit NULL, it has no source location."""
    if value["kind"] == "VAR":
        rows = query[":rtable"][int(value[":varno"]) - 1].get(":values_lists", [])
        return any(_is_missing(row[int(value[":varattno"]) - 1], query) for row in rows)
    if value["kind"] == "COERCETODOMAIN":
        return _is_missing(value[":arg"], query)
    return value.get(":constisnull") == "true" and value[":location"] == "-1"


def _read_value(token: str, tokens: Iterator[str], nodes: dict[str, list[Json]]) -> Any:
    """Parses one value of the tree, and adds each node in it to `nodes` under its kind."""
    if token == "(":
        return [_read_value(item, tokens, nodes) for item in iter(tokens.__next__, ")")]
    if token == "{":
        node: Json = {"kind": next(tokens)}
        for key in iter(tokens.__next__, "}"):
            # Skip tokens that are not keys, such as the bytes that follow a constant's length.
            if key.startswith(":"):
                node[key] = _read_value(next(tokens), tokens, nodes)
        nodes[node["kind"]].append(node)
        return node
    return [] if token == "<>" else token
