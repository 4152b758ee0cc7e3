"""The client of the node's server, which gives instructions and takes reports."""

import contextlib
import hashlib
import hmac
import json
import os
import shutil
import socket
import threading
import time
from collections.abc import Callable, Mapping
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Generic, Literal, TypeVar, cast, overload

from .contract import (
    Activity,
    CopyInstructions,
    DiskSpace,
    Instructions,
    MigrationReport,
    PartReport,
    RepositoryStatus,
    WalArchiveStatus,
)
from .processes import EXPECTED_ERRORS, VOLUME, Failure, background, log, one_line, repeat

SOCKET = "/run/temps/socket"
PROTOCOL = 1
# The file that contains this program's revision number. The node adds it to the image's build context.
REVISION_FILE = Path(__file__).with_name("revision")
ACTIVITY_PORT = 8009
# How long the activity statistics are cached, so that more polling clients cause no extra load.
ACTIVITY_SECONDS = 2
# Maximum delay between attempts to restore. It is long, because each attempt may download the whole database.
MAX_RETRY_SECONDS = 16 * 60
# The type of JSON objects that contract.py does not declare, such as the output of other programs.
Json = dict[str, Any]
T = TypeVar("T", bound=Instructions)


def token() -> str:
    return f"{os.environ['TEMPS_INSTANCE'].removeprefix('i')}.{Path('/run/secrets/token').read_text()}"


def call(method: str, path: str, body: str | None = None) -> bytes:
    with socket.socket(socket.AF_UNIX) as stream:
        stream.settimeout(30)
        stream.connect(SOCKET)
        connection = HTTPConnection("node")
        connection.sock = stream
        connection.request(method, path, body, {"X-Consul-Token": token()})
        response = connection.getresponse()
        content = response.read()
    if response.status != 200:
        raise Failure(content.decode())
    return content


def fetch_instructions(_kind: type[T]) -> T:
    return cast(T, json.loads(call("GET", "/instructions/none")))


def is_primary(instructions: CopyInstructions) -> bool:
    return instructions["primary"] == instructions["name"]


def disk_space() -> DiskSpace:
    """Keeps seven significant bits, so that small changes cause no report."""
    usage = shutil.disk_usage(VOLUME)
    shift = max(usage.free.bit_length() - 7, 0)
    return {"free": usage.free >> shift << shift, "total": usage.total}


def serve_activity(token: str, collect: Callable[[], Activity]) -> None:
    """Serves activity statistics on ACTIVITY_PORT.

    Handles one request at a time, so that a hung database ties up only one thread and one connection.
    """
    listener = socket.create_server(("", ACTIVITY_PORT))

    def accept() -> None:
        response, expires_at = b"", 0.0
        while True:
            with contextlib.suppress(OSError), listener.accept()[0] as client, client.makefile("rb") as request:
                client.settimeout(1)
                if hmac.compare_digest(request.readline(200).strip(), token.encode()):
                    if time.monotonic() >= expires_at:
                        response, expires_at = json.dumps(collect()).encode(), time.monotonic() + ACTIVITY_SECONDS
                    client.sendall(response)

    background(accept)


class Node(Generic[T]):
    def __init__(self) -> None:
        self.instructions = cast(T, {})
        self._digest = "none"
        self._changed = threading.Condition()
        self._reported: dict[str, str] = {}

    def follow(self) -> None:
        """Keeps `instructions` up to date, and returns once the first have arrived."""
        repeat("cannot get instructions from the node", self._poll, lambda: time.sleep(0.1))
        self.wait_until(bool)

    def _poll(self) -> None:
        content = call("GET", f"/instructions/{self._digest}")
        with self._changed:
            self.instructions, self._digest = json.loads(content), hashlib.sha256(content).hexdigest()
            self._changed.notify_all()

    def wait_until(self, condition: Callable[[T], object], seconds: float | None = None) -> bool:
        with self._changed:
            return bool(self._changed.wait_for(lambda: condition(self.instructions), seconds))

    def repeat(self, name: str, step: Callable[[T], None], seconds: float) -> None:
        """Calls `step` in a thread when the instructions change, and after `seconds` at the latest."""
        seen: T | None = None

        def run_step() -> None:
            nonlocal seen
            seen = self.instructions
            step(seen)

        repeat(name, run_step, lambda: self.wait_until(lambda current: current != seen, seconds))

    @overload
    def report(self, kind: Literal["part"], content: PartReport) -> None: ...
    @overload
    def report(self, kind: Literal["archive"], content: WalArchiveStatus) -> None: ...
    @overload
    def report(self, kind: Literal["backups"], content: RepositoryStatus) -> None: ...
    @overload
    def report(self, kind: Literal["rehearsal"], content: MigrationReport) -> None: ...

    def report(self, kind: str, content: Mapping[str, object]) -> None:
        """Each report is a log entry, so an unchanged one is not sent again."""
        if kind == "part":
            program: PartReport = {"protocol": PROTOCOL, "revision": int(REVISION_FILE.read_text())}
            content = {**content, **program}
        body = json.dumps(content)
        if self._reported.get(kind) != body and call("PUT", f"/reports/{kind}", body) == b"true":
            self._reported[kind] = body

    def create_with_retries(self, create: Callable[[T], None], report: PartReport) -> None:
        """Calls `create` to initialize or restore the first copy's data, and retries until it succeeds. Reports each failure."""
        delay = 60
        while True:
            try:
                # Clear the failure of the previous attempt from the report.
                with contextlib.suppress(*EXPECTED_ERRORS):
                    self.report("part", report)
                return create(self.instructions)
            except EXPECTED_ERRORS as error:
                log(f"{error}\ntrying again in {delay} s")
                self.report("part", report | {"failure": one_line(error)})
            time.sleep(delay)
            delay = min(4 * delay, MAX_RETRY_SECONDS)
