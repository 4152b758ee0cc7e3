"""One copy of a database: prepares its data, runs Patroni, and reports to the node."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from http.client import HTTPConnection
from typing import IO, cast

from . import activity, cgroup, pgbackrest, relay, timelines, tls
from .access import Access
from .archive import WAL_OPTIONS, ArchiveTracker
from .contract import PartReport, PostgresCopy
from .imports.cleanup import Cleaner, forget_restored_import
from .leftovers import IndexCheck
from .lock_guard import LockGuard
from .memory_guard import MemoryGuard
from .node import Node, call, disk_space, is_primary, token
from .postgres import APP, DATA, PID_FILE, ask_primary, create_extensions, init_data_directory, private_server, query_row, superuser
from .processes import EXPECTED_ERRORS, RUN_DIR, VOLUME, background, log, repeat, run, supervise, write_atomically
from .progress import StallDetector, read_positions
from .rehearsal.supervisor import Rehearsals
from .restore import find_target, restored_server
from .rewind import RewindTrigger
from .shortages import Shortages, protect_disk
from .tuning import Tuning, prepare_catalogs

PATRONI_CONFIG = RUN_DIR / "patroni.yml"
PATRONI_PORT = 8008
# Written by bin/guarded-pg-rewind, with the output of a failed rewind.
REWIND_MARKER = VOLUME / "rewinding"
# A Patroni that hangs for this long has lost its session, and cannot stop its PostgreSQL.
HANG_SECONDS = 30
SIZE_SECONDS = 30
# Patroni logs these every second.
ROUTINE_LINES = (b"INFO: no action.", b"INFO: Lock owner:")


def main() -> None:
    node = Node[PostgresCopy]()
    node.follow()
    memory = MemoryGuard()
    member = Member(node, watch_resources(node, memory))
    member.prepare_data()
    pgbackrest.configure_copy(node.instructions["tls_seed"], memory.limit)
    repeat("pgBackRest", serve_backups, lambda: time.sleep(1))
    relay.serve_store()
    tls.create_certificate()
    timelines.save_newest(node.instructions)
    write_atomically(PATRONI_CONFIG, patroni_config(node.instructions))
    # bin/limited-postgres reads this variable.
    os.environ["CONNECTION_LIMIT"] = str(node.instructions.get("max_connections") or "")
    patroni = subprocess.Popen([*cgroup.lower_priority(), "patroni", PATRONI_CONFIG], stderr=subprocess.PIPE)
    background(lambda: filter_log(cast(IO[bytes], patroni.stderr)))
    background(exit_when_patroni_hangs)

    def reconfigure(instructions: PostgresCopy) -> None:
        config = patroni_config(instructions)
        # A reload writes into the data directory, which would break a clone or a rewind.
        is_running = PID_FILE.exists() and not REWIND_MARKER.exists()
        # Until Patroni responds, it has no handler for the signal.
        if config != PATRONI_CONFIG.read_text() and is_running and is_patroni_alive():
            write_atomically(PATRONI_CONFIG, config)
            patroni.send_signal(signal.SIGHUP)

    node.repeat("cannot reconfigure Patroni", reconfigure, 2)
    node.repeat("cannot report the copy's state", member.step, 2)
    node.repeat("cannot save the newest timeline", timelines.save_newest, 60)
    node.repeat("cannot report the promotion", member.report_promotion, 30)
    node.repeat("cannot create the extensions", member.add_extensions, 30)
    node.repeat("cannot apply the settings", Tuning().step, 5)
    node.repeat("cannot track the archive", ArchiveTracker(node).step, 2)
    node.repeat("cannot check for a diverged timeline", RewindTrigger().step, 2)
    node.repeat("cannot clean up after an import", Cleaner().step, 2)
    node.repeat("cannot check for invalid indexes", member.indexes.step, 2)
    LockGuard(node).start()
    node.repeat("cannot rehearse the release command", Rehearsals(node).step, 0.5)
    member.access.follow(node)
    supervise(patroni)


def serve_backups() -> None:
    log(f"pgBackRest exited with {pgbackrest.start_server(*cgroup.lower_priority()).wait()}")


def watch_resources(node: Node[PostgresCopy], memory: MemoryGuard) -> Shortages:
    shortages = Shortages(memory)
    memory.start()
    repeat("cannot limit temporary files", protect_disk, lambda: time.sleep(0.25))
    node.repeat("cannot check for shortages", shortages.step, 3)
    # Poll often, so that the cluster learns of an OOM kill before the resulting failover begins.
    node.repeat("cannot report OOM kills", shortages.report_oom_kills, 0.2)
    activity.serve(token().partition(".")[2], memory)
    return shortages


class Member:
    def __init__(self, node: Node[PostgresCopy], shortages: Shortages) -> None:
        self._node = node
        self._shortages = shortages
        self._report: PartReport = {"version": run("postgres", "--version").split()[2], "switch": 0}
        self._next_measurement = 0.0
        self._extensions: list[str] = []
        self._stall_detector = StallDetector()
        self.access = Access()
        self.indexes = IndexCheck()

    def prepare_data(self) -> None:
        node = self._node
        if node.instructions["creates_data"] and not DATA.exists():
            node.create_with_retries(self._create_data, self._report)
        elif not (DATA / "global/pg_control").exists() or (DATA / "backup_label").exists() or REWIND_MARKER.exists():
            # A clone or a rewind was interrupted, or there was none yet. Its files are kept until a primary can replace them.
            if REWIND_MARKER.exists():
                log(f"{REWIND_MARKER.read_text(errors='replace')}the last rewind did not finish")
            log("waiting for a primary to clone")
            node.wait_until(lambda instructions: instructions["primary"] not in (None, instructions["name"]))
            discard_data()
        elif timelines.has_reused_timeline(node.instructions):
            log("a promotion has reused this copy's timeline; cloning the primary")
            discard_data()
        # Process IDs repeat from one container to the next.
        PID_FILE.unlink(missing_ok=True)

    def _create_data(self, instructions: PostgresCopy) -> None:
        """The data gets its final name only when it is complete, so an interrupted attempt begins again."""
        directory, restored_to = VOLUME / "incomplete", None
        if origin := instructions["origin"]:
            restored_to, stop_time, timeline = find_target(self._node, origin)
            server = restored_server(directory, stop_time, timeline)
        else:
            shutil.rmtree(directory, ignore_errors=True)
            init_data_directory(directory, "--data-checksums", *WAL_OPTIONS)
            server = private_server(directory)
        with server, superuser() as session:
            if not instructions["origin"]:
                session.execute(f"create role {APP} login createdb; create role replicator login replication")
                session.execute(f"create database {APP} owner {APP}")
            for role, password in instructions["passwords"].items():
                session.execute(f"alter role {role} password %s", [password])
            create_extensions(instructions["extensions"])
            forget_restored_import()
            prepare_catalogs()
        pgbackrest.RESTORE_CONFIG.unlink(missing_ok=True)
        run("initdb", "--sync-only", directory)
        # Report `restored_to` before the rename. If the container restarted right after the rename, it would skip the restore and
        # never report the value.
        self._report["restored_to"] = restored_to
        with contextlib.suppress(*EXPECTED_ERRORS):
            self._node.report("part", self._report)
        directory.rename(DATA)
        run("sync", VOLUME)

    def step(self, instructions: PostgresCopy) -> None:
        report, switch = self._report, instructions["checkpoint"]
        report["disk"] = disk_space()
        report["shortages"] = self._shortages.current()
        positions = {} if instructions.get("is_healthy") else read_positions()
        report["failure"] = self._stall_detector.check(instructions, positions, time.monotonic())
        report.pop("invalid_indexes", None)
        if invalid_indexes := self.indexes.description:
            report["invalid_indexes"] = invalid_indexes
        report.pop("follows_standby", None)
        if instructions.get("is_primary_unattended") and has_primary_stepped_down(instructions):
            report["follows_standby"] = True
        try:
            if switch and switch != report["switch"]:
                # The checkpoint only shortens the pause, so the switchover goes on if it fails.
                report["switch"] = switch
                with superuser() as session:
                    session.execute("checkpoint")
            elif is_primary(instructions) and time.monotonic() >= self._next_measurement:
                with superuser() as session:
                    statement = "select sum(pg_database_size(oid))::bigint from pg_database where datdba <> 10"
                    (report["bytes"],) = query_row(session, statement)
                self._next_measurement = time.monotonic() + SIZE_SECONDS
        finally:
            self._node.report("part", report | self.access.report)

    def report_promotion(self, _: PostgresCopy) -> None:
        """Patroni reports its new role only after it has chosen a synchronous standby, which takes it about 4 s."""
        while not self._node.wait_until(lambda current: current["primary"] or not current["has_lock"], 0.1):
            with superuser() as session:
                if query_row(session, "select not pg_is_in_recovery()")[0]:
                    call("PUT", "/reports/promoted")
                    return

    def add_extensions(self, instructions: PostgresCopy) -> None:
        if is_primary(instructions) and instructions["extensions"] != self._extensions:
            create_extensions(instructions["extensions"])
            self._extensions = instructions["extensions"]


def discard_data() -> None:
    # Delete pg_control first. If the container stops midway, the next one sees that pg_control is missing and deletes the rest.
    (DATA / "global/pg_control").unlink(missing_ok=True)
    shutil.rmtree(DATA, ignore_errors=True)
    REWIND_MARKER.unlink(missing_ok=True)


def has_primary_stepped_down(instructions: PostgresCopy) -> bool:
    """Whether the copy that the cluster has recorded as the primary now says that it is a standby.

    Called on a standby, when the primary's node cannot report to the cluster. Returns False if the primary is down. The cluster
    detects that case separately, because this standby then stops streaming.
    """
    return bool(ask_primary(instructions, "select pg_catalog.pg_is_in_recovery()"))


def patroni_config(instructions: PostgresCopy) -> str:
    """Has no section `bootstrap`, so Patroni never creates an empty database."""
    (postgres_port, patroni_port), passwords = instructions["ports"], instructions["passwords"]
    logins = {role: {"username": role, "password": password} for role, password in passwords.items()}
    # Replication needs no TLS, because the edge proxies already encrypt traffic between machines.
    plain = {"sslmode": "disable"}
    config = {
        "scope": "temps",
        "name": instructions["name"],
        "log": {"format": "%(levelname)s: %(message)s", "traceback_level": "DEBUG"},
        "consul": {"host": f"127.0.0.1:{relay.STORE_PORT}", "token": token(), "checks": []},
        "restapi": {
            "listen": f"0.0.0.0:{PATRONI_PORT}",
            "connect_address": f"database:{patroni_port}",
            "authentication": logins["postgres"],
        },
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": f"database:{postgres_port}",
            "data_dir": str(DATA),
            "pgpass": str(RUN_DIR / "pgpass"),
            "use_unix_socket": True,
            "bin_name": {"pg_rewind": "guarded-pg-rewind", "postgres": "limited-postgres"},
            "authentication": {"superuser": logins["postgres"] | plain, "replication": logins["replicator"] | plain},
            "pre_promote": "reserve-timelines",
            "basebackup": {"checkpoint": "fast"},
            "parameters": instructions["parameters"] | tls.POSTGRES_PARAMETERS | {"unix_socket_directories": str(RUN_DIR)},
            "pg_hba": [
                "local all postgres trust",
                "host all all all scram-sha-256",
                "host replication replicator all scram-sha-256",
            ],
        },
        "watchdog": {"mode": "off"},
        "tags": {"nosync": instructions["nosync"]},
    }
    return json.dumps(config)


def filter_log(lines: IO[bytes]) -> None:
    while line := lines.readline(1 << 16):
        if not line.startswith(ROUTINE_LINES):
            sys.stderr.buffer.write(line)
            sys.stderr.buffer.flush()


def is_patroni_alive() -> bool:
    try:
        with contextlib.closing(HTTPConnection("127.0.0.1", PATRONI_PORT, timeout=3)) as connection:
            connection.request("GET", "/liveness")
            return connection.getresponse().status == 200
    except EXPECTED_ERRORS:
        return False


def exit_when_patroni_hangs() -> None:
    # Patroni begins to respond only when it has reached the store.
    deadline = time.monotonic() + 4 * HANG_SECONDS
    while time.monotonic() < deadline:
        time.sleep(3)
        if is_patroni_alive():
            deadline = time.monotonic() + HANG_SECONDS
    log("Patroni does not respond; exiting")
    os._exit(1)
