"""Detects shortages of memory, connections and disk space on a copy. Also detects slow WAL archiving and stalled imports."""

import contextlib
import os
import re
import shutil
import signal
import time
from collections import Counter

from . import cgroup
from .activity import count_connections
from .archive import measure_backlog
from .contract import PostgresCopy, Shortage
from .memory_guard import Children, MemoryGuard
from .node import call, is_primary
from .postgres import DATA, superuser
from .processes import VOLUME, log

# A shortage is reported only after it has lasted this long, because each report is an entry in the cluster's log.
HOLD_SECONDS = 5
MAX_ARCHIVE_DELAY_SECONDS = 120
MAX_IMPORT_STALL_SECONDS = 120
# Finds stalled import subscriptions. A subscription is stalled unless one of its workers has stayed connected for the given number
# of seconds. Merely having a worker is not enough, because PostgreSQL keeps restarting a worker that fails.
STALLED_IMPORT = """
    select from pg_stat_subscription left join pg_stat_activity using (pid) where starts_with(subname, 'temps_import_')
    group by subid having bool_or(received_lsn is not null and backend_start < now() - make_interval(secs => %s)) is not true"""
TEMPORARY_DIR = DATA / "base/pgsql_tmp"
MIN_FREE_DISK_BYTES = 1 << 30


class Shortages:
    def __init__(self, guard: MemoryGuard) -> None:
        self._guard = guard
        self._reported_kills = 0
        self._import_worked_at = time.monotonic()
        self._began_at: dict[Shortage, float] = {}

    def current(self) -> dict[Shortage, bool]:
        return {name: True for name, since in self._began_at.copy().items() if time.monotonic() - since >= HOLD_SECONDS}

    def step(self, instructions: PostgresCopy) -> None:
        if not is_primary(instructions):
            self._began_at.clear()
            self._import_worked_at = time.monotonic()
            return
        self._track("memory", 1.25 * self._guard.reserve / max(self._guard.free, 1))
        self._track("archive", measure_backlog()[1] / MAX_ARCHIVE_DELAY_SECONDS)
        with superuser() as session:
            counts = count_connections(session)
            session.execute(STALLED_IMPORT, [MAX_IMPORT_STALL_SECONDS / 2])
            if not session.rowcount:
                self._import_worked_at = time.monotonic()
        self._track("import", (time.monotonic() - self._import_worked_at) / MAX_IMPORT_STALL_SECONDS)
        self._track("connections", counts["connections"] / (0.9 * counts["connection_limit"]))

    def _track(self, name: Shortage, level: float) -> None:
        """Records when a shortage begins and ends.

        `level` is the current value divided by its threshold, so the shortage begins at 1. Once reported, the shortage ends only
        below 0.85, so that the report does not flap.
        """
        if level >= (0.85 if name in self.current() else 1):
            self._began_at.setdefault(name, time.monotonic())
        else:
            self._began_at.pop(name, None)

    def report_oom_kills(self, _: PostgresCopy) -> None:
        if (kills := cgroup.oom_kills()) > self._reported_kills:
            call("PUT", "/reports/out-of-memory")
            log("the kernel has killed a process of this container for lack of memory")
            self._reported_kills = kills


def protect_disk() -> None:
    """Terminates the session with the most temporary file data when the disk is nearly full. A full disk would crash PostgreSQL.

    `temp_file_limit` is not enough, because it applies to each process separately and ignores the free space.
    """
    free = shutil.disk_usage(VOLUME).free
    if free >= MIN_FREE_DISK_BYTES:
        return
    sizes: Counter[int] = Counter()
    for path in TEMPORARY_DIR.rglob("*"):
        with contextlib.suppress(OSError):
            # Find the owning session's PID in the path. A parallel worker's files are in a directory named after its leader's PID.
            if owner := re.search(r"/pgsql_tmp(\d+)", str(path)):
                sizes[int(owner[1])] += path.stat().st_size
    sessions = sizes.keys() & Children().measure_sessions().keys() if sizes else set()
    # Terminate a session only if all temporary files together are larger than half of the remaining free space. This lets small
    # sorts keep working on a disk that is nearly full for other reasons.
    if sessions and sizes.total() > free // 2:
        pid = max(sessions, key=sizes.__getitem__)
        log(f"the disk is filling up; terminating session {pid}, which has {sizes[pid] >> 20} MiB of temporary files")
        os.kill(pid, signal.SIGTERM)
