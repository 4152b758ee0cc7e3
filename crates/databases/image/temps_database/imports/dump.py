"""Parses a dump file into a list of steps. Table data is not loaded into memory."""

import contextlib
import enum
import io
import mmap
import re
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from ..processes import VOLUME, Failure
from .client import run_tool
from .names import find_subjects, pattern
from .sql_script import BUFFER_BYTES, Script

WORK_DIR = VOLUME / "import"

# Statements to skip: the import manages transactions itself, and must not change the extensions that the cluster owns.
IGNORED = pattern(rb"\\(?:un)?restrict |(?:begin|start transaction|commit|end)\b|comment on extension |drop extension ")
# Statements about ownership, which are skipped because they name roles of the source server.
OWNERSHIP = pattern(
    rb"alter default privileges |set session authorization |(?:grant|revoke) \S+ on large object "
    rb"|alter (?!.*\brename ).*\sowner to NAME;?\Z"
)
COPY = pattern(rb"copy .*\sfrom stdin\b")
DUMPED_ROWS = pattern(rb"insert |select pg_catalog\.lo(?:_|write)")
# Matches a data entry in the output of `pg_restore --list`, and captures the entry's schema and table.
DATA_ENTRY = re.compile(rb"\d+; \d+ \d+ (?:TABLE DATA (.*) |BLOBS )")


class Kind(enum.Enum):
    """The kind of a step. Each value is a regular expression, and a statement belongs to the first kind that matches it."""

    COPY = COPY
    # Statements that change rows. Consecutive ones form a single step.
    ROWS = pattern(DUMPED_ROWS.pattern + rb"|update (?!pg_catalog\.pg_database)|delete ")
    SETTING = pattern(rb"set [\w.]+(?:\s*=| to )|reset all|select pg_catalog\.set_config\(")
    SEQUENCE = pattern(rb"select pg_catalog\.setval\(")
    INDEX = pattern(rb"create (?:unique )?index NAME on |alter table only NAME add constraint NAME (?:primary key|unique)\s*\(")
    FOREIGN_KEY = pattern(rb"alter table (?:only )?NAME add constraint NAME foreign key")
    OTHER = pattern(rb"")
    # The table data of a pg_dump archive. The pattern never matches, because this step is not parsed from a statement.
    ARCHIVE = pattern(rb"(?!)")


@dataclass(slots=True)
class Step:
    kind: Kind
    text: bytes
    line: int = 0
    # The byte range in the file that contains the step's statements and their data.
    start: int = 0
    end: int = 0
    # For an ARCHIVE step, the entries to restore, as lines of the archive's table of contents.
    entries: Sequence[bytes] = ()
    # Whether to ignore a failure of this step, because the object that it refers to may have been left out.
    is_optional: bool = False


def read_head(path: Path, size: int) -> bytes:
    with path.open("rb") as file:
        return file.read(size)


def is_archive(path: Path) -> bool:
    return path.is_dir() or read_head(path, 8).startswith((b"PGDMP", b"toc.dat\0"))


class Dump:
    """A dump on disk. A pg_dump archive can be parsed before its upload has finished, because the schema precedes the data."""

    def __init__(self, path: Path) -> None:
        self.path = self._script = path
        self.steps: list[Step] = []
        self.ownership_statements = 0
        self.changes_rows = False
        # Maps each data entry in the archive's table of contents to the table that it fills, as "SCHEMA TABLE".
        self.entries: dict[bytes, str] = {}
        # The tables into which the dump loads rows, each as "SCHEMA TABLE".
        self.filled_tables: set[str] = set()
        if is_archive(path):
            self._read_archive()
        else:
            _check_script(path)
            self._read_steps(0)

    @contextlib.contextmanager
    def open(self, start: int, line: int) -> Iterator[Script]:
        with io.FileIO(self._script) as file:
            file.seek(start)
            yield Script(io.BufferedReader(file, BUFFER_BYTES), start, line)

    def restore_command(self, entries: Sequence[bytes]) -> list[str | Path]:
        """Returns a command that prints these entries of the archive as SQL."""
        with tempfile.NamedTemporaryFile(dir=WORK_DIR, delete=False) as file:
            file.writelines(entry.partition(b";")[0] + b";\n" for entry in entries)
        return ["pg_restore", "--no-tablespaces", "--file=-", "--use-list", file.name, self.path]

    def locate(self, line: int, text: bytes) -> str:
        """Describes a statement for an error message."""
        start = summarize(text)
        return f"line {line}: `{start}`" if self._script == self.path else f"`{start}`"

    def _read_archive(self) -> None:
        entries = [line for line in run_tool("pg_restore", "--list", self.path).split(b"\n") if line[:1].isdigit()]
        end_of_rows = 0
        for number, entry in enumerate(entries):
            if match := DATA_ENTRY.match(entry):
                self.entries[entry], end_of_rows = (match[1] or b"").decode(errors="replace"), number + 1
        self.filled_tables.update(self.entries.values())
        self._script = WORK_DIR / "schema.sql"
        self._script.write_bytes(b"")
        if self.entries:
            self._extract([entry for entry in entries[:end_of_rows] if entry not in self.entries])
            self.steps.append(Step(Kind.ARCHIVE, b""))
        self._extract(entries[end_of_rows:])

    def _extract(self, entries: list[bytes]) -> None:
        with self._script.open("ab") as file:
            start = file.tell()
            file.write(run_tool(*self.restore_command(entries)))
        self._read_steps(start)

    def _read_steps(self, start: int) -> None:
        with self.open(start, 1) as script:
            for statement in script.statements():
                text, end = statement.text, statement.offset + len(statement.text)
                if OWNERSHIP.match(text):
                    self.ownership_statements += 1
                    continue
                if IGNORED.match(text):
                    continue
                kind = Kind.OTHER if b"\0" in text else next(kind for kind in Kind if kind.value.match(text))
                if kind in (Kind.COPY, Kind.ROWS):
                    self.filled_tables.update(" ".join(table.name) for table in find_subjects(text))
                if kind is Kind.COPY:
                    end = _skip_rows(script, statement.line)
                if kind is Kind.ROWS:
                    self.changes_rows |= not DUMPED_ROWS.match(text)
                    if self.steps and self.steps[-1].kind is Kind.ROWS:
                        self.steps[-1].end = end
                        continue
                    text = b""
                self.steps.append(Step(kind, text, statement.line, statement.offset, end))


def summarize(text: bytes) -> str:
    """Returns the start of a statement. Stops before any string literal, which may be a password or other data."""
    start = re.split(rb"[(';\0]", text[:200])[0]
    line = " ".join(start.decode(errors="replace").split())
    return line if len(line) <= 90 else f"{line[:87]}..."


def _skip_rows(script: Script, line: int) -> int:
    try:
        while script.read(BUFFER_BYTES):
            pass
    except EOFError:
        raise Failure(f"line {line}: the rows of this COPY do not end with a line that has only `\\.`") from None
    return script.offset


def _check_script(path: Path) -> None:
    head = read_head(path, 512)
    if b"\0" in head:
        raise Failure("the file is neither SQL nor an archive of pg_dump; of compressed files, only gzip is read")
    if title := re.search(rb"-- PostgreSQL database (?:cluster )?dump", head):
        with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as content:
            if content.rfind(title[0] + b" complete") < 0:
                raise Failure(f"the dump is cut off: it lacks the line `{title[0].decode()} complete`")
