"""Controls when applications can connect, and with which passwords.

While Valkey's port is closed, the edge proxies keep new connections waiting. Clients therefore see a delay instead of errors such
as READONLY, LOADING or NOREPLICAS.
"""

import re
import time

from ..contract import PartReport, ValkeyAccess, ValkeyCopy
from ..node import is_primary
from ..processes import Failure, log
from .replication import STALE_SECONDS, Replication
from .server import HOST, PORT, Server

# Matches the lines of CLIENT LIST for queue consumers: clients whose last command was a pop, a list move or XREADGROUP.
CONSUMER = re.compile(rb"^id=(\d+) .* cmd=(?:\w*pop\w*|b?lmove|xreadgroup) ", re.MULTILINE)
# How long a queue worker gets to record in Valkey that it has taken a job, before its remaining connections are closed.
SETTLE_SECONDS = 1
REPLY_SECONDS = 0.05
CATCH_UP_SECONDS = 3
# Timeout for CLIENT PAUSE, so that writes resume even if this program crashes.
PAUSE_MS = 1500


class Clients:
    def __init__(self, server: Server, replication: Replication) -> None:
        # Reported to the node: the ID of the switchover that this copy is ready for, and the revision of the passwords in use.
        self.report: PartReport = {"switch": 0, "logins": None}
        self._server = server
        self._replication = replication
        self._passwords: set[str] = set()
        self._may_have_clients = False

    def step(self, instructions: ValkeyCopy) -> None:
        self._set_passwords(instructions["access"])
        if pause := instructions["pause"]:
            if pause["id"] != self.report["switch"]:
                self._disconnect_gently()
                self._await_standby(instructions, pause["port"])
                self.report["switch"] = pause["id"]
        elif self._may_serve(instructions):
            self._may_have_clients = True
            self._server.configure("port", PORT)
        elif self._may_have_clients:
            log("closing the connections of applications, because another copy may be the primary")
            self._server.disconnect_applications()
            self._may_have_clients = False

    def _may_serve(self, instructions: ValkeyCopy) -> bool:
        if not (instructions["has_lock"] and is_primary(instructions) and self._replication.has_entered(instructions)):
            return False
        info, standbys = self._server.info("replication"), self._replication.standbys
        heard = standbys.heard_within(instructions["max_silence_ms"] / 1000, instructions, info)
        # Serve only if every promotable standby has responded recently, to avoid having two primaries. A standby that is merely
        # down gets removed from the promotable set by the cluster. If a silent standby is still in the set, it must be on the other
        # side of a network partition, where it may be promoted.
        hears_all = standbys.named <= set(standbys.heard_within(2 * STALE_SECONDS, instructions, info))
        return bool(info["role"] == "master" and hears_all and (heard or not standbys.named))

    def _set_passwords(self, access: ValkeyAccess) -> None:
        passwords = set(access["passwords"])
        if passwords != self._passwords:
            self._server.call("ACL SETUSER", "default", "resetpass", *(f">{password}" for password in passwords))
            # If a password was revoked, disconnect all clients, because Valkey does not record which password each one used.
            if self._passwords - passwords:
                self._disconnect_gently()
            self._passwords = passwords
        self.report["logins"] = access["revision"]

    def _disconnect_gently(self) -> None:
        """Disconnects the queue consumers first, and all other application connections after SETTLE_SECONDS.

        The delay lets Celery record a job that it has just taken. It uses a second connection for that, so closing both
        at once would lose the job.
        """
        if not self._may_have_clients:
            return
        server = self._server
        server.configure("port", 0)
        self._pause_writes()
        for client in CONSUMER.findall(server.call("CLIENT", "LIST", "TYPE", "normal")):
            server.call("CLIENT KILL", "ID", client)
        server.call("CLIENT UNPAUSE")
        time.sleep(SETTLE_SECONDS)
        self._pause_writes()
        server.disconnect_applications()
        self._may_have_clients = False

    def _pause_writes(self) -> None:
        """Pauses writes, and gives Valkey a moment to send pending replies.

        The pause also freezes the replication offset, so this copy cannot get ahead of the next primary. It can then replicate from
        that primary without a full resync.
        """
        self._server.call("CLIENT PAUSE", PAUSE_MS, "WRITE")
        time.sleep(REPLY_SECONDS)

    def _await_standby(self, instructions: ValkeyCopy, port: int) -> None:
        own, deadline = self._server.info("replication"), time.monotonic() + CATCH_UP_SECONDS
        standby = Server(1, host=HOST, port=port, username="admin", password=instructions["passwords"]["admin"])
        while time.monotonic() < deadline:
            info = standby.info("replication")
            if info["master_replid"] == own["master_replid"] and info["master_repl_offset"] >= own["master_repl_offset"]:
                return
            time.sleep(REPLY_SECONDS)
        raise Failure("the target of the switchover has not caught up")
