"""What the three services have in common."""

from collections.abc import Callable
from urllib.request import urlopen
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment


def serve(home_page: Callable[[], str]) -> WSGIApplication:
    """Returns an application with a home page, and with /up for the health check."""
    pages: dict[str, Callable[[], str]] = {"/": home_page, "/up": lambda: "up"}

    def application(request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
        page = pages.get(request["PATH_INFO"])
        text = page() if page else "not found"
        start_response("200 OK" if page else "404 Not Found", [("Content-Type", "text/plain; charset=utf-8")])
        return [text.encode()]

    return application


def ask(link: str) -> str:
    """Returns the home page of the service that `[network] links` calls `link`."""
    with urlopen(f"http://{link}/", timeout=10) as response:
        return str(response.read().decode())
