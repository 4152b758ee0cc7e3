"""Keeps PostgreSQL's sessions within the container's memory limit, because an OOM kill of one session stops all of PostgreSQL.

Each session may allocate up to the free memory minus a reserve. Beyond that, it gets an `out of memory` error. If several sessions
together use too much, the largest are terminated.

Cancelling their statements instead would be unsafe. If a commit is cancelled while it waits for the standby, PostgreSQL reports
success, and a failover could then lose that commit.
"""

import contextlib
import os
import re
import resource
import signal
import time
from pathlib import Path

from . import cgroup
from .postgres import PID_FILE
from .processes import log, repeat

# The memory that a session may always allocate, so that ordinary statements work even while memory is short.
MIN_ALLOWANCE = 16 << 20
# The assumed maximum rate at which sessions fill memory. The guard checks again before the free memory could run out at this rate.
BYTES_PER_SECOND = (os.cpu_count() or 1) * (4 << 30)
MIN_PAUSE_SECONDS, MAX_PAUSE_SECONDS = 0.005, 0.1
SCAN_SECONDS = 5
# Matches the process titles of the sessions whose memory is limited: client sessions and their workers. It does not match
# replication, superuser sessions or background processes.
SESSION_TITLE = re.compile(rb"postgres: (?:temps: )?+(?!postgres |walsender replicator ).*(?:\(\d+\)|\[local\]| worker)")
STATUS_FIELD = re.compile(rb"\n(PPid|VmPTE):\s+(\d+)")


def reserve_of(limit: int) -> int:
    return min(max(limit // 8, 64 << 20), 2 << 30)


def find_postmaster() -> int | None:
    with contextlib.suppress(OSError, ValueError):
        pid = int(PID_FILE.read_text().partition("\n")[0])
        if Path(f"/proc/{pid}/comm").read_text() == "postgres\n":
            return pid
    return None


def _read(pid: int, name: str) -> bytes:
    """Reads a file in /proc.

    Avoids Python's slower file objects, because the guard must react before the sessions fill the memory.
    """
    file = os.open(f"/proc/{pid}/{name}", os.O_RDONLY)
    try:
        return os.read(file, 4096)
    finally:
        os.close(file)


class Children:
    """Tracks PostgreSQL's child processes.

    When a process is first seen, it is classified as a session or a background process, and its page tables are measured.
    """

    def __init__(self) -> None:
        self.postmaster = find_postmaster()
        self.page_tables: dict[int, int] = {}
        self._is_session: dict[int, bool] = {}

    def measure_sessions(self) -> dict[int, int]:
        """Returns the private memory of each session, the largest first."""
        pids, sizes = {int(name) for name in os.listdir("/proc") if name.isdigit()}, {}
        for pid in self._is_session.keys() - pids:
            del self._is_session[pid]
            self.page_tables.pop(pid, None)
        for pid in pids:
            with contextlib.suppress(OSError, KeyError):
                if pid not in self._is_session:
                    self._classify(pid)
                if self._is_session.get(pid):
                    resident, shared = _read(pid, "statm").split()[1:3]
                    sizes[pid] = (int(resident) - int(shared)) * resource.getpagesize()
        return dict(sorted(sizes.items(), key=lambda item: -item[1]))

    def background_processes(self) -> list[int]:
        return [pid for pid in self.page_tables if not self._is_session[pid]]

    def _classify(self, pid: int) -> None:
        status = dict(STATUS_FIELD.findall(_read(pid, "status")))
        if int(status[b"PPid"]) != self.postmaster:
            self._is_session[pid] = False
        # A newly forked child has not set its title yet. It stays unclassified until a later call finds the title.
        elif (title := _read(pid, "cmdline")).startswith(b"postgres: "):
            self.page_tables[pid] = int(status[b"VmPTE"]) << 10
            self._is_session[pid] = bool(SESSION_TITLE.match(title))


def _set_limit(pid: int, size: int | None) -> None:
    limit = resource.RLIM_INFINITY if size is None else max(size, MIN_ALLOWANCE)
    with contextlib.suppress(ProcessLookupError):
        resource.prlimit(pid, resource.RLIMIT_DATA, (limit, resource.RLIM_INFINITY))


class MemoryGuard:
    def __init__(self) -> None:
        # These three sizes are in bytes. They stay 0 if the cgroup cannot be read.
        self.limit = self.used = self.reserve = 0
        with contextlib.suppress(OSError):
            self.limit = cgroup.limit()
            self.reserve = reserve_of(self.limit)
        self._page_tables = self._used_at_scan = 0
        self._children, self._next_scan = Children(), 0.0
        self._last_sizes: dict[int, int] = {}
        self._terminated: set[int] = set()

    @property
    def free(self) -> int:
        return self.limit - self.used

    def start(self) -> None:
        repeat("cannot limit the memory of sessions", self.step, self.pause)

    def step(self) -> None:
        self.used = cgroup.usage() + self._page_tables
        # Recompute the limits only if the total usage has changed noticeably.
        has_changed = abs(self.used - self._used_at_scan) > self.reserve // 8
        # While the usage is changing, postpone the slow rescan of all processes by up to SCAN_SECONDS, so that the guard reacts
        # quickly.
        is_due = time.monotonic() >= self._next_scan + (SCAN_SECONDS if has_changed else 0)
        if is_due or has_changed and find_postmaster() != self._children.postmaster:
            self._children, self._next_scan = Children(), time.monotonic() + SCAN_SECONDS
        if is_due or has_changed:
            self._used_at_scan = self.used
            self._share_memory()

    def pause(self) -> None:
        seconds = min(max(self.free / BYTES_PER_SECOND, MIN_PAUSE_SECONDS), MAX_PAUSE_SECONDS)
        time.sleep(seconds if self.limit else SCAN_SECONDS)

    def _share_memory(self) -> None:
        children = self._children
        sizes = children.measure_sessions()
        growth = {pid: max(size - self._last_sizes.get(pid, size), 0) for pid, size in sizes.items()}
        self._last_sizes, self._page_tables = sizes, sum(children.page_tables.values())
        self._terminated &= sizes.keys()
        self.used = cgroup.usage() + self._page_tables
        # Predict the free memory at the next check, assuming that each session grows as much as it did since the last check.
        # Exclude the fastest-growing session, because its own memory limit will stop it.
        expected_free = self.free - sum(sorted(growth.values())[:-1])
        spare = expected_free - self.reserve
        for rank, (pid, size) in enumerate(sizes.items()):
            # Give all but the largest session some extra allowance, so that the largest fails first.
            _set_limit(pid, size + spare + (self.reserve // 4 if rank else 0))
        if expected_free < self.reserve // 2:
            self._terminate(sizes, growth, -spare)
        if children.postmaster:
            # New sessions inherit the postmaster's limit.
            _set_limit(children.postmaster, spare)
        for pid in children.background_processes():
            _set_limit(pid, None)

    def _terminate(self, sizes: dict[int, int], growth: dict[int, int], needed: int) -> None:
        # Terminate small sessions only if all sessions together use over a quarter of the memory limit. If they use less, the
        # shortage is caused by something other than the sessions.
        is_crowded, victims = sum(sizes.values()) > self.limit // 4, []
        for pid, size in sizes.items():
            is_large = size > MIN_ALLOWANCE
            # Even once enough memory will be freed, terminate any large session that is still growing. RLIMIT_DATA does not stop it
            # from filling pages that it has already allocated, so it could exhaust the memory before the other sessions exit.
            if needed > 0 and (is_large or is_crowded) or is_large and growth[pid]:
                needed -= size
                if pid not in self._terminated:
                    self._terminated.add(pid)
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGTERM)
                        victims.append(f"{pid} ({size >> 20} MiB)")
        if victims:
            log(f"memory is running out; terminated these sessions: {', '.join(victims)}")
