"""Runs a copy's Sentinel. It is restarted whenever the epoch or the set of copies changes, so that it forgets former copies.

Sentinel always monitors the primary, but may start a failover only after the cluster has revoked the primary's role. Until then,
Sentinel's quorum is set too high to be reached.
"""

import hashlib
import subprocess

from ..contract import ValkeyCopy
from ..processes import RUN_DIR
from .server import HOST, Server

CONFIG = RUN_DIR / "sentinel.conf"
PORT = 26379
QUORUM, UNREACHABLE_QUORUM = 2, 1000
DOWN_AFTER_MS = 3000
# Sentinel's `failover-timeout`. Sentinel waits twice this long before it retries after a split vote.
FAILOVER_TIMEOUT_MS = 1500


class Sentinel:
    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._settings = ""
        self._quorum = UNREACHABLE_QUORUM

    def step(self, instructions: ValkeyCopy) -> None:
        settings = _settings(instructions, UNREACHABLE_QUORUM)
        quorum = QUORUM if instructions["may_fail_over"] else UNREACHABLE_QUORUM
        if self._process and (settings != self._settings or self._process.poll() is not None):
            self._process.kill()
            self._process.wait()
            self._process = None
        if not self._process and instructions["others"] and instructions["epoch"]:
            CONFIG.write_text(_settings(instructions, quorum))
            self._process, self._settings = subprocess.Popen(["valkey-sentinel", CONFIG]), settings
        elif self._process and quorum != self._quorum:
            sentinel = Server(1, host="127.0.0.1", port=PORT, password=instructions["passwords"]["sentinel"])
            sentinel.call("SENTINEL SET", _name(instructions), "quorum", quorum)
        self._quorum = quorum


def _name(instructions: ValkeyCopy) -> str:
    """Returns the name under which Sentinel monitors the primary.

    The name includes the IDs of the promotable copies, so that Sentinels forget a promotion that the cluster refuses. The cluster
    refuses one if the chosen copy has left the promotable set, and that change also changes the name. Sentinels carry no decisions
    over to a new name, so they monitor the real primary again.
    """
    return "-".join(map(str, ["epoch", instructions["epoch"], "copies", *instructions["promotable"]]))


def _settings(instructions: ValkeyCopy, quorum: int) -> str:
    """Returns Sentinel's configuration.

    It lists the standbys and the other Sentinels explicitly, because Sentinel can discover them only while the primary is running.
    """
    name, password = _name(instructions), instructions["passwords"]["sentinel"]
    followed, own_port = instructions["followed_port"], instructions["ports"][1]
    lines = [
        f"myid {_identifier(own_port)}",
        "resolve-hostnames yes",
        "announce-hostnames yes",
        f"announce-ip {HOST}",
        f"announce-port {own_port}",
        f"monitor {name} {HOST} {followed} {quorum}",
        f"auth-user {name} sentinel",
        f"auth-pass {name} {password}",
        f"down-after-milliseconds {name} {DOWN_AFTER_MS}",
        f"failover-timeout {name} {FAILOVER_TIMEOUT_MS}",
    ]
    for data_port, port in (copy["ports"] for copy in [instructions, *instructions["others"]]):
        if data_port != followed:
            lines.append(f"known-replica {name} {HOST} {data_port}")
        if port != own_port:
            lines.append(f"known-sentinel {name} {HOST} {port} {_identifier(port)}")
    return f"loglevel warning\nrequirepass {password}\n" + "".join(f"sentinel {line}\n" for line in lines)


def _identifier(port: int) -> str:
    return hashlib.sha256(str(port).encode()).hexdigest()[:40]
