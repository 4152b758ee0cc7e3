"""Stops a migration of the real Prisma, and follows the guard's advice. The arguments are a port and a directory with Prisma."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from temps_database import lock_guard
from temps_database.contract import PostgresCopy
from temps_database.node import Node
from temps_database.postgres import open_session, query, superuser

PORT, MODULES, PROJECT = sys.argv[1], Path(sys.argv[2]), Path("prisma").resolve()
node = Node[PostgresCopy]()
reports: dict[tuple[int, str], Any] = {}


def receive(_method: str, _path: str, body: str) -> None:
    report = json.loads(body)
    reports[report["id"], report["outcome"]] = report


def wait_until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + 120
    while not (result := condition()):
        assert time.monotonic() < deadline, reports
        time.sleep(0.02)
    return result


def instruct(number: int, awaits_report: bool, has_exited: bool = False) -> None:
    logins = [{"name": f"temps_release_{number}", "password": "secret", "acts_as": "app"}]
    guard = {"id": number, "logins": logins, "max_blocking": 500, "has_exited": has_exited, "awaits_report": awaits_report}
    guard["run_flags"] = f"--deployment {number}"
    node.instructions = cast(PostgresCopy, {"name": "copy-1", "primary": "copy-1", "guards": [guard]})


def prisma(user: str, arguments: str) -> subprocess.Popen[str]:
    # Give Prisma dummy native engines, so that it downloads none. Only `resolve` runs one, to test the connection.
    variables = {"PRISMA_SCHEMA_ENGINE_BINARY": "/bin/true", "PRISMA_QUERY_ENGINE_LIBRARY": "/bin/false", "CHECKPOINT_DISABLE": "1"}
    variables["DATABASE_URL"] = f"postgresql://{user}:secret@127.0.0.1:{PORT}/app"
    command = [str(MODULES / ".bin/prisma"), *arguments.split()]
    return subprocess.Popen(command, cwd=PROJECT, env=os.environ | variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def start_command(number: int) -> subprocess.Popen[str]:
    instruct(number, awaits_report=True)
    wait_until(lambda: reports.get((number, "guarded")))
    instruct(number, awaits_report=False)
    return prisma(f"temps_release_{number}", "migrate deploy")


def deploy(number: int) -> tuple[int, str, list[str]]:
    """Returns the command's exit code and output, and what the summary says about its leftovers."""
    command = start_command(number)
    output = command.communicate()[0]
    instruct(number, awaits_report=True, has_exited=True)
    return command.returncode, output, wait_until(lambda: reports.get((number, "closed")))["details"]


def add_migration(name: str, statement: str) -> None:
    (PROJECT / "migrations" / name).mkdir(parents=True)
    (PROJECT / "migrations" / name / "migration.sql").write_text(statement)


def main() -> None:
    shutil.copytree(Path(__file__).with_name("prisma"), PROJECT)
    (PROJECT / "node_modules").symlink_to(MODULES)
    with superuser() as session:
        session.execute("create role app login password 'secret'")
        session.execute("create database app owner app")
    vars(lock_guard)["call"] = receive
    instruct(1, awaits_report=True)
    lock_guard.LockGuard(node).start()
    add_migration("1_orders", "create table orders (id int)")
    code, output, leftovers = deploy(1)
    assert (code, leftovers) == (0, []), output

    with open_session(dbname="app", user="app") as report, open_session(dbname="app", user="app") as visitor:
        # The command does not start while an old transaction is open, so there is nothing to repair.
        add_migration("2_note", "alter table orders add note text")
        report.execute("begin; select from orders; select pg_sleep(0.6)")
        instruct(2, awaits_report=True)
        wait_until(lambda: reports.get((2, "waiting")))
        assert (2, "guarded") not in reports
        report.execute("commit")
        code, output, leftovers = deploy(2)
        assert (code, leftovers) == (0, []), output

        # If the transaction begins after the command has started, the guard stops the command.
        add_migration("3_total", "alter table orders add total int")
        command = start_command(3)
        report.execute("begin; select from orders")
        wait_until(lambda: query(visitor, "select from pg_locks where not granted"))
        visitor.execute("select from orders")
        advice = wait_until(lambda: reports.get((3, "blocked")))["details"][-1]
        command.communicate()
        report.execute("commit")

        code, output, leftovers = deploy(4)
        assert code != 0 and "P3009" in output, output
        assert leftovers == [advice.replace("--deployment 3", "--deployment 4")], (leftovers, advice)
        (arguments,) = re.findall("`temps run --deployment 3 -- npx prisma (.*)`", advice)
        repair = prisma("app", arguments)
        output = repair.communicate()[0]
        assert repair.returncode == 0, output
        code, output, leftovers = deploy(5)
        assert (code, leftovers) == (0, []), output
        visitor.execute("select note, total from orders")


main()
