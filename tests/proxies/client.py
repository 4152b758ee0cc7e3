"""Sends a case to a proxy, and returns what the application saw and what the client got, as named values."""

import contextlib
import hashlib
import http.client
import json
import socket
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from cases import Case

Observation = dict[str, str]
# These describe one connection or one moment. A client that gets wrong framing fails, or gets the wrong body.
IGNORED = {
    "request connection", "response connection", "response date", "response keep-alive", "response server", "response transfer-encoding",
}


@dataclass
class Route:
    """The way through one proxy to one application."""

    host: str
    http_port: int
    https_port: int
    application_port: int
    certificate: Path


def observe(case: Case, route: Route, is_http2: bool) -> Observation:
    seen, lines, body = send_raw(case, route) if case.raw else send_with_curl(case, route, is_http2)
    for name, value in lines:
        key = f"response {name.lower()}"
        seen[key] = f"{seen[key]}\n{value}" if key in seen else value
    # Unless the application sets the length, its server chooses the framing by the proxy's HTTP version.
    if not any("Content-Length" in argument for argument in case.arguments):
        seen.pop("response content-length", None)
    if seen.get("response content-type") == "application/json" and body:
        report = json.loads(body)
        seen |= {f"request {name}": value for name, value in report.pop("headers").items()}
        seen |= {f"seen {name}": json.dumps(value) for name, value in report.items()}
    elif "--head" not in case.arguments:
        seen["body"] = f"{len(body)} bytes, {hashlib.sha256(body).hexdigest()}"
    return {name: value.replace(f"127.0.0.1:{route.application_port}", "APPLICATION") for name, value in seen.items() if name not in IGNORED}


def send_raw(case: Case, route: Route) -> tuple[Observation, list[tuple[str, str]], bytes]:
    with socket.create_connection(("127.0.0.1", route.http_port), timeout=120) as connection:
        connection.sendall(f"POST {case.target} HTTP/1.1\r\nHost: {route.host}\r\n".encode() + case.raw)
        response = http.client.HTTPResponse(connection)
        response.begin()
        return {"status": str(response.status)}, response.getheaders(), response.read()


def send_with_curl(case: Case, route: Route, is_http2: bool) -> tuple[Observation, list[tuple[str, str]], bytes]:
    scheme, port, version = ("https", route.https_port, "2") if is_http2 else ("http", route.http_port, "1.1")
    arguments = [argument.replace("{host}", route.host).replace("{port}", str(route.application_port)) for argument in case.arguments]
    with tempfile.NamedTemporaryFile("r") as dump:
        command = ["curl", "--disable", "--silent", "--globoff", "--noproxy", "*", "--max-time", "240", f"--http{version}", *arguments]
        command += ["--cacert", str(route.certificate), "--connect-to", f"::127.0.0.1:{port}", "--dump-header", dump.name]
        # curl uses the first of these two headers, so a case can still ask for `100 Continue`.
        command += ["--header", "Expect:", f"{scheme}://{route.host}{case.target}"]
        with subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as curl:
            assert curl.stdin and curl.stdout
            with contextlib.suppress(BrokenPipeError), curl.stdin:
                for number, part in enumerate(case.stdin):
                    time.sleep(min(number, 1))
                    curl.stdin.write(part)
            time.sleep(case.pause)
            body = curl.stdout.read()
        lines = dump.read().splitlines()
    # Trailers follow the headers.
    fields = [(name, value.strip()) for name, colon, value in (line.partition(":") for line in lines) if colon]
    statuses = [" ".join(line.split()[:2]).removeprefix(f"HTTP/{version} ") for line in lines if line.startswith("HTTP/")]
    return {"exit code": str(curl.returncode), "status": ", ".join(statuses)}, fields, body
