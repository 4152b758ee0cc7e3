"""Detects whether a standby that does not stream is on its way, so that the cluster does not replace it.

A starting PostgreSQL accepts no query, so this reads the titles of its processes.
"""

import contextlib
import re
import time
from pathlib import Path

# For how long a step of progress counts, and how long a standby may take before it needs to show any.
PATIENCE_SECONDS = 120
GRACE_SECONDS = 20
REPLAY_TITLE = re.compile(r"postgres: temps: startup recovering [0-9A-F]{8}([0-9A-F]{16})")
# The second is the crash recovery that precedes a rewind.
TOOL_TITLE = re.compile(r"pg_rewind\0|postgres\0--single")


class RecoveryProgress:
    def __init__(self) -> None:
        self._healthy_at = time.monotonic()
        self._deadline = 0.0
        # The highest, because a server that keeps crashing replays the same segments again.
        self._segment = ""
        self._tool_counters: dict[Path, str] = {}

    def is_advancing(self, is_healthy: bool) -> bool:
        now = time.monotonic()
        if is_healthy:
            self._healthy_at, self._segment = now, ""
        elif self._has_advanced():
            self._deadline = now + PATIENCE_SECONDS
        return self._healthy_at + GRACE_SECONDS < now < self._deadline

    def _has_advanced(self) -> bool:
        old_segment, old_counters, self._tool_counters = self._segment, self._tool_counters, {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                title = (process / "cmdline").read_text(errors="replace")
                if replay := REPLAY_TITLE.match(title):
                    self._segment = max(self._segment, replay[1])
                elif TOOL_TITLE.match(title):
                    self._tool_counters[process], self._segment = (process / "io").read_text(), ""
        has_worked = any(old_counters.get(process, counters) != counters for process, counters in self._tool_counters.items())
        return has_worked or self._segment > old_segment
