"""The ways in which Temps may differ from nginx, each with the value that it must have instead."""

import re
from dataclasses import dataclass

from client import Observation

# Stands for a header or another value that is missing.
NONE = "(none)"
AS_CADDY = None


@dataclass
class Difference:
    # The first cell of its row in docs/reference/routes.md.
    row: str
    # Regular expressions.
    cases: str
    names: str
    expected: str | None


DIFFERENCES: list[Difference] = [
    Difference("added headers", ".*", "request x-forwarded-host", AS_CADDY),
    # Caddy streams a body without a length, and at times loses the response of Django, which does not read it.
    Difference("added headers", ".*", "request x-forwarded-host", r"django\.example\.com"),
    Difference("added headers", "(?!host-with-port).*", "request x-forwarded-port", "80|443"),
    Difference("added headers", "host-with-port", "request x-forwarded-port", "8443"),
    Difference("added headers", ".*", "(request|response) x-request-id", "[0-9a-f-]{36}"),
    Difference("`Host`", "host-with-port", "request host|seen url", AS_CADDY),
    Difference("a client's forwarding headers", "forged-origin", "request x-forwarded-for", AS_CADDY),
    Difference("a client's forwarding headers", "forged-origin", "request forwarded", re.escape(NONE)),
    Difference("hop-by-hop headers", "hop-by-hop", "request (x-hop|proxy-authorization)", AS_CADDY),
    Difference("underscores in header names", "underscore", "request x[-_]token", AS_CADDY),
    Difference("several `Cookie` headers", "repeated-cookie", "request cookie", "a=1; b=2"),
    Difference("size limits", "large-upload|large-header", ".*", AS_CADDY),
    Difference("size limits", "large-upload", "request x-real-ip", r"127\.0\.0\.1"),
    Difference("response trailers", "response-trailer", "response (trailer|x-sum)", AS_CADDY),
    Difference("`Content-Type` of a 204", "no-content", "response content-type", AS_CADDY),
    Difference("`X-Accel-*`", "accel|accel-redirect", ".*", AS_CADDY),
    Difference("`Location`", "own-address-redirect", "response location", AS_CADDY),
]


def explain(case: str, name: str, temps: Observation, caddy: Observation) -> Difference | None:
    """Returns the entry that allows the value that Temps has."""
    value = temps.get(name, NONE)
    for entry in DIFFERENCES:
        is_expected = value == caddy.get(name, NONE) if entry.expected is AS_CADDY else re.fullmatch(entry.expected, value)
        if is_expected and re.fullmatch(entry.cases, case) and re.fullmatch(entry.names, name):
            return entry
    return None
