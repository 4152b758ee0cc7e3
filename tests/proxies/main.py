"""Compares Temps with nginx for each case, application and protocol. See `run`."""

import asyncio
import contextlib
import shutil
import signal
import sys
import tempfile
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cases import CASES
from client import Observation, Route, observe
from cluster import until
from differences import DIFFERENCES, NONE, explain
from servers import Servers

REFERENCE = Path(__file__).parents[2] / "docs/reference/routes.md"
# The observations of each proxy, by application and protocol.
Results = dict[tuple[str, str], dict[str, Observation]]


async def send(name: str, routes: dict[str, dict[str, Route]]) -> Results:
    """Sends a case along all routes at once."""

    async def through(proxies: dict[str, Route], protocol: str) -> dict[str, Observation]:
        requests = [asyncio.to_thread(observe, CASES[name], route, protocol == "HTTP/2") for route in proxies.values()]
        return dict(zip(proxies, await asyncio.gather(*requests), strict=True))

    keys = [(application, protocol) for application in routes for protocol in (["HTTP/1.1"] if CASES[name].raw else ["HTTP/1.1", "HTTP/2"])]
    return dict(zip(keys, await asyncio.gather(*(through(routes[application], protocol) for application, protocol in keys)), strict=True))


def compare(case: str, results: Results, used_rows: set[str]) -> list[str]:
    """Returns the differences that are not listed, and adds the others to `used_rows`."""
    places: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for (application, protocol), seen in results.items():
        nginx, caddy = seen["nginx"], seen["caddy"]
        for proxy, temps in seen.items():
            for name in sorted(nginx | temps) if proxy.startswith("temps") else []:
                if temps.get(name) == nginx.get(name):
                    continue
                if entry := explain(case, name, temps, caddy):
                    used_rows.add(entry.row)
                    continue
                values = [repr(observation.get(name, NONE)[:80]) for observation in (temps, nginx, caddy)]
                places["{}: {} is {}, with nginx {}, with Caddy {}".format(case, name, *values)][application].append(protocol + proxy.removeprefix("temps"))
    return [f"{difference} ({'; '.join(map(describe, where.items()))})" for difference, where in places.items()]


def describe(place: tuple[str, list[str]]) -> str:
    application, ways = place
    return application if len(ways) == 4 else f"{application}: {', '.join(ways)}"


async def test(servers: Servers, names: list[str]) -> list[str]:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(64))
    routes = await servers.start()

    async def all_serve() -> bool:
        return all(seen["status"] == "200" for proxies in (await send("get", routes)).values() for seen in proxies.values())

    await until("every proxy to serve every application", all_serve)
    used_rows: set[str] = set()
    failures = [failure for name in names or CASES for failure in compare(name, await send(name, routes), used_rows)]
    table = REFERENCE.read_text().partition("## Differences from nginx")[2].partition("\n## ")[0]
    rows = {line.split("|")[1].strip() for line in table.splitlines() if line.startswith("| ")} - {"subject"}
    failures += [f"only one of differences.py and {REFERENCE.name} has {row!r}" for row in rows ^ {entry.row for entry in DIFFERENCES}]
    return failures + [f"no case shows the difference {row!r}" for row in rows - used_rows if not names]


def main(program: str, *names: str) -> int:
    if unknown := set(names) - set(CASES):
        sys.exit(f"unknown case: {', '.join(unknown)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    root = Path(tempfile.mkdtemp(prefix="temps-proxies-")).resolve()
    print(f"The logs are in {root}, and stay there after a failure.", flush=True)
    with contextlib.ExitStack() as stack:
        failures = asyncio.run(test(Servers(program, root, stack), list(names)))
    print(*failures, f"{len(names or CASES)} cases, {len(failures)} failures", sep="\n")
    if not failures:
        shutil.rmtree(root)
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
