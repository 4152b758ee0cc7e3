"""A gRPC server that returns each message, or raises an exception in the broken version."""

import os
from concurrent.futures import ThreadPoolExecutor

import grpc


def echo(message: bytes, _context: object) -> bytes:
    if os.environ["VERSION"] == "broken":
        raise KeyError(message)
    return message


handler = grpc.method_handlers_generic_handler("test.Echo", {"Echo": grpc.unary_unary_rpc_method_handler(echo)})
server = grpc.server(ThreadPoolExecutor(4), [handler])
server.add_insecure_port(f"127.0.0.1:{os.environ['PORT']}")
server.start()
server.wait_for_termination()
