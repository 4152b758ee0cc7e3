"""Byte streams between sockets."""

import contextlib
import os
import socket
from functools import partial

from .node import SOCKET
from .processes import background

STORE_PORT = 8500
BUFFER_BYTES = 1 << 16


def _pump(source: int, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while chunk := os.read(source, BUFFER_BYTES):
            target.sendall(chunk)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def serve_store() -> None:
    """Forwards a local TCP port to the node's Unix socket, because Patroni can reach the Consul API only over TCP."""
    forward_port(("127.0.0.1", STORE_PORT), SOCKET)


def forward_port(address: tuple[str, int], socket_path: str) -> None:
    listener = socket.create_server(address)

    def forward(client: socket.socket) -> None:
        # Each socket is closed when neither direction refers to it any more.
        with contextlib.suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            server = socket.socket(socket.AF_UNIX)
            server.connect(socket_path)
            background(lambda: _pump(client.fileno(), server))
            _pump(server.fileno(), client)

    def accept() -> None:
        while True:
            background(partial(forward, listener.accept()[0]))

    background(accept)
