"""Keeps a promoted standby from reusing a timeline number, and detects past reuse. Works together with bin/reserve-timelines."""

from .contract import PostgresCopy
from .postgres import DATA, ask_primary
from .processes import RUN_DIR, write_atomically

NEWEST_FILE = RUN_DIR / "newest-timeline"


def save_newest(instructions: PostgresCopy) -> None:
    write_atomically(NEWEST_FILE, str(instructions.get("newest_timeline", instructions["archive"]["timeline"])))


def has_reused_timeline(instructions: PostgresCopy) -> bool:
    """Whether this copy and the primary have different histories for the same timeline number.

    A promotion under Temps 0.16 could cause this. Such a copy must be cloned again: it can never replicate from the primary, and
    neither Patroni nor pg_rewind detects the problem.
    """
    newest = max(DATA.glob("pg_wal/*.history"), default=None)
    if not newest or instructions["primary"] in (None, instructions["name"]):
        return False
    statement = f"select pg_catalog.pg_read_file('pg_wal/{newest.name}', true)"
    own, theirs = newest.read_text(), ask_primary(instructions, statement)
    # Ignore empty history files. They are placeholders that keep a timeline number from being reused.
    return bool(own and theirs and own != theirs)
