"""Makes Patroni notice a standby that has followed an abandoned timeline too far.

Patroni decides on a rewind before it starts PostgreSQL, from the position in pg_control. After a crash, the standby may then
replay WAL beyond the point at which the primary's timeline forked, and can never stream. A clean shutdown records the real
position, and Patroni decides again.
"""

import time

from .contract import PostgresCopy
from .postgres import query_row, request_restart, superuser
from .processes import log

STALL_SECONDS = 10
# Null on a primary.
POSITION_QUERY = "select case when pg_is_in_recovery() then pg_last_wal_replay_lsn()::text end"


class RewindTrigger:
    def __init__(self) -> None:
        # The primary's timeline and this copy's position: the current pair, and the one at the last shutdown.
        self._stall: tuple[int, str] | None = None
        self._handled_stall: tuple[int, str] | None = None
        self._stalled_at = 0.0

    def step(self, instructions: PostgresCopy) -> None:
        timeline = instructions.get("awaited_timeline")
        if not timeline:
            self._stall = None
            return
        with superuser() as session:
            (position,) = query_row(session, POSITION_QUERY)
            if (timeline, position) != self._stall:
                self._stall, self._stalled_at = (timeline, position), time.monotonic()
            if not position or self._stall == self._handled_stall or time.monotonic() - self._stalled_at < STALL_SECONDS:
                return
            # A shutdown records the replayed position only if it has no restartpoint left to make.
            session.execute("checkpoint")
            if query_row(session, POSITION_QUERY) != (position,):
                return
        self._handled_stall = self._stall
        log(f"cannot follow timeline {timeline} from {position}; stopping PostgreSQL so that Patroni checks for a rewind")
        request_restart()
