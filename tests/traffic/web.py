"""Scenarios for processes that serve HTTP. Each returns its counts, or raises `Failed`."""

import asyncio
import hashlib
import os
import threading
from datetime import datetime

import grpc
from clients import OK, PATIENCE, EventSource, steadily, visit
from project import SHORT_WATCH, Project, SingleNode, check, wait_for

GUNICORN = "gunicorn shop:app --bind 127.0.0.1:$PORT --workers 1 --worker-class sync"
MAX_ROLLOUT_SECONDS = 45


async def failing_grpc(cluster: SingleNode) -> str:
    project = Project(cluster, "python")
    settings = """
        [processes.web]
        command = "python3 echo.py"
        protocol = "h2c"
    """
    await project.deploy("v1", settings + SHORT_WATCH)
    options = [("grpc.default_authority", project.host), ("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(f"127.0.0.1:{project.port}", options) as channel:
        echo = channel.unary_unary("/test.Echo/Echo")

        def call() -> str:
            try:
                return OK if echo(b"hello", timeout=PATIENCE) == b"hello" else "wrong message"
            except grpc.RpcError as error:
                return str(error.code().name)

        async with steadily(call, per_second=10) as calls:
            deployment = await project.deploy("broken", settings, "rolled_back")
        check(call() == OK, "calls still fail after the rollback")
    errors = (await project.receipt(deployment))["errors"]
    counts = f"rolled back; calls {dict(calls)}; {errors} errors in the receipt"
    check(set(calls) == {OK, "UNKNOWN"} and errors == calls["UNKNOWN"], counts)
    return counts


async def uploads(cluster: SingleNode) -> str:
    project = Project(cluster, "python")
    settings = f"""
        [processes.web]
        command = "{GUNICORN}"
    """
    await project.deploy("v1", settings + SHORT_WATCH)

    def upload() -> str:
        body = os.urandom(2_000_000)
        return visit(project, "/upload", hashlib.sha256(body).hexdigest(), upload=body)

    async with steadily(lambda: visit(project), per_second=2) as visits:
        results = await asyncio.gather(*(asyncio.to_thread(upload) for _ in range(3)))
    counts = f"uploads {results}; visits {dict(visits)}"
    check({*results, *visits} == {OK}, counts)
    return counts


async def streams(cluster: SingleNode) -> str:
    project = Project(cluster, "node")
    settings = """
        [processes.web]
        command = "node events.js"
        instances = 3
    """
    await project.deploy("v1", settings + SHORT_WATCH)
    closed = threading.Event()
    sources = [EventSource(project, closed) for _ in range(30)]
    readers = asyncio.gather(*(asyncio.to_thread(source.run) for source in sources))
    try:
        async with steadily(lambda: visit(project), per_second=2) as visits:
            await wait_for("events of v1", lambda: all(source.version == "v1" for source in sources))
            deployment = await project.deploy("v2", settings + SHORT_WATCH)
            await wait_for("events of v2", lambda: all(source.version == "v2" for source in sources))
    finally:
        closed.set()
        await readers
    removals = [event["time"] for event in deployment["events"] if "Old container removed" in event["text"]]
    check(len(removals) == 3, f"{len(removals)} of 3 old instances were removed")
    seconds = (datetime.fromisoformat(removals[-1]) - datetime.fromisoformat(deployment["created_at"])).total_seconds()
    failures = [failure for source in sources for failure in source.failures]
    errors = (await project.receipt(deployment))["errors"]
    counts = (
        f"rollout in {seconds:.0f} s (limit {MAX_ROLLOUT_SECONDS} s); {sum(source.last_id for source in sources)} events; "
        f"{len(failures)} broken streams; visits {dict(visits)}; {errors} errors in the receipt"
    )
    check(seconds < MAX_ROLLOUT_SECONDS and not failures and not errors and set(visits) == {OK}, "; ".join([counts, *failures[:5]]))
    return counts


async def slow_report(cluster: SingleNode) -> str:
    log = cluster.root / "reports.log"
    log.touch()
    project = Project(cluster, "python", REPORT_LOG=str(log))
    settings = f"""
        [processes.web]
        command = "{GUNICORN}"
        instances = 2
    """
    await project.deploy("v1", settings + SHORT_WATCH)
    async with steadily(lambda: visit(project), per_second=2) as visits:
        result = await asyncio.to_thread(visit, project, "/report", "report", timeout=60)
    runs = log.read_text().split()
    counts = f"report {result}, run by {runs}; visits {dict(visits)}"
    check(len(runs) == 1 and {result, *visits} == {OK}, counts)
    return counts
