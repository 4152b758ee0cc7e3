"""Runs the schedule of backups and restore tests through 15 days, and checks what was due on each."""

from temps_database.backups import DAY, due_backup, is_test_due
from temps_database.pgbackrest import Backup

START = 20_000 * DAY
backups, archive, status = [], {"timeline": 1, "dropped_at": 0}, {"tested_at": None, "test_failure": None}
days = {"full": [], "diff": [], "test": []}
for now in range(START, START + 15 * DAY, DAY // 24):
    day = (now - START) // DAY
    if kind := due_backup(backups, archive, None, now):
        backups.append(Backup("", kind == "full", now, 1, 0, 0))
        days[kind].append(day)
    if is_test_due(status, now):
        status["tested_at"] = now
        days["test"].append(day)

assert days == {"full": [0, 7, 14], "diff": [*range(1, 7), *range(8, 14)], "test": [0, 7, 14]}, days
assert due_backup(backups, archive, now, now) == "full", "a restore test has failed"
assert due_backup(backups, archive, START, now) is None, "a full backup has followed the failed test"
