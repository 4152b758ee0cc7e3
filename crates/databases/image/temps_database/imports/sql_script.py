"""Splits an SQL script into pieces that can be sent to PostgreSQL one at a time.

psql would do this, but its backslash commands would give the author of a dump a shell in this container.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from io import BufferedReader

# What opens a comment, a string or a quoted name, and what tells whether a semicolon ends a statement.
TOKEN = re.compile(
    rb"""--|/\*|["'();]|(?<![\w$\x80-\xff])(?:e'|\$(?:[a-z_\x80-\xff][\w\x80-\xff]*)?\$|(?:begin\s+atomic|case|end)(?![\w$]))""",
    re.IGNORECASE,
)
COMMENT_TOKEN = re.compile(rb"/\*|\*/")
END_OF_ESCAPE_STRING = re.compile(rb"(?:[^'\\]++|\\.|'')*+'", re.DOTALL)
BUFFER_BYTES = 1 << 18
BYTE_ORDER_MARK = b"\xef\xbb\xbf"


@dataclass(frozen=True)
class Statement:
    """A statement without the comments before it, or a line with a command of psql."""

    line: int
    offset: int
    text: bytes


class Script:
    def __init__(self, source: BufferedReader, offset: int = 0, line: int = 1) -> None:
        self._source = source
        # File offsets of the first unread byte and of the start of the current line.
        self.offset = self._line_offset = offset
        self._number = line - 1
        self._line = b""
        self._position = 0
        # The earlier lines of the current statement, and where it begins in the current line.
        self._pieces: list[bytes] = []
        self._start = 0
        self._is_copying = False
        self.is_cut_off = False

    def statements(self) -> Iterator[Statement]:
        while self._skip_blanks():
            number, self._pieces, self._start = self._number, [], self._position
            offset = self._line_offset + self._position
            if self._line.startswith(b"\\", self._position):
                self._position = len(self._line)
            else:
                self._skip_statement()
            self._is_copying = True
            yield Statement(number, offset, b"".join([*self._pieces, self._line[self._start : self._position]]).rstrip())

    def read(self, _size: int) -> bytes:
        """Returns rows that follow a COPY statement, and nothing once they have ended."""
        if not self._is_copying:
            return b""
        # Read whole lines in bulk, and stop before any line that could be `\.`, which ends the COPY data.
        ahead = self._source.peek()
        length = 0 if ahead.startswith(b"\\.") else ahead.find(b"\n\\.") + 1 or ahead.rfind(b"\n") + 1
        rows = self._source.read(length) if length else self._source.readline()
        if not rows:
            self.is_cut_off = True
            raise EOFError
        self.offset += len(rows)
        self._number += rows.count(b"\n")
        self._is_copying = bool(length) or rows.rstrip(b"\r\n") != b"\\."
        return rows if self._is_copying else b""

    def _next_line(self) -> bool:
        self._pieces.append(self._line[self._start :])
        self._line, self._position, self._start = self._source.readline(), 0, 0
        self._number += 1
        self.offset += len(self._line)
        if self._number == 1:
            self._line = self._line.removeprefix(BYTE_ORDER_MARK)
        self._line_offset = self.offset - len(self._line)
        return bool(self._line)

    def _skip_blanks(self) -> bool:
        """Returns whether another statement follows."""
        while True:
            ahead = self._line[self._position : self._position + 2]
            if ahead == b"--":
                self._skip_line_comment()
            elif not ahead:
                self._pieces.clear()
                if not self._next_line():
                    return False
            elif ahead == b"/*":
                self._position += 2
                self._skip_comment()
            elif ahead[:1].isspace() or ahead[:1] == b";":
                self._position += 1
            else:
                return True

    def _skip_statement(self) -> None:
        parentheses = blocks = 0
        while token := self._find(TOKEN):
            word = token.lower()
            if word == b";" and parentheses <= 0 and blocks == 0:
                return
            if word in (b"(", b")"):
                parentheses += 1 if word == b"(" else -1
            elif word.startswith(b"begin") or blocks and word in (b"case", b"end"):
                blocks += -1 if word == b"end" else 1
            elif word == b"--":
                self._skip_line_comment()
            elif word == b"/*":
                self._skip_comment()
            elif word == b"e'":
                self._skip_escape_string()
            elif word[:1] in b"'\"$":
                self._find(re.compile(re.escape(token)))

    def _skip_line_comment(self) -> None:
        self._position = self._line.find(b"\r", self._position) + 1 or len(self._line)

    def _skip_comment(self) -> None:
        depth = 1
        while depth:
            if not (token := self._find(COMMENT_TOKEN)):
                raise EOFError("the dump ends within a comment")
            depth += 1 if token == b"/*" else -1

    def _skip_escape_string(self) -> None:
        while not (match := END_OF_ESCAPE_STRING.match(self._line, self._position)):
            if not self._next_line():
                return
        self._position = match.end()

    def _find(self, pattern: re.Pattern[bytes]) -> bytes:
        """Moves past the next match and returns it, or nothing at the end of the script."""
        while not (match := pattern.search(self._line, self._position)):
            if not self._next_line():
                return b""
        self._position = match.end()
        return match[0]
