"""Saves a snapshot of the primary every hour, and tests every week that a snapshot can be read back."""

import os
import signal
import time
from pathlib import Path

from ..backup_failures import BackupFailures
from ..contract import StoredBackups, ValkeyBackups
from ..node import Node, disk_space
from ..processes import EXPECTED_ERRORS, log, now_ms, one_line
from . import repository
from .repository import Repository
from .server import HOST, PEER_PORT, check_dump, save_dump

HOUR = 60 * 60 * 1000
# Interval between restore tests. It is long, because each test downloads a whole snapshot.
TEST_INTERVAL = 7 * 24 * HOUR
MAX_RETRY_SECONDS = 300
DUMP = Path("/var/tmp/dump.rdb")


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    node = Node[ValkeyBackups]()
    node.follow()
    backups = Backups(node)
    repository.serve(node)
    node.repeat("cannot report the backups", backups.step, 5)
    node.wait_until(lambda instructions: instructions["repository"] != backups.location)
    log("the repository's location or key has changed; restarting")
    os._exit(0)


class Backups:
    def __init__(self, node: Node[ValkeyBackups]) -> None:
        self.location = node.instructions["repository"]
        self._node = node
        self._status = node.instructions["status"].copy()
        self._failures = BackupFailures()
        # Schedule a backup immediately, because the repository may be empty. The recorded status cannot rule that out, since it may
        # describe a previous repository.
        self._due_at = 0.0

    def step(self, instructions: ValkeyBackups) -> None:
        status = self._status
        is_requested = instructions["request"] > status["handled_request"]
        if instructions["has_primary"] and (is_requested or time.monotonic() >= self._due_at):
            self._back_up(instructions, is_requested=is_requested)
            is_test_due = is_requested or status["test_failure"] or now_ms() - (status["tested_at"] or 0) >= TEST_INTERVAL
            if is_test_due and not self._failures.count:
                status.update({"test_failure": self._test(), "tested_at": now_ms()})
            DUMP.unlink(missing_ok=True)
            status["handled_request"] = instructions["request"]
        self._node.report("part", {"failure": self._failures.reported, "disk": None if self.location["bucket"] else disk_space()})
        self._node.report("backups", status)

    def _back_up(self, instructions: ValkeyBackups, *, is_requested: bool) -> None:
        try:
            taken_at = now_ms()
            save_dump(instructions["passwords"]["replicator"], DUMP, "-h", HOST, "-p", str(PEER_PORT))
            self._record(Repository(self.location).save(DUMP, taken_at, instructions["keep_days"]))
            log("saved a backup")
            self._failures.clear()
            delay = HOUR // 1000
        except EXPECTED_ERRORS as error:
            self._failures.record(error, is_requested=is_requested)
            delay = min(1 << self._failures.count, MAX_RETRY_SECONDS)
            self._free_space(instructions["keep_days"])
        self._due_at = time.monotonic() + delay

    def _free_space(self, keep_days: int) -> None:
        if self._status["newest"] is None:
            return
        try:
            # Delete the local dump first to make space for the cleanup, because the dump and the repository may share a disk.
            DUMP.unlink(missing_ok=True)
            self._record(Repository(self.location).free_space(keep_days))
        except EXPECTED_ERRORS as error:
            log(f"cannot delete old backups: {error}")

    def _record(self, stored: StoredBackups) -> None:
        self._status.update({"oldest": stored["oldest"], "newest": stored["newest"], "bytes": stored["bytes"]})

    def _test(self) -> str | None:
        try:
            with DUMP.open("wb") as file:
                Repository(self.location).read(None, file)
            check_dump(DUMP)
        except EXPECTED_ERRORS as error:
            log(f"the restore test failed: {error}")
            return one_line(error)
        return None
