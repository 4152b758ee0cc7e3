"""Blocking clients, which run in threads while a scenario deploys."""

import asyncio
import contextlib
import re
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from http.client import HTTPConnection, HTTPException, HTTPResponse

from project import Project, wait_for

OK = "ok"
# Seconds after which a visitor gives up.
PATIENCE = 10
UPLOAD_BYTES_PER_SECOND = 100_000


@contextlib.asynccontextmanager
async def steadily(action: Callable[[], str], per_second: int) -> AsyncIterator[Counter[str]]:
    """Starts the action at a fixed rate, however long it takes, and counts its outcomes.

    The load starts three seconds before the block, and ends three seconds after it.
    """
    outcomes: Counter[str] = Counter()
    started: list[asyncio.Task[None]] = []

    async def act() -> None:
        outcomes.update([await asyncio.to_thread(action)])

    async def arrive() -> None:
        while True:
            started.append(asyncio.create_task(act()))
            await asyncio.sleep(1 / per_second)

    arrivals = asyncio.create_task(arrive())
    try:
        await wait_for("the first successes", lambda: outcomes[OK] >= 3 * per_second)
        yield outcomes
        total = len(started) + 3 * per_second
        await wait_for("the last arrivals", lambda: len(started) >= total)
    finally:
        arrivals.cancel()
        await asyncio.gather(*started)


@contextlib.contextmanager
def request(project: Project, path: str, timeout: int, headers: dict[str, str], upload: bytes = b"") -> Iterator[HTTPResponse]:
    headers = {"Host": project.host, **headers}
    with contextlib.closing(HTTPConnection("127.0.0.1", project.port, timeout=timeout)) as connection:
        if upload:
            connection.request("POST", path, throttled(upload), {**headers, "Content-Length": str(len(upload))})
        else:
            connection.request("GET", path, headers=headers)
        with connection.getresponse() as response:
            if response.status != 200:
                raise HTTPException(f"status {response.status}")
            yield response


def throttled(body: bytes) -> Iterator[bytes]:
    size = UPLOAD_BYTES_PER_SECOND // 10
    for offset in range(0, len(body), size):
        yield body[offset : offset + size]
        time.sleep(0.1)


def visit(project: Project, path: str = "/", expected: str = "home", timeout: int = PATIENCE, upload: bytes = b"") -> str:
    """Returns `OK`, or what went wrong."""
    try:
        with request(project, path, timeout, {}, upload) as response:
            return OK if response.read() == expected.encode() else "wrong body"
    except (OSError, HTTPException) as error:
        return str(error)


class EventSource:
    """Reconnects with `Last-Event-ID` like a browser, and records failed requests and torn or missing events."""

    def __init__(self, project: Project, closed: threading.Event) -> None:
        self.project, self.closed = project, closed
        self.last_id, self.version = 0, ""
        self.failures: list[str] = []

    def run(self) -> None:
        while not self.closed.is_set():
            try:
                self.read_stream()
            except (OSError, HTTPException) as error:
                self.failures.append(repr(error))
            self.closed.wait(0.5)

    def read_stream(self) -> None:
        headers = {"Accept": "text/event-stream", "Last-Event-ID": str(self.last_id)}
        with request(self.project, "/events", PATIENCE, headers) as response:
            rest = b""
            while chunk := response.read1():
                *events, rest = (rest + chunk).split(b"\n\n")
                for event in events:
                    match = re.fullmatch(rf"id: {self.last_id + 1}\ndata: (v\d)", event.decode())
                    if not match:
                        raise HTTPException(f"{event!r} after event {self.last_id}")
                    self.last_id, self.version = self.last_id + 1, match[1]
                if self.closed.is_set():
                    return
            if rest:
                raise HTTPException(f"torn event {rest!r}")
