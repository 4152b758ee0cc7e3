"""Runs PgBouncer for the applications of one node, and pauses it during a switchover."""

import contextlib
import signal
import subprocess
import time

import psycopg2

from .node import Json, Node
from .postgres import APP
from .processes import RUN_DIR, Failure, log, run, supervise

PORT = 6432
# The pool resumes by itself after this time, in case the cluster has lost its quorum.
MAX_PAUSE_SECONDS = 40
ADMIN = ["psql", "--no-psqlrc", "--quiet", f"--port={PORT}", "--username=pgbouncer", "pgbouncer", "--command"]
CONFIG = f"""
[databases]
* = host=database port=5432

[pgbouncer]
listen_addr = 0.0.0.0
listen_port = {PORT}
unix_socket_dir = {RUN_DIR}
auth_type = scram-sha-256
auth_file = {RUN_DIR}/users
pool_mode = transaction
max_client_conn = 2000
default_pool_size = 40
max_user_connections = 50
; The edge holds a new connection for up to 30 s while there is no primary.
server_connect_timeout = 35
server_login_retry = 0.2
server_tls_sslmode = disable
ignore_startup_parameters = extra_float_digits
log_connections = 0
log_disconnections = 0
log_stats = 0
"""


def main() -> None:
    node = Node()
    node.follow()
    (RUN_DIR / "users").write_text(f'"{APP}" "{node.instructions["password"]}"\n')
    (RUN_DIR / "pgbouncer.ini").write_text(CONFIG)
    pgbouncer = subprocess.Popen(["pgbouncer", RUN_DIR / "pgbouncer.ini"])
    handled = 0

    def step(instructions: Json) -> None:
        nonlocal handled
        if instructions["pause"] not in (0, handled):
            pause(node, instructions["pause"])
            handled = instructions["pause"]

    node.repeat("cannot pause the pool", step, 0.5)
    supervise(pgbouncer, signal.SIGQUIT)


def pause(node: Node, switch: int) -> None:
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
                    node.report("part", {"switch": switch})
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
