"""One copy of a Valkey database: runs Valkey and Sentinel, and reports to the node."""

import os
import signal
import time

from .. import relay
from ..contract import Activity, PartReport, Shortage, ValkeyCopy
from ..node import Node, call, disk_space, is_primary, serve_activity, token
from ..processes import Failure, log, one_line, repeat, run
from . import data
from .clients import Clients
from .queues import longest_queues
from .replication import Replication
from .sentinel import Sentinel
from .server import PEER_PORT, SOCKET, Server, copy_settings, launch

POLL_SECONDS = 0.2
RENEW_SECONDS = 3
MEASURE_SECONDS = 5
# Valkey is restarted if it does not respond for this long, for example because a Lua script never ends.
HANG_SECONDS = 60
# A shortage begins when usage reaches 90% of a limit, and ends when usage falls below 80%.
SHORTAGE_LEVELS = (0.9, 0.8)


def main() -> None:
    node = Node[ValkeyCopy]()
    node.follow()
    report: PartReport = {"version": run("valkey-server", "--version").partition("v=")[2].split()[0]}
    data.prepare(node, report)
    server = Server.local(node.instructions)
    replication = Replication(server, node.instructions)
    clients, usage = Clients(server, replication), Usage(server)
    valkey = launch(copy_settings(node.instructions))
    signal.signal(signal.SIGTERM, lambda *_: valkey.terminate())
    while valkey.poll() is None and not os.path.exists(SOCKET):
        time.sleep(0.02)
    relay.forward_port(("", PEER_PORT), SOCKET)
    serve_activity(token().partition(".")[2], usage.activity)
    node.repeat("cannot follow the copy's role", replication.step, POLL_SECONDS)
    node.repeat("cannot serve applications", clients.step, POLL_SECONDS)
    node.repeat("cannot run Sentinel", Sentinel().step, 1)
    node.repeat("cannot renew the session", _renew_session, RENEW_SECONDS)
    repeat("cannot measure the usage", lambda: usage.measure(node.instructions), lambda: time.sleep(MEASURE_SECONDS))
    node.repeat(
        "cannot report the state",
        lambda instructions: node.report("part", report | usage.report | clients.report | replication.failure(instructions)),
        POLL_SECONDS,
    )
    code = valkey.wait()
    if code == 1 and not replication.has_loaded and node.instructions["primary"] and not is_primary(node.instructions):
        log("Valkey cannot load its files; the next start clones the primary")
        data.discard()
    os._exit(code if code >= 0 else 128 - code)


def _renew_session(instructions: ValkeyCopy) -> None:
    if instructions["session"]:
        call("PUT", f"/v1/session/renew/{instructions['session']}")


class Usage:
    def __init__(self, server: Server) -> None:
        self.report: PartReport = {"shortages": {}}
        self._server = server
        self._responded_at = time.monotonic()

    def activity(self) -> Activity:
        try:
            return self._figures() | longest_queues(self._server)
        except Failure as error:
            return {"unavailable": one_line(error)}

    def _figures(self) -> Activity:
        info = self._server.info("memory", "clients")
        self._responded_at = time.monotonic()
        return {
            "memory_bytes": max(info["used_memory"] - info["mem_not_counted_for_evict"], 0),
            "memory_limit_bytes": info["maxmemory"],
            "connections": info["connected_clients"],
            "connection_limit": info["maxclients"],
        }

    def measure(self, instructions: ValkeyCopy) -> None:
        try:
            figures = self._figures()
        except Failure:
            if time.monotonic() - self._responded_at >= HANG_SECONDS:
                log("Valkey does not respond; exiting")
                os._exit(1)
            raise
        levels: dict[Shortage, float] = {
            "memory": 0 if instructions["is_cache"] else figures["memory_bytes"] / figures["memory_limit_bytes"],
            "connections": figures["connections"] / figures["connection_limit"],
        }
        shortages = {name: True for name, level in levels.items() if level >= SHORTAGE_LEVELS[name in self.report["shortages"]]}
        # Round the memory usage down to a multiple of 256 KiB, so that small changes trigger no new report to the node.
        self.report = {"shortages": shortages, "disk": disk_space(), "bytes": figures["memory_bytes"] >> 18 << 18}
