"""The corpus: each case is a request that curl sends over HTTP/1.1, and over HTTP/2 with TLS."""

import json
from dataclasses import dataclass, field

BLOCK_BYTES = 65536


@dataclass
class Case:
    # Arguments of curl.
    arguments: list[str] = field(default_factory=list)
    target: str = "/page"
    # The parts of curl's input, with a pause of a second between them.
    stdin: list[bytes] = field(default_factory=list)
    # Seconds for which the client does not read the response.
    pause: int = 0
    # The rest of a request after its Host header, for what curl cannot send. It goes only over HTTP/1.1.
    raw: bytes = b""


def headers(*lines: str) -> list[str]:
    return [argument for line in lines for argument in ["--header", line]]


def reply(status: int, *lines: str, blocks: int = 0, trailer: str = "") -> list[str]:
    """Asks the application for this response; see apps/echo.py."""
    return headers("X-Reply: " + json.dumps({"status": status, "headers": [line.split(": ", 1) for line in lines], "blocks": blocks, "trailer": trailer}))


# curl sends its input without a length.
STREAM = ["--request", "POST", "--upload-file", "-"]
FORM = [*STREAM, *headers("Content-Type: application/x-www-form-urlencoded")]
MULTIPART = [*STREAM, *headers("Content-Type: multipart/form-data; boundary=b")]
FILE_PART = b'--b\r\nContent-Disposition: form-data; name="file"; filename="a"\r\n\r\n' + bytes(range(256)) * 2000 + b"\r\n--b--\r\n"
EXPECT = headers("Expect: 100-continue")

CASES = {
    "get": Case(),
    "head": Case(["--head", *reply(200, f"Content-Length: {BLOCK_BYTES}", blocks=1)]),
    "options": Case(["--request", "OPTIONS", *headers("Origin: https://other.test")]),
    "webdav": Case(["--request", "PROPFIND", "--data", "<a/>"]),
    "odd-target": Case(["--path-as-is"], "/a//b/../c%20%C3%A9;d=1?e=%2F&&f=[1]+2"),
    # Request bodies.
    "form": Case(["--data", "a=1&b=%C3%A9"]),
    "empty-post": Case(["--data", ""]),
    "post-without-body": Case(["--request", "POST"]),
    "get-with-body": Case(["--request", "GET", "--data", "a=1"]),
    "delete-with-body": Case(["--request", "DELETE", "--data", "a=1"]),
    "expect": Case([*EXPECT, "--data", "a=1"]),
    "encoded-body": Case([*headers("Content-Encoding: gzip"), "--data", "a=1"]),
    "streamed-form": Case(FORM, stdin=[b"a=1"]),
    "streamed-nothing": Case(FORM, stdin=[b""]),
    "streamed-file": Case(MULTIPART, stdin=[FILE_PART]),
    "streamed-slowly": Case(FORM, stdin=[b"a=1", b"&b=2"]),
    "streamed-expect": Case([*FORM, *EXPECT], stdin=[b"a=1"]),
    "large-upload": Case(["--data-binary", "@-", *headers("Content-Type: text/plain")], stdin=[b"x" * 3_000_000]),
    "request-trailer": Case(raw=b"Transfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n3\r\na=1\r\n0\r\nX-Sum: 1\r\n\r\n"),
    # Request headers.
    "credentials": Case(headers("Authorization: Bearer a", "Cookie: a=1; b=2")),
    "repeated-header": Case(headers("X-List: 1", "X-List: 2")),
    "repeated-cookie": Case(headers("Cookie: a=1", "Cookie: b=2")),
    "odd-values": Case(headers("X-Empty;", "X-Text: é", "X-Long: " + "x" * 4000)),
    "conditions": Case(headers("Range: bytes=1-2", 'If-Range: "b"', 'If-None-Match: "a"', "Accept-Encoding: gzip, br")),
    "underscore": Case(headers("X_Token: 1")),
    "host-with-port": Case(headers("Host: {host}:8443")),
    "forged-origin": Case(headers("X-Forwarded-For: 192.0.2.1", "X-Real-IP: 192.0.2.1", "X-Forwarded-Proto: https", "Forwarded: for=192.0.2.1")),
    "hop-by-hop": Case(raw=b"Connection: X-Hop\r\nX-Hop: 1\r\nKeep-Alive: 5\r\nProxy-Authorization: Basic YTpi\r\nContent-Length: 0\r\n\r\n"),
    # Responses.
    "sized": Case(reply(200, f"Content-Length: {8 * BLOCK_BYTES}", "Content-Type: text/html", blocks=8)),
    "unsized": Case([*reply(200, "Content-Type: text/csv", blocks=8), *headers("Accept-Encoding: gzip")]),
    "no-content": Case(reply(204)),
    "not-modified": Case(reply(304, 'ETag: "a"')),
    "partial": Case(reply(206, f"Content-Range: bytes 0-{BLOCK_BYTES - 1}/100000", blocks=1)),
    "unauthorized": Case(reply(401, 'WWW-Authenticate: Basic realm="a"', blocks=1)),
    "server-error": Case(reply(503, "Retry-After: 1", blocks=1)),
    "cookies": Case(reply(200, "Set-Cookie: a=1; Expires=Fri, 01 Jan 2100 00:00:00 GMT", "Set-Cookie: b=2; Path=/; Secure")),
    "large-header": Case(reply(200, "X-Long: " + "x" * 6000)),
    "response-trailer": Case([*reply(200, blocks=1, trailer="1"), *headers("TE: trailers")]),
    "accel": Case(reply(200, "X-Accel-Buffering: no", blocks=1)),
    "accel-redirect": Case(reply(200, "X-Accel-Redirect: /internal")),
    # Redirects. Apache itself redirects to the directory.
    "relative-redirect": Case(reply(302, "Location: ../next?a=%20")),
    "absolute-redirect": Case([*reply(308, "Location: http://other.test:81/next"), "--data", "a=1"]),
    "directory": Case(target="/directory"),
    "own-address-redirect": Case(reply(302, "Location: http://127.0.0.1:{port}/next")),
    # Longer than the timeouts of Puma and gunicorn, and larger than the buffers of the sockets.
    "paused-download": Case(reply(200, blocks=256), pause=45),
}
