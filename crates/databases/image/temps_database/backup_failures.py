"""Decides when a failing backup is reported."""

from .processes import log, one_line

# A scheduled backup is reported as failing only after this many consecutive failures, because a few failures are normal while the
# database starts or fails over.
MIN_REPORTED_FAILURES = 3


class BackupFailures:
    """Counts the failed backups since the last successful one."""

    def __init__(self) -> None:
        self.count = 0
        self.reported: str | None = None

    def record(self, error: Exception, *, is_requested: bool) -> None:
        log(f"the backup failed: {error}")
        self.count += 1
        if is_requested or self.reported or self.count >= MIN_REPORTED_FAILURES:
            self.reported = one_line(error)

    def clear(self) -> None:
        self.count, self.reported = 0, None
