"""The application for gunicorn and uvicorn. The other files here do the same in their languages.

It responds with a JSON report of the request. If the request has an `X-Reply` header, it sends the response that the
header describes instead: a status, headers, and a body of so many blocks.
"""

import hashlib
import json
from collections.abc import Iterable
from typing import Any

BLOCK = b"0123456789abcdef" * 4096


def respond(method: str, target: str, headers: dict[str, str], body: bytes, **more: object) -> tuple[int, list[tuple[str, str]], list[bytes]]:
    if "x-reply" in headers:
        reply = json.loads(headers["x-reply"])
        return reply["status"], [(name, value) for name, value in reply["headers"]], [BLOCK] * reply["blocks"]
    report = {"method": method, "target": target, "headers": headers, "body": hashlib.sha256(body).hexdigest(), **more}
    return 200, [("Content-Type", "application/json")], [json.dumps(report).encode()]


def wsgi_headers(environ: dict[str, Any]) -> dict[str, str]:
    names = [name for name in environ if name.startswith(("HTTP_", "CONTENT_"))]
    return {name.removeprefix("HTTP_").lower().replace("_", "-"): environ[name] for name in names}


def wsgi(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
    request = environ["REQUEST_METHOD"], environ["RAW_URI"], wsgi_headers(environ), environ["wsgi.input"].read()
    status, headers, blocks = respond(*request, scheme=environ["wsgi.url_scheme"])
    start_response(f"{status} Status", headers)
    return [] if request[0] == "HEAD" else blocks


async def asgi(scope: dict[str, Any], receive: Any, send: Any) -> None:
    messages = [await receive()]
    while messages[-1].get("more_body"):
        messages.append(await receive())
    seen: dict[str, str] = {}
    for name, value in ((name.decode(), value.decode("latin-1")) for name, value in scope["headers"]):
        seen[name] = f"{seen[name]}\n{value}" if name in seen else value
    target = (scope["raw_path"] + b"?" + scope["query_string"]).decode("latin-1")
    body = b"".join(message.get("body", b"") for message in messages)
    status, headers, blocks = respond(scope["method"], target, seen, body, scheme=scope["scheme"])
    await send({"type": "http.response.start", "status": status, "headers": [(name.encode(), value.encode()) for name, value in headers]})
    for block in blocks:
        await send({"type": "http.response.body", "body": block, "more_body": True})
    await send({"type": "http.response.body"})
