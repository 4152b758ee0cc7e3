"""Starts, limits and stops the processes that rehearse a release command in the primary's container.

The rehearsal runs in a separate process, `worker`, so that it can be killed at any time.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import IO, cast

from .. import cgroup
from ..contract import MigrationReport, MigrationResult, PostgresCopy
from ..memory_guard import reserve_of
from ..node import Json, Node, is_primary
from ..postgres import superuser
from ..processes import VOLUME, Failure, background, one_line
from .history import History
from .scratch import APPLICATION_NAME, DIRECTORY

MIN_MEMORY, MAX_MEMORY = 80 << 20, 512 << 20
MIN_DISK, MAX_DISK = 128 << 20, 1 << 30
MAX_STAGE_SECONDS = 240
POLL_SECONDS = 0.2
MAX_LINES, MAX_LINE_CHARS, MAX_REPORT_BYTES = 40, 300, 15_000


class Rehearsals:
    def __init__(self, node: Node[PostgresCopy]) -> None:
        self._node = node
        self._history = History()
        self._current: Rehearsal | None = None
        # Delete any rehearsal files that an earlier container left behind.
        shutil.rmtree(DIRECTORY, ignore_errors=True)

    def step(self, instructions: PostgresCopy) -> None:
        request = instructions.get("rehearsal") if is_primary(instructions) else None
        attempt = request and (request["id"], bool(request.get("is_repeated")))
        if self._current and attempt != (self._current.id, self._current.is_repeated):
            self._current.cancel()
            self._current = None
        self._history.follow((instructions.get("releases") or {}) if is_primary(instructions) else {})
        if not request:
            return
        if not self._current:
            self._current = Rehearsal(request["id"], bool(request.get("is_repeated")))
            if request["stage"] == "prepare":
                self._current.start(self._history.baseline(str(request["environment"])))
            else:
                self._current.give_up("the database's primary restarted or changed during the rehearsal")
        if request["stage"] == "judge":
            self._current.should_judge = True
        if self._current.result:
            self._node.report("rehearsal", _shorten({"id": request["id"], **self._current.result}))


class Rehearsal:
    def __init__(self, number: int, is_repeated: bool) -> None:
        self.id, self.is_repeated = number, is_repeated
        self.result: MigrationResult | None = None
        self.should_judge = False
        self._cancelled = threading.Event()
        self._running = threading.Lock()

    def start(self, baseline: Json) -> None:
        self._running.acquire()
        background(lambda: self._run(baseline))

    def cancel(self) -> None:
        """Cancels the rehearsal, and waits until its processes and files are gone."""
        self._cancelled.set()
        self._running.acquire()

    def give_up(self, reason: str) -> None:
        self.result = {"outcome": "unavailable", "summary": reason, "details": []}

    def _run(self, baseline: Json) -> None:
        try:
            budget = Budget()
            DIRECTORY.mkdir(mode=0o700)
            (DIRECTORY / "baseline").write_text(json.dumps(baseline))
            limits = ["prlimit", "--core=0", f"--data={budget.memory}", f"--fsize={budget.disk}"]
            priority = [*cgroup.lower_priority(), "nice", "choom", "--adjust=1000", "--"]
            command = [*priority, *limits, sys.executable, "-m", f"{__package__}.worker", *(["--repeated"] if self.is_repeated else [])]
            with subprocess.Popen(command, cwd=DIRECTORY, stdin=subprocess.PIPE) as worker:
                try:
                    self._watch(worker, budget)
                finally:
                    _end_processes()
        except Exception as error:
            self.give_up(one_line(error))
        finally:
            shutil.rmtree(DIRECTORY, ignore_errors=True)
            self._running.release()

    def _watch(self, worker: subprocess.Popen[bytes], budget: "Budget") -> None:
        deadline = time.monotonic() + MAX_STAGE_SECONDS
        while not self._cancelled.wait(POLL_SECONDS):
            has_exited = worker.poll() is not None
            with contextlib.suppress(FileNotFoundError):
                self.result = json.loads((DIRECTORY / "result").read_text())
            if not self.result:
                _terminate_blocking_dump()
            elif self.result["outcome"] != "ready":
                return
            elif self.should_judge:
                cast(IO[bytes], worker.stdin).close()
            else:
                # Suspend this deadline while the release command runs, because the cluster enforces a separate timeout for that
                # command.
                deadline = time.monotonic() + MAX_STAGE_SECONDS
            if has_exited:
                raise Failure(f"the analysis exited with status {worker.returncode}; see the log of the database's primary")
            if time.monotonic() > deadline:
                raise Failure(f"copying or checking the schema took more than {MAX_STAGE_SECONDS} s")
            budget.check()


class Budget:
    """The memory and disk space that a rehearsal may use: a share of what is free when it starts."""

    def __init__(self) -> None:
        self._free_disk = shutil.disk_usage(VOLUME).free
        self.disk = min(self._free_disk // 4, MAX_DISK)
        self.memory = min(_free_memory() // 2, MAX_MEMORY)
        if self.disk < MIN_DISK:
            raise Failure(f"the primary's disk has less than {4 * MIN_DISK >> 20} MiB free")
        if self.memory < MIN_MEMORY:
            raise Failure(f"the primary has less than {2 * MIN_MEMORY >> 20} MiB of memory free; raise the database's --memory")

    def check(self) -> None:
        if sum(map(_memory_of, _processes())) > self.memory:
            raise Failure(f"the copy needed more than {self.memory >> 20} MiB of memory, which is all that the primary can spare")
        if _free_memory() < self.memory:
            raise Failure("the primary needed the memory of the copy; try again, or raise the database's --memory")
        # Check the drop in free disk space first, because it is cheap. Measuring the directory walks thousands of files.
        if self._free_disk - shutil.disk_usage(VOLUME).free > self.disk and _directory_size() > self.disk:
            raise Failure(f"the copy grew beyond {self.disk >> 20} MiB, which is all that the primary's disk can spare")


def _free_memory() -> int:
    with contextlib.suppress(OSError):
        return cgroup.limit() - reserve_of(cgroup.limit()) - cgroup.usage()
    return MAX_MEMORY


def _memory_of(pid: int) -> int:
    with contextlib.suppress(OSError):
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
        return sum(int(line.split()[1]) << 10 for line in lines if line.startswith(("Pss_Anon:", "Pss_Shmem:")))
    return 0


def _directory_size() -> int:
    size = 0
    for parent, _, names in os.walk(DIRECTORY):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                size += Path(parent, name).stat().st_size
    return size


def _processes() -> list[int]:
    """Returns the PIDs of the rehearsal's processes, which are recognized by their working directory.

    A process group would not identify them, because each PostgreSQL backend starts its own.
    """
    pids = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if Path(f"/proc/{name}/cwd").readlink().is_relative_to(DIRECTORY):
                pids.append(int(name))
    return pids


def _end_processes() -> None:
    """Stops the rehearsal's processes. Tries SIGQUIT before SIGKILL, so that PostgreSQL can release its shared memory."""
    deadline = time.monotonic() + 2
    while pids := _processes():
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGQUIT if time.monotonic() < deadline else signal.SIGKILL)
        time.sleep(0.05)


def _terminate_blocking_dump() -> None:
    """Terminates pg_dump if it blocks another session.

    Even pg_dump's read locks block a TRUNCATE, and all later queries of that table then queue behind the TRUNCATE.
    """
    with superuser() as session:
        session.execute(
            f"""select count(pg_terminate_backend(pid)) from pg_stat_activity
                where application_name = '{APPLICATION_NAME}' and usename = session_user
                and pid in (select unnest(pg_blocking_pids(pid)) from pg_stat_activity where wait_event_type = 'Lock')""",
        )


def _shorten(report: MigrationReport) -> MigrationReport:
    def line(text: str) -> str:
        text = "".join(character if character.isprintable() else " " for character in text)
        return text if len(text) <= MAX_LINE_CHARS else text[: MAX_LINE_CHARS - 3] + "..."

    details, total = [line(text) for text in report["details"][:MAX_LINES]], len(report["details"])
    report = report | {"summary": line(report["summary"]), "details": details}
    while len(json.dumps(report)) > MAX_REPORT_BYTES:
        details.pop()
    if len(details) < total:
        details[-1] = f"... and {total - len(details) + 1} more lines"
    return report
