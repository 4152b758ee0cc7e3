"""Checks after how many minutes each kind of standby counts as stuck."""

from temps_database.progress import StallDetector

AWAITED = {"primary": "copy-1", "should_stream": True, "is_healthy": False, "is_disconnected": False}


def stuck_after(instructions=lambda _: {}, positions=lambda _: {}, seconds=range(0, 3 * 3600, 2)):
    detector = StallDetector()
    for now in seconds:
        if detector.check(AWAITED | instructions(now // 60), positions(now // 60), now):
            return round(now / 60)
    return None


assert stuck_after(lambda _: {"is_healthy": True}) is None, "streams"
assert stuck_after() == 15, "never starts"
assert stuck_after(lambda _: {"is_disconnected": True}) == 5, "its WAL is gone"
assert stuck_after(lambda minute: {"is_disconnected": minute % 2}) == 10, "keeps crashing"
assert stuck_after(lambda minute: {"should_stream": minute >= 60}) == 75, "its disk was full"
assert stuck_after(lambda minute: {"primary": "copy-1" if minute < 10 else "copy-2"}) == 25, "failover"
assert stuck_after(seconds=[0, 2, 7200, 7202]) is None, "was paused"
assert stuck_after(positions=lambda minute: {"replay": minute // 10}) is None, "replays slowly"
assert stuck_after(positions=lambda minute: {"rewind": min(minute, 60)}) == 75, "hangs after a long rewind"
assert stuck_after(positions=lambda minute: {"clone": minute % 4}) == 30, "its clones keep failing"
assert stuck_after(positions=lambda minute: {"clone": minute % 100}) is None, "a long clone is interrupted once"
STAGES = [{"replay": 1000}, {"rewind": 1}, *({"replay": segment} for segment in range(180))]
assert stuck_after(positions=lambda minute: STAGES[minute]) is None, "replays earlier WAL after a rewind"
