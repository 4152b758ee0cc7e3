"""The example shop, which also keeps the set of its orders in Valkey."""

import os
from wsgiref.types import StartResponse, WSGIEnvironment

import redis
import web
from redis.backoff import ConstantBackoff
from redis.retry import Retry

# A change of the primary closes all connections, so the client must reconnect.
valkey = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(ConstantBackoff(0.5), 20))


def application(request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    if request["PATH_INFO"] == "/orders/count-in-valkey":
        status, text = "200 OK", str(valkey.scard("orders"))
    else:
        status, text = web.respond(request["REQUEST_METHOD"], request["PATH_INFO"])
    if status == "201 Created":
        valkey.sadd("orders", text)
    start_response(status, [("Content-Type", "text/plain; charset=utf-8")])
    return [f"{text}\n".encode()]
