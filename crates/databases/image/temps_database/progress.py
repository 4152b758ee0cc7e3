"""Detects a standby that neither streams nor gets closer to it, so that the cluster can replace it.

A starting PostgreSQL accepts no query, so this reads the titles and the counters of its processes.
"""

import contextlib
import re
from pathlib import Path

from .contract import PostgresCopy

# A running standby that receives nothing needs WAL that is gone.
DISCONNECTED_SECONDS = 5 * 60
# Allows for the steps that show no progress, such as syncing a large clone.
STALL_SECONDS = 15 * 60
# A longer time between two checks means that the container was paused.
MAX_STEP_SECONDS = 10
# How often work may begin again and still count as progress. A rewind makes the replay begin again too.
MAX_RESTARTS = 3
REPLAY_TITLE = re.compile(r"postgres: temps: startup recovering [0-9A-F]{8}([0-9A-F]{16})")
# The last is the crash recovery that precedes a rewind.
TOOL_TITLE = re.compile(r"(?:[^\0]*/)?(pg_basebackup\0|pg_rewind\0|postgres\0--single)")


def read_positions() -> dict[str, int]:
    """Returns how far each running activity has come: the replay in segments, and each tool in MiB read and written."""
    positions: dict[str, int] = {}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            title = (process / "cmdline").read_text(errors="replace")
            if replay := REPLAY_TITLE.match(title):
                positions["replay"] = int(replay[1], 16)
            elif tool := TOOL_TITLE.match(title):
                counters = re.findall(r"[rw]char: (\d+)", (process / "io").read_text())
                positions[tool[1]] = max(positions.get(tool[1], 0), sum(map(int, counters)) >> 20)
    return positions


class StallDetector:
    def __init__(self) -> None:
        # The highest, because an attempt that keeps failing does the same work again.
        self._positions: dict[str, int] = {}
        self._restarts = 0
        self._primary: str | None = None
        self._checked_at = self._stalled_seconds = self._disconnected_seconds = 0.0

    def check(self, instructions: PostgresCopy, positions: dict[str, int], now: float) -> str | None:
        """Returns why the standby is stuck, if it is."""
        step, self._checked_at = min(now - self._checked_at, MAX_STEP_SECONDS), now
        is_awaited = instructions.get("should_stream") and not instructions["is_healthy"]
        if not is_awaited or instructions["primary"] != self._primary:
            self._positions, self._restarts, self._primary = {}, 0, instructions["primary"]
        elif not self._advance(positions):
            self._stalled_seconds += step
            self._disconnected_seconds += step if instructions["is_disconnected"] else 0
            return self._describe_stall()
        self._stalled_seconds = self._disconnected_seconds = 0.0
        return None

    def _advance(self, positions: dict[str, int]) -> bool:
        has_advanced = False
        for name, position in positions.items():
            highest = self._positions.get(name, 0)
            if position > highest:
                self._positions[name], has_advanced = position, True
            elif position < highest and self._restarts < MAX_RESTARTS:
                self._positions[name], self._restarts = position, self._restarts + 1
        return has_advanced

    def _describe_stall(self) -> str | None:
        if self._disconnected_seconds >= DISCONNECTED_SECONDS:
            return f"it has received no WAL for {DISCONNECTED_SECONDS // 60} minutes"
        if self._stalled_seconds >= STALL_SECONDS:
            return f"its clone or recovery has made no progress for {STALL_SECONDS // 60} minutes"
        return None
