"""Makes Valkey a primary or a standby according to the cluster's state, and reports promotions by Sentinel to the cluster."""

import json
import threading
import time

from ..contract import CopyStatus, OtherCopy, PartReport, ReplicationReport, ValkeyCopy
from ..node import Json, call
from ..processes import log
from . import data
from .server import HOST, SOCKET, Server

# How long a restarted primary waits for Sentinel to promote a standby, before it resumes as the primary. It waits because a standby
# may have newer data.
TAKEOVER_SECONDS = 15
# A standby that sends no acknowledgement for this long is no longer promotable. A failover takes less time than this.
STALE_SECONDS = 10
REPORT_SECONDS = 2
# Grace period for the standbys to respond after the primary itself has stalled. Until it ends, the stall does not count as silence
# on their part. The primary is considered to have stalled if two checks are more than this far apart. Standbys normally send an
# acknowledgement every second.
ACKNOWLEDGE_SECONDS = 1.5
STUCK_SECONDS = 15 * 60


def promotable_others(instructions: ValkeyCopy) -> list[OtherCopy]:
    return [other for other in instructions["others"] if other["id"] in instructions["promotable"]]


class Standbys:
    """Tracks, on the primary, when each standby last acknowledged the replication stream.

    A new tracker is created for each epoch. An epoch begins whenever a primary is appointed.
    """

    def __init__(self, instructions: ValkeyCopy) -> None:
        # The standbys that the cluster may have recorded as promotable. Treat them as if they had just sent an acknowledgement, so
        # that they have time to connect.
        self.named = {other["id"] for other in promotable_others(instructions)}
        self._acknowledged = dict.fromkeys(self.named, (time.monotonic(), 0))
        self._checked_at = self._stalled_at = self._resumed_at = time.monotonic()
        self._lock = threading.Lock()

    def heard_within(self, seconds: float, instructions: ValkeyCopy, info: Json) -> dict[int, int]:
        """Returns the acknowledged offset of each standby that was heard from within `seconds`."""
        ids, now = {other["ports"][0]: other["id"] for other in instructions["others"]}, time.monotonic()
        with self._lock:
            if now - self._checked_at > ACKNOWLEDGE_SECONDS:
                self._stalled_at, self._resumed_at = self._checked_at, now
            self._checked_at = now
            for link in info.values():
                if isinstance(link, dict) and link.get("state") == "online" and link["port"] in ids:
                    self._acknowledged[ids[link["port"]]] = (now - link["lag"], link["offset"])
            end = self._stalled_at if now - self._resumed_at < ACKNOWLEDGE_SECONDS else now
            return {copy: offset for copy, (at, offset) in self._acknowledged.items() if end - at < seconds}


class Replication:
    def __init__(self, server: Server, instructions: ValkeyCopy) -> None:
        self.standbys = Standbys(instructions)
        self.has_loaded = False
        self._server = server
        self._has_data = instructions["is_cache"] or data.is_complete()
        # Whether the data in memory was synchronized from a primary. Data that was only loaded from disk may be outdated.
        self._is_current = False
        # Whether the cluster has accepted this process as the primary, and the process has not been a standby since.
        self._has_led = False
        self._has_announced_start = False
        self._followed: tuple[int, int] | None = None
        self._priority = 0
        self._agreed_at = time.monotonic()
        self._last_report, self._reported_at = "", 0.0
        self._not_stuck_at = time.monotonic()

    def failure(self, instructions: ValkeyCopy) -> PartReport:
        """Returns a failure report if this standby has not streamed for STUCK_SECONDS, so that the cluster replaces it."""
        if not instructions["primary"] or instructions["status"] in ("primary", "streaming"):
            self._not_stuck_at = time.monotonic()
        is_stuck = time.monotonic() - self._not_stuck_at >= STUCK_SECONDS
        return {"failure": "it has not caught up with the primary for 15 minutes"} if is_stuck else {}

    def has_entered(self, instructions: ValkeyCopy) -> bool:
        """Whether Valkey has already been configured for the epoch and the primary that the instructions name."""
        return self._followed == (instructions["epoch"], instructions["followed_port"])

    def step(self, instructions: ValkeyCopy) -> None:
        if not instructions["session"]:
            call("PUT", "/v1/session/create", "")
            return
        if not self._has_announced_start:
            self._has_announced_start = self._report(instructions, "starting")
            return
        info = self._server.info("replication", "persistence")
        self.has_loaded |= not info["loading"]
        if not info["loading"] and not self.has_entered(instructions):
            self._enter_epoch(instructions, info)
            info = self._server.info("replication", "persistence")
        if info["loading"] or info.get("master_sync_in_progress"):
            self._is_current = False
            self._set_priority(instructions)
            self._report(instructions, "cloning" if self.has_loaded else "starting")
        elif self._should_lead(instructions, info):
            self._lead(instructions, info)
        else:
            self._stand_by(instructions, info)

    def _enter_epoch(self, instructions: ValkeyCopy, info: Json) -> None:
        server = self._server
        # Change the password of the `sentinel` user, so that Sentinels from earlier epochs can no longer promote or demote this
        # copy.
        server.call("ACL SETUSER", "sentinel", "resetpass", f">{instructions['passwords']['sentinel']}")
        server.call("CLIENT KILL", "USER", "sentinel")
        # Also disconnect unauthenticated Sentinels. A Sentinel that tried the new password before it was set would stay connected
        # and never retry the login.
        server.call("CLIENT KILL", "USER", "default", "LADDR", f"{SOCKET}:0")
        if instructions["has_lock"]:
            server.call("REPLICAOF", "NO", "ONE")
        else:
            self._follow(instructions, info)
        server.call("CLIENT UNPAUSE")
        self.standbys = Standbys(instructions)
        self._followed, self._agreed_at = (instructions["epoch"], instructions["followed_port"]), time.monotonic()

    def _follow(self, instructions: ValkeyCopy, info: Json) -> None:
        self._has_led = False
        if info["role"] == "master":
            self._is_current = False
            self._set_priority(instructions)
            # Disconnect the clients first. They recover from a closed connection, but many exit on a READONLY error.
            self._server.disconnect_applications()
        self._server.call("REPLICAOF", HOST, instructions["followed_port"])

    def _should_lead(self, instructions: ValkeyCopy, info: Json) -> bool:
        if instructions["has_lock"]:
            self._agreed_at = time.monotonic()
            return bool(info["role"] == "master")
        if not instructions["may_lead"] or not self._has_data:
            return False
        if instructions["followed_port"] != instructions["ports"][0]:
            return bool(info["role"] == "master" and self._is_current)
        # Stay primary if this copy has merely lost its session with the cluster. This copy still has every write, whereas a standby
        # may lack some.
        if self._has_led and info["role"] == "master":
            return True
        has_successor = any(other["may_succeed"] for other in promotable_others(instructions))
        return not has_successor or self._is_overdue()

    def _is_overdue(self) -> bool:
        return time.monotonic() - self._agreed_at >= TAKEOVER_SECONDS

    def _lead(self, instructions: ValkeyCopy, info: Json) -> None:
        if not instructions["has_lock"]:
            self.standbys = Standbys(instructions)
        eligible = {other["id"] for other in instructions["others"] if other["may_succeed"]}
        heard = self.standbys.heard_within(STALE_SECONDS, instructions, info)
        named = {copy: offset for copy, offset in heard.items() if copy in eligible}
        # Treat these standbys as promotable before sending the report, because the cluster may record the report even if the
        # response is lost.
        self.standbys.named = self.standbys.named | set(named)
        if self._report(instructions, "primary", info["master_repl_offset"], named):
            self.standbys.named = set(named)
            self._has_led = True

    def _stand_by(self, instructions: ValkeyCopy, info: Json) -> None:
        is_followed = instructions["followed_port"] == instructions["ports"][0]
        if not is_followed and info.get("master_port") == instructions["followed_port"]:
            self._agreed_at = time.monotonic()
        elif not is_followed and (info["role"] == "master" or self._is_overdue()):
            log("the cluster has not accepted Sentinel's choice; following the recorded primary again")
            self._follow(instructions, info)
        is_linked = info.get("master_link_status") == "up"
        # After a full resync, wait for the AOF rewrite, because only then is the new data on disk.
        is_rewriting = info["aof_rewrite_in_progress"] or info["aof_rewrite_scheduled"]
        if is_linked and not self._is_current and not is_rewriting and info["aof_last_bgrewrite_status"] == "ok":
            if not self._has_data:
                data.mark_complete()
            self._has_data = self._is_current = True
        self._set_priority(instructions)
        if is_linked:
            self._report(instructions, "streaming" if self._is_current else "cloning")
        else:
            offset = info["master_repl_offset"] if self._is_current else 0
            self._report(instructions, "disconnected" if self._has_data else "starting", offset)

    def _set_priority(self, instructions: ValkeyCopy) -> None:
        priority = int(self._is_current and instructions["may_lead"])
        if priority != self._priority:
            self._server.configure("replica-priority", priority)
            self._priority = priority

    def _report(self, instructions: ValkeyCopy, status: CopyStatus, offset: int = 0, standbys: dict[int, int] | None = None) -> bool:
        """Reports the replication status to the node. Returns whether a report was sent and accepted.

        Reports that only update offsets are rate-limited, because each report adds an entry to the cluster's log.
        """
        summary = f"{instructions['epoch']} {status} {sorted(standbys or ())}"
        is_due = standbys and time.monotonic() - self._reported_at >= REPORT_SECONDS
        if summary == self._last_report and status == instructions["status"] and not is_due:
            return False
        self._last_report = ""
        report: ReplicationReport = {"epoch": instructions["epoch"], "status": status, "offset": offset, "standbys": standbys or {}}
        if call("PUT", "/reports/replication", json.dumps(report)) != b"true":
            return False
        self._last_report, self._reported_at = summary, time.monotonic()
        return True
