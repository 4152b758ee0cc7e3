"""Finds the database objects that an SQL statement acts on. Recognizes the syntax that pg_dump writes."""

import re
from typing import NamedTuple

# The parts of a qualified name, without quotes.
Name = tuple[str, ...]

WORD = rb'(?:"(?:[^"]|"")+"|[\w$\x80-\xff]+)'
NAME = WORD + rb"(?:\." + WORD + rb")*"


def pattern(source: bytes) -> re.Pattern[bytes]:
    """Compiles a regular expression in which a space matches any white space, and NAME matches an optionally qualified name."""
    return re.compile(source.replace(b" ", rb"\s+").replace(b"NAME", NAME), re.IGNORECASE | re.DOTALL)


DEFINITION = pattern(
    rb"(?:create|alter|drop|refresh|comment on|security label for NAME on) "
    rb"(?:(?:or replace|unique|unlogged|trusted|procedural|default|constraint(?= trigger)) )*"
    rb"(event trigger|materialized view|foreign table|foreign data wrapper|text search \w+|operator (?:class|family)|access method|\w+) "
    rb"(?:mapping for NAME server )?(?:if (?:not )?exists )?(?:only )?(NAME)"
)
ROWS = pattern(rb"(?:copy |insert into |select pg_catalog\.setval\(')(NAME)")
TABLE_AFTER_ON = pattern(rb"(?: NAME,?)*? on (?:only )?(NAME)")
# For each kind of object that depends on another: the pattern that finds the other object's name, and that object's kind.
RELATED = {
    "constraint": (TABLE_AFTER_ON, "table"),
    "index": (TABLE_AFTER_ON, "table"),
    "policy": (TABLE_AFTER_ON, "table"),
    "trigger": (TABLE_AFTER_ON, "table"),
    "rule": (pattern(rb" (?:as on \w+ to|on) (NAME)"), "table"),
    "sequence": (pattern(rb" owned by (NAME)"), "column"),
    "statistics": (pattern(rb".*\sfrom (NAME)"), "table"),
    "publication": (pattern(rb" add table (?:only )?(NAME)"), "table"),
    "event trigger": (pattern(rb".*\sexecute \w+ (NAME)"), "function"),
    "foreign table": (pattern(rb".*\) server (NAME)"), "server"),
    "table": (pattern(rb" (?:add constraint|attach partition|(?:en|dis)able (?:\w+ )?trigger) (NAME)"), "part"),
}


class Subject(NamedTuple):
    kind: str
    name: Name

    @property
    def schema(self) -> str | None:
        return self.name[0] if self.kind == "schema" or len(self.name) > 1 else None

    def __str__(self) -> str:
        return f"{self.kind} {'.'.join(self.name)}"


def parse_name(text: bytes) -> Name:
    words = re.findall(WORD, text)
    return tuple((word[1:-1].replace(b'""', b'"') if word[:1] == b'"' else word.lower()).decode(errors="replace") for word in words)


def quote(*name: str) -> str:
    return ".".join('"' + part.replace('"', '""') + '"' for part in name)


def find_subjects(text: bytes) -> list[Subject]:
    """Returns the object that a statement is about, followed by those that it depends on, such as the table of an index."""
    if match := ROWS.match(text):
        return [Subject("table", parse_name(match[1]))]
    if not (match := DEFINITION.match(text)):
        return []
    kind = b" ".join(match[1].lower().split()).decode()
    subjects = [Subject(kind, parse_name(match[2]))]
    if kind in RELATED and (related := RELATED[kind][0].match(text, match.end())):
        subjects.append(Subject(RELATED[kind][1], parse_name(related[1])))
        if kind == "index":
            subjects.append(Subject(kind, subjects[1].name[:-1] + subjects[0].name))
    return subjects
