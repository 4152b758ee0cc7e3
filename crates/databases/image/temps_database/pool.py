"""Runs PgBouncer for the applications of one node, and pauses it during a switchover."""

import contextlib
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

import psycopg2
from psycopg2.extras import RealDictCursor

from . import tls
from .contract import PartReport, PoolInstructions
from .logins import POOL, READER
from .node import Node
from .postgres import APP
from .processes import RUN_DIR, Failure, log, run, supervise, write_atomically

PORT = 6432
# Pool size for read-only logins. It is small, so that slow reporting queries cannot use up the application's connections.
READER_POOL_SIZE = 8
# The pool resumes by itself after this time, in case the cluster has lost its quorum.
MAX_PAUSE_SECONDS = 40
ADMIN = ["psql", "--no-psqlrc", "--quiet", f"--port={PORT}", "--username=pgbouncer", "pgbouncer", "--command"]
CONFIG_FILE = RUN_DIR / "pgbouncer.ini"
# SQL that the pool runs after each transaction, to drop prepared statements. Without it, they could break after a schema change:
# PgBouncer shares them between clients, and PostgreSQL rejects a prepared statement whose result columns have changed.
DROP_STATEMENTS = "deallocate all"
# Resets a session. Avoids DISCARD ALL, because that would also drop the cached plans of functions and silently release a
# migration's advisory lock.
RESET_SESSION = f"reset all; reset role; discard temp; {DROP_STATEMENTS}"
CONFIG = f"""
[databases]
* = host=database port=5432

[pgbouncer]
listen_addr = 0.0.0.0
listen_port = {PORT}
unix_socket_dir = {RUN_DIR}
auth_type = scram-sha-256
auth_file = {RUN_DIR}/users
auth_user = {POOL}
auth_dbname = postgres
auth_query = select * from temps_access.find_login($1)
client_tls_sslmode = allow
client_tls_key_file = {tls.KEY}
client_tls_cert_file = {tls.CERTIFICATE}
pool_mode = transaction
max_client_conn = 2000
default_pool_size = 40
; The edge holds a new connection for up to 30 s while there is no primary.
server_connect_timeout = 35
server_login_retry = 0.2
server_reset_query_always = 1
server_tls_sslmode = disable
track_extra_parameters = IntervalStyle, default_transaction_read_only
ignore_startup_parameters = extra_float_digits
log_connections = 0
log_disconnections = 0
log_stats = 0
"""


def main() -> None:
    node = Node[PoolInstructions]()
    node.follow()
    pool = Pool(node.instructions)
    handled, fields, reporting = 0, PartReport(), threading.Lock()

    def report(changes: PartReport) -> None:
        with reporting:
            fields.update(changes)
            node.report("part", fields)

    def pause_on_request(instructions: PoolInstructions) -> None:
        nonlocal handled
        if instructions["pause"] not in (0, handled):
            pause(node, instructions["pause"], lambda: report({"switch": instructions["pause"]}))
            handled = instructions["pause"]

    def configure(instructions: PoolInstructions) -> None:
        pool.configure(instructions)
        report({"logins": instructions["access"]["revision"]})

    node.repeat("cannot pause the pool", pause_on_request, 0.5)
    node.repeat("cannot configure the pool", configure, 1)
    supervise(pool.process, signal.SIGQUIT)


class Pool:
    def __init__(self, instructions: PoolInstructions) -> None:
        self._has_named_statements = False
        self._must_reconnect = False
        self._known_users = set(_passwords(instructions))
        self._applied = self._render(instructions)
        _write(self._applied)
        tls.create_certificate()
        self.process = subprocess.Popen(["pgbouncer", CONFIG_FILE])
        while self.process.poll() is None and not (RUN_DIR / f".s.PGSQL.{PORT}").exists():
            time.sleep(0.01)

    def configure(self, instructions: PoolInstructions) -> None:
        with contextlib.closing(psycopg2.connect(port=PORT, user="pgbouncer", dbname="pgbouncer")) as connection:
            connection.autocommit = True
            console = connection.cursor(cursor_factory=RealDictCursor)
            console.execute("show totals")
            self._has_named_statements |= any(row["name"] == "total_ps_server_parse_count" and row["value"] for row in console)
            files = self._render(instructions)
            if files != self._applied:
                _write(files)
                console.execute("reload")
                self._must_reconnect |= files[CONFIG_FILE] != self._applied[CONFIG_FILE]
                self._applied = files
            if self._must_reconnect:
                # Postpone RECONNECT while PgBouncer is logging in to PostgreSQL. RECONNECT would abort that login, and PgBouncer
                # would treat this as a login failure and disconnect its clients.
                console.execute("show servers")
                if all(row["state"] != "new" for row in console):
                    console.execute("reconnect")
                    self._must_reconnect = False
            users = set(_passwords(instructions))
            if revoked := self._known_users - users:
                console.execute("show clients")
                for client in [row["id"] for row in console if row["user"] in revoked]:
                    console.execute(f"kill_client {client}")
            self._known_users = users

    def _render(self, instructions: PoolInstructions) -> dict[Path, str]:
        # Choose the query that PgBouncer runs after each transaction. `resets_sessions` is off for databases that were linked
        # before Temps 0.16, and they get no such query until a client has used named prepared statements. Any query would break
        # Go's lib/pq, by dropping the unnamed statement that lib/pq prepares in one transaction and runs in the next.
        reset = DROP_STATEMENTS if self._has_named_statements else ""
        reset = RESET_SESSION if instructions.get("resets_sessions") else reset
        limits = "".join(f"max_{scope}_connections = {instructions.get('connections', 50)}\n" for scope in ("db", "user"))
        readers = "".join(f"{name} = pool_size={READER_POOL_SIZE}\n" for name in _passwords(instructions) if name.startswith(READER))
        return {
            CONFIG_FILE: f"{CONFIG}{limits}server_reset_query = {reset}\n[users]\n{readers}",
            RUN_DIR / "users": "".join(f'"{name}" "{password}"\n' for name, password in _passwords(instructions).items()),
        }


def _passwords(instructions: PoolInstructions) -> dict[str, str]:
    """Returns the logins and passwords for PgBouncer's auth_file.

    PgBouncer checks these logins without querying PostgreSQL, so their clients can connect while there is no primary.
    """
    if not (access := instructions.get("access")):
        return {APP: instructions["password"]}
    issued = {login["name"]: login["password"] for login in access["logins"] if not login["is_operator"]}
    return issued | {POOL: access["pool_password"]}


def _write(files: dict[Path, str]) -> None:
    """Writes the files atomically, because PgBouncer rereads its user file whenever that changes."""
    for path, text in files.items():
        write_atomically(path, text)


def pause(node: Node[PoolInstructions], switch: int, acknowledge: Callable[[], None]) -> None:
    """Holds new transactions until the switchover has ended. PAUSE returns when the open ones have finished."""
    began, is_paused = time.monotonic(), False
    deadline = began + MAX_PAUSE_SECONDS
    request = subprocess.Popen([*ADMIN, "PAUSE"])
    try:
        while time.monotonic() < deadline and not node.wait_until(lambda current: current["pause"] != switch, 0.02):
            if request.poll():
                raise Failure("PgBouncer did not pause")
            is_paused = request.returncode == 0
            if is_paused:
                # The report may have been written even if the call fails, so the pause goes on.
                with contextlib.suppress(Failure, OSError):
                    acknowledge()
        while is_paused and time.monotonic() < deadline and not reaches_primary(node.instructions["password"]):
            time.sleep(0.1)
    finally:
        request.kill()
        request.wait()
        run(*ADMIN, "RESUME")
        log(f"paused for {time.monotonic() - began:.1f} s")


def reaches_primary(password: str) -> bool:
    """The edge may get its routing table a moment after this program gets its instructions."""
    try:
        psycopg2.connect(
            host="database", dbname="postgres", user=APP, password=password, target_session_attrs="primary", connect_timeout=2
        ).close()
    except psycopg2.OperationalError:
        return False
    return True
