"""Prevents and detects the reuse of a timeline number by a promotion. Works together with bin/reserve-timelines."""

from .contract import PostgresCopy
from .postgres import DATA, ask_primary
from .processes import RUN_DIR, write_atomically

NEWEST_FILE = RUN_DIR / "newest-timeline"


def save_newest(instructions: PostgresCopy) -> None:
    write_atomically(NEWEST_FILE, str(instructions.get("newest_timeline", instructions["archive"]["timeline"])))


def has_reused_timeline(instructions: PostgresCopy) -> bool:
    """Whether this copy and the primary have different histories for the same timeline number, which Temps 0.16 could cause.

    Such a copy must be cloned again. It can never follow the primary, and neither Patroni nor pg_rewind notices the difference.
    """
    newest = max(DATA.glob("pg_wal/*.history"), default=None)
    if not newest or instructions["primary"] in (None, instructions["name"]):
        return False
    statement = f"select pg_catalog.pg_read_file('pg_wal/{newest.name}', true)"
    own, theirs = newest.read_text(), ask_primary(instructions, statement)
    # Ignore empty history files. They are placeholders that keep a timeline number from being reused.
    return bool(own and theirs and own != theirs)
