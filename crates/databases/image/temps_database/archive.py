"""Tracks the latest time to which the database can be restored. Runs on the primary.

Point-in-time recovery needs a commit after the target time, or it cannot stop there. The primary therefore regularly commits an
empty transaction, called a marker, and switches to a new WAL segment. It writes no marker while the database is idle.
"""

import contextlib
import time
from dataclasses import dataclass
from pathlib import Path

from psycopg2.extensions import cursor

from . import pgbackrest
from .contract import PostgresCopy, WalArchiveStatus
from .node import Node, is_primary
from .postgres import DATA, query_row, superuser
from .processes import EXPECTED_ERRORS, VOLUME, now_ms

# Interval between marker commits. The newest archived marker should be under a minute old, and 40 s leaves 20 s for archiving.
INTERVAL_MS = 40_000
# Archiving counts as failing when one file has waited for this long.
MAX_WAIT_SECONDS = 90
# WAL segment size of new databases. It is small to keep commits fast: each marker ends a segment early, and later commits must wait
# until the standby has received the unused rest of that segment.
NEW_SEGMENT_MIB = 4
# Options for initdb. The WAL sizes are explicit, because initdb would scale their defaults down with the segment size.
WAL_OPTIONS = (f"--wal-segsize={NEW_SEGMENT_MIB}", "--set=min_wal_size=80MB", "--set=max_wal_size=1GB")
STATUS_DIR = DATA / "pg_wal/archive_status"
# bin/pgbackrest-archive touches this file when it discards a WAL segment, which leaves a gap in the archive.
DROPPED_FILE = VOLUME / "dropped-wal"


@dataclass(frozen=True)
class Marker:
    time: int
    segment: str
    # What pg_current_snapshot() returns until another transaction ends. None if others were running.
    idle_snapshot: str | None


def commit_marker(session: cursor) -> Marker:
    oldest, own, moment = query_row(
        session,
        "select pg_snapshot_xmin(pg_current_snapshot())::text::bigint, pg_current_xact_id()::text::bigint,"
        " ceil(extract(epoch from clock_timestamp()) * 1000)::bigint, pg_sleep(0.002)",
    )[:3]
    (segment,) = query_row(session, "select pg_walfile_name(pg_switch_wal() - 1)")
    return Marker(moment, segment, f"{own + 1}:{own + 1}:" if oldest == own else None)


def measure_backlog() -> tuple[int, float]:
    """Returns the size of the unarchived WAL in bytes, and how long its oldest segment has been queued in seconds."""
    size, queued_at = 0, []
    for path in STATUS_DIR.glob("?" * 24 + ".ready"):
        with contextlib.suppress(FileNotFoundError):
            queued_at.append(path.stat().st_ctime)
            size += (STATUS_DIR.parent / path.stem).stat().st_size
    return size, max(time.time() - min(queued_at), 0) if queued_at else 0


def requeue_inherited_wal(status_dir: Path, last_archived: str) -> None:
    """A standby marks the WAL that it receives as archived, but its primary may have died before archiving it."""
    segments = sorted(path.name for path in status_dir.parent.glob("?" * 24))
    # The segment in which a timeline ends is incomplete, and the next timeline has its content.
    complete = {name[8:]: name for name in segments}.values()
    for path in status_dir.glob("*.done"):
        # Do not archive empty timeline history files. They are placeholders that keep a timeline number from being reused.
        is_history = path.stem.endswith(".history") and _has_content(status_dir.parent / path.stem)
        if is_history or path.stem > last_archived and path.stem in complete:
            path.rename(path.with_suffix(".ready"))


def _has_content(path: Path) -> bool:
    return path.exists() and path.stat().st_size > 0


class ArchiveTracker:
    def __init__(self, node: Node[PostgresCopy]) -> None:
        self._node = node
        self._status: WalArchiveStatus | None = None
        self._marker: Marker | None = None
        # The oldest file that waits to be archived, and since when it is the oldest.
        self._waiting = ("", 0.0)
        self._saved_until = 0

    def step(self, instructions: PostgresCopy) -> None:
        if not is_primary(instructions):
            self._status = None
            return
        with superuser() as session:
            now = now_ms()
            segment, snapshot = query_row(session, "select pg_walfile_name(pg_current_wal_lsn()), pg_current_snapshot()::text")
            status = self._follow_timeline(session, instructions["archive"], int(segment[:8], 16))
            oldest_waiting = min((path.stem for path in STATUS_DIR.glob("*.ready")), default="")
            has_gap = self._check_health(status, oldest_waiting, instructions["newest_backup"] or 0)
            marker = self._marker
            if marker is None:
                self._marker = commit_marker(session)
            elif not has_gap and (not oldest_waiting or oldest_waiting > marker.segment):
                if status["marker"] != marker.time:
                    status.update({"marker": marker.time, "until": marker.time, "segment": marker.segment})
                is_due = abs(now - status["until"]) >= INTERVAL_MS
                if marker.time < instructions["marker_after"] <= now or is_due and snapshot != marker.idle_snapshot:
                    self._marker = commit_marker(session)
                elif is_due:
                    status["until"] = now
        try:
            self._node.report("archive", status)
        except EXPECTED_ERRORS:
            self._save_marker(status)
            raise

    def _save_marker(self, status: WalArchiveStatus) -> None:
        """Writes the time of the latest marker commit directly to the backup repository, so that a recovery can use it.

        The backup container normally does this, but only for markers that the cluster has recorded. This method is the fallback for
        when the marker cannot be reported to the cluster.
        """
        if status["until"] != self._saved_until:
            pgbackrest.advance_marker(status["marker"], status["until"])
            self._saved_until = status["until"]

    def _follow_timeline(self, session: cursor, reported: WalArchiveStatus, timeline: int) -> WalArchiveStatus:
        if self._status and self._status["timeline"] == timeline:
            return self._status
        if reported["timeline"] not in (0, timeline):
            requeue_inherited_wal(STATUS_DIR, reported["segment"])
        # The report of a new timeline starts a backup, which fails before the first checkpoint on that timeline.
        session.execute("checkpoint")
        self._status, self._marker, self._waiting = reported | {"timeline": timeline}, None, ("", 0.0)
        return self._status

    def _check_health(self, status: WalArchiveStatus, oldest_waiting: str, newest_backup: int) -> bool:
        """Returns whether WAL was dropped since the last backup."""
        if oldest_waiting != self._waiting[0]:
            self._waiting = (oldest_waiting, time.monotonic())
        if DROPPED_FILE.exists():
            status["dropped_at"] = max(status["dropped_at"], DROPPED_FILE.stat().st_mtime_ns // 1_000_000)
        has_gap = bool(status["dropped_at"] > newest_backup)
        status["is_failing"] = has_gap or bool(oldest_waiting) and time.monotonic() - self._waiting[1] > MAX_WAIT_SECONDS
        return has_gap
