"""Checks whether the application's statements are valid on the rehearsal's scratch server.

The statements come from pg_stat_statements. PostgreSQL analyses and plans them, but does not execute them.

pg_stat_statements replaces values with parameters such as $1, and does not record their types. Each parameter is first replaced
with an untyped NULL, which works nearly everywhere. If PostgreSQL rejects the statement, other stand-in values are tried for the
parameters near the error position.
"""

import itertools
import re
from dataclasses import dataclass

import psycopg2
from psycopg2 import errorcodes
from psycopg2.extensions import cursor, quote_ident

from .catalog import Catalog
from .history import MAX_STATEMENT_CHARS, Statement
from .scratch import SESSION_OPTIONS
from .tree import Usage, read_usage

OPTIONS = f"{SESSION_OPTIONS} -c client_min_messages=log -c debug_pretty_print=off"
# Splits SQL into tokens. It cannot count nested /* */ comments, so it assumes that a nested comment ends at the last `*/` in the
# text.
TOKEN = re.compile(
    r"""(?P<comment>--[^\n]*|/\*(?:(?!/\*).)*?\*/|/\*.*\*/|/\*.*)
      | (?P<parameter>\$\d+)
      | (?P<value>[eE](?:'(?:[^'\\]|\\.)*'?\s*)+|(?:'[^']*'?)+|(?P<tag>\$\w*\$).*?(?:(?P=tag)|\Z)|\d[\w.]*)
      | (?P<word>(?:"[^"]*")+|\w[\w$]*)""",
    re.VERBOSE | re.DOTALL,
)
PLANNABLE = {"select", "insert", "update", "delete", "merge", "with", "values", "table"}
TYPED_NULLS = [f"(null::{name})" for name in ("int", "text", "interval", "timestamptz", "bool", "jsonb", "uuid", "int[]", "text[]")]
# Values to substitute for a parameter where SQL requires a literal, as in `interval $1` and `extract($1 from ...)`.
LITERALS = ["'1'", "'2000-01-01 00:00'", "'{}'", f"'{'0' * 32}'", "'::1'", "1"]
NEAREST_PARAMETERS = 4
MAX_ATTEMPTS = 200
# The SQLSTATE classes whose messages are safe to show, because they only name objects. Other messages may quote values.
PRINTABLE_ERRORS = ("42", "0A", "3F", "55")


@dataclass
class Rejection:
    code: str
    message: str
    position: int


@dataclass
class Probe:
    """A statement whose parameters have been replaced with stand-in values.

    PostgreSQL accepted it before the release command ran, and it is checked again afterwards.
    """

    statement: Statement
    text: str
    search_path: str
    usage: Usage
    # Whether PostgreSQL could also plan the statement, not just analyse it. Only planning checks privileges and ON CONFLICT
    # clauses. Planning can fail for a valid statement, because the stand-ins are not the real values.
    is_planned: bool

    def repeat(self, session: cursor, catalog: Catalog) -> Usage | Rejection:
        session.execute(f"set search_path to {self.search_path}")
        rejection = _plan(session, self.text) if self.is_planned else None
        return rejection or _analyse(session, self.text, catalog)


def words(text: str) -> list[str]:
    found = (token["word"] for token in TOKEN.finditer(text) if token["word"])
    return [word[1:-1].replace('""', '"') if word.startswith('"') else word.lower() for word in found]


def is_plannable(statement: Statement) -> bool:
    return not PLANNABLE.isdisjoint(words(statement.text)[:1])


def without_values(text: str) -> str:
    """Returns a statement without its comments, and with `?` for each literal.

    This is needed because pg_stat_statements leaves some literals in the text, such as those in GROUP BY.
    """
    return " ".join(TOKEN.sub(lambda token: " " if token["comment"] else "?" if token["value"] else token[0], text).split())


def make_probe(session: cursor, statement: Statement, catalog: Catalog) -> Probe | None:
    if len(statement.text) >= MAX_STATEMENT_CHARS:
        return None
    # Also try the schemas of the tables that the statement names, because the application may have set search_path.
    names = set(words(statement.text))
    schemas = sorted({table.schema for table in catalog.tables if table.name in names} - {"public"})
    for path in ("default", *(f"{quote_ident(schema, session)}, public" for schema in schemas[:3])):
        session.execute(f"set search_path to {path}")
        text = _fill_parameters(session, statement.text)
        if text and isinstance(usage := _analyse(session, text, catalog), Usage):
            return Probe(statement, text, path, usage, is_planned=not _plan(session, text))
    return None


def _fill_parameters(session: cursor, text: str) -> str | None:
    spans = [token.span() for token in TOKEN.finditer(text) if token["parameter"]]
    # Pad all stand-in values to the same width, so that error positions stay comparable between attempts.
    width = max(map(len, TYPED_NULLS + LITERALS)) + 2
    pieces = [text[end:start] for (_, end), (start, _) in itertools.pairwise([(0, 0), *spans, (len(text), 0)])]
    starts = [end - width for end in itertools.accumulate(len(piece) + width for piece in pieces[:-1])]

    def fill(choices: dict[int, str]) -> str:
        return "".join(piece + f" {choices.get(index, 'null')}".ljust(width) for index, piece in enumerate(pieces[:-1])) + pieces[-1]

    # Search depth-first for stand-in values that PostgreSQL accepts. Build on an attempt only if it fails with an error code and
    # position that no earlier attempt had.
    pending: list[dict[int, str]] = [{}]
    seen = set()
    for _ in range(MAX_ATTEMPTS):
        if not pending:
            break
        choices = pending.pop()
        error = _prepare(session, fill(choices))
        if not error:
            return fill(choices)
        if error.code in (errorcodes.UNDEFINED_TABLE, errorcodes.UNDEFINED_COLUMN):
            break
        if (error.code, error.position) not in seen:
            seen.add((error.code, error.position))
            distances = sorted((max(start - error.position, error.position - start - width), i) for i, start in enumerate(starts))
            changes = _repairs(text, error, [index for _, index in distances])
            pending += [choices | change for change in reversed(changes)]
    return None


def _repairs(text: str, error: Rejection, by_distance: list[int]) -> list[dict[int, str]]:
    """Returns the substitutions to try next, the most promising first. Each maps parameter indexes to stand-ins."""
    indexes, values = by_distance[:NEAREST_PARAMETERS], TYPED_NULLS
    pairs = []
    if error.position < 0:
        indexes = by_distance
    elif error.code == errorcodes.SYNTAX_ERROR or error.code.startswith("22"):
        indexes, values = by_distance[:1], LITERALS + TYPED_NULLS[:1]
    elif error.code in (errorcodes.GROUPING_ERROR, errorcodes.INVALID_COLUMN_REFERENCE):
        # Try the literals that remain in the statement. pg_stat_statements keeps the literals in GROUP BY and ORDER BY, and the
        # same expression in the select list must use the same values.
        fields = [f"'{field}'" for word, field in itertools.pairwise(words(text)) if word == "extract"]
        values = list(dict.fromkeys([token["value"] for token in TOKEN.finditer(text) if token["value"]] + fields))
        # Also try replacing two adjacent parameters at once, because one expression may have two literals, as in date_trunc('day',
        # at AT TIME ZONE 'UTC').
        pairs = [{index: first, index + 1: second} for first, second in itertools.pairwise(values) for index in indexes]
    return [{index: value} for value in values for index in indexes] + pairs


def _analyse(session: cursor, text: str, catalog: Catalog) -> Usage | Rejection:
    session.connection.notices.clear()
    if rejection := _prepare(session, text, "set local debug_print_rewritten = on;"):
        return rejection
    trees = [notice for notice in session.connection.notices if notice.startswith("LOG:  rewritten parse tree:")]
    return read_usage(trees[-1].partition("DETAIL:")[2], catalog)


def _prepare(session: cursor, text: str, setting: str = "") -> Rejection | None:
    return _attempt(session, f"deallocate all; {setting} prepare probe as ", text)


def _plan(session: cursor, text: str) -> Rejection | None:
    return _attempt(session, "explain (costs off) ", text)


def _attempt(session: cursor, prefix: str, text: str) -> Rejection | None:
    try:
        session.execute(prefix + text)
    except psycopg2.Error as error:
        # Do not treat a timeout or a lack of memory as a rejection of the statement.
        if not error.pgcode or error.pgcode.startswith(("53", "57")):
            raise
        is_printable = error.pgcode.startswith(PRINTABLE_ERRORS) and not error.diag.context
        message = error.diag.message_primary if is_printable else f"{type(error).__name__} (SQLSTATE {error.pgcode})"
        return Rejection(error.pgcode, str(message), int(error.diag.statement_position or 0) - len(prefix) - 1)
    return None
