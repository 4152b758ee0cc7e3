"""Serves a database's repository, and runs its backups and restore tests when they are due."""

import math
import shutil
import time
from pathlib import Path

from . import pgbackrest
from .backup_failures import BackupFailures
from .contract import BackupInstructions, RepositoryStatus, WalArchiveStatus
from .node import Node, disk_space
from .pgbackrest import Backup, Restorable
from .processes import EXPECTED_ERRORS, Failure, background, log, now_ms, one_line, run, supervise
from .restore import MARKER_SECONDS, NoSpace, restored_server

DAY = 24 * 60 * 60 * 1000
WEEK = 7 * DAY
MIN_RETRY_SECONDS, MAX_RETRY_SECONDS = 5, 300
TEST_DIR = Path("/var/tmp/restore-test")


class NoMarker(Failure):
    pass


def main() -> None:
    node = Node[BackupInstructions]()
    node.follow()
    location = node.instructions["repository"]
    pgbackrest.configure_repository(location)
    server, repository = pgbackrest.start_server(), Repository(node)

    def restart_when_moved() -> None:
        node.wait_until(lambda instructions: instructions["repository"] != location)
        log("the repository's location or key has changed; restarting")
        server.terminate()

    background(restart_when_moved)
    node.repeat("cannot report the backups", repository.step, 5)
    node.repeat("cannot save the last restorable moment", repository.save_marker, 30)
    supervise(server)


def due_backup(backups: list[Backup], archive: WalArchiveStatus, failed_test_at: int | None, now: int) -> str | None:
    """Returns the kind of backup to make now, if any."""
    last_full = max((backup.ended for backup in backups if backup.is_full), default=0)
    if now - last_full >= WEEK or last_full < (failed_test_at or 0):
        return "full"
    # The archive may have a gap where the primary changed, or where WAL was dropped.
    newest = backups[-1]
    may_have_gap = newest.timeline < archive["timeline"] or newest.ended < archive["dropped_at"]
    return "diff" if may_have_gap or now - newest.ended >= DAY else None


def is_test_due(status: RepositoryStatus, now: int) -> bool:
    return bool(now - (status["tested_at"] or 0) >= (DAY if status["test_failure"] else WEEK))


class Repository:
    def __init__(self, node: Node[BackupInstructions]) -> None:
        self._node = node
        self._status = node.instructions["status"].copy()
        # The time of the last restore test, if it failed and a damaged backup may be the cause. Setting it triggers a new full
        # backup. If the test failed before this container started, the cause is unknown, so damage is assumed.
        self._failed_test_at = self._status["tested_at"] if self._status["test_failure"] else None
        self._backups: list[Backup] = []
        self._failures = BackupFailures()
        self._retry_at = 0.0
        self._saved_marker: Restorable | None = None

    def step(self, instructions: BackupInstructions) -> None:
        is_requested = instructions["request"] > self._status["handled_request"]
        is_ready = instructions["has_primary"] and instructions["archive"]["timeline"]
        if is_ready and (is_requested or time.monotonic() >= self._retry_at):
            self._back_up_if_due(instructions, "diff" if is_requested else None)
            if not self._failures.count and (is_requested or is_test_due(self._status, now_ms())):
                self._report()
                self._test()
            self._status["handled_request"] = instructions["request"]
        self._report()

    def _report(self) -> None:
        disk = None if self._node.instructions["repository"]["bucket"] else disk_space()
        self._node.report("part", {"failure": self._failures.reported, "disk": disk})
        self._node.report("backups", self._status)

    def _back_up_if_due(self, instructions: BackupInstructions, requested_kind: str | None) -> None:
        try:
            self._backups = self._backups or pgbackrest.list_backups()
            kind = due_backup(self._backups, instructions["archive"], self._failed_test_at, now_ms()) or requested_kind
            if not self._backups or self._failures.count:
                pgbackrest.create_stanza(has_backups=bool(self._backups))
            if kind or self._failures.count:
                pgbackrest.back_up(kind or "diff", instructions["keep_days"])
                self._backups = pgbackrest.list_backups()
                log(f"saved backup {self._backups[-1].label}")
        except EXPECTED_ERRORS as error:
            self._retry_at = time.monotonic() + min(MIN_RETRY_SECONDS << self._failures.count, MAX_RETRY_SECONDS)
            self._failures.record(error, is_requested=bool(requested_kind))
            self._free_space(instructions["keep_days"])
            return
        self._failures.clear()
        self._update_status()

    def _free_space(self, keep_days: int) -> None:
        """Deletes expired backups.

        The retention period is measured back from the newest backup instead of from now, so that the existing backups do not expire
        while new ones keep failing.
        """
        if sum(backup.is_full for backup in self._backups) < 2:
            return
        try:
            pgbackrest.expire(keep_days + max(math.ceil((now_ms() - self._backups[-1].ended) / DAY), 0))
            self._backups = pgbackrest.list_backups()
            if self._backups:
                self._update_status()
        except EXPECTED_ERRORS as error:
            log(f"cannot delete old backups: {error}")

    def _update_status(self) -> None:
        stored_bytes = sum(backup.stored_bytes for backup in self._backups)
        self._status.update({"oldest": self._backups[0].ended, "newest": self._backups[-1].ended, "bytes": stored_bytes})

    def _test(self) -> None:
        """Restores the last restorable moment as a user's restore would, and checks every table and B-tree index."""
        node, failure, self._failed_test_at = self._node, None, None
        try:
            if not node.wait_until(lambda current: current["archive"]["marker"] >= self._backups[-1].ended, MARKER_SECONDS):
                raise NoMarker("the primary has archived no WAL since the last backup")
            with restored_server(TEST_DIR, node.instructions["archive"]["marker"]):
                # The application can set the defaults of its databases.
                options = "PGOPTIONS=-c role=none -c default_transaction_read_only=off -c statement_timeout=0"
                run("env", options, "pg_amcheck", "--all", "--install-missing")
            log("the restore test passed")
        except EXPECTED_ERRORS as error:
            log(f"the restore test failed: {error}")
            failure = one_line(error)
            # Treat the backup as possibly damaged, unless the test could not start for lack of disk space or archived WAL.
            if not isinstance(error, NoSpace | NoMarker):
                self._failed_test_at = now_ms()
        shutil.rmtree(TEST_DIR, ignore_errors=True)
        self._status.update({"tested_at": now_ms(), "test_failure": failure})

    def save_marker(self, instructions: BackupInstructions) -> None:
        archive = instructions["archive"]
        marker = Restorable(marker=archive["marker"], until=archive["until"], abandoned=instructions["abandoned"])
        if instructions["has_primary"] and self._backups and marker != self._saved_marker:
            pgbackrest.write_marker(marker)
            self._saved_marker = marker
