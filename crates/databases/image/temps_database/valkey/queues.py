"""Finds the longest lists, sorted sets and streams, in which job libraries keep their queues."""

import heapq
import time

from ..contract import Activity, Queue
from .server import Server

MAX_QUEUES = 10
MAX_NAME_BYTES = 200
# The search gives up after this time, which is enough for about 300,000 keys.
SEARCH_SECONDS = 0.5
# Looks at one batch of keys, so that it delays other clients by about a millisecond.
SCRIPT = f"""
redis.call('SELECT', ARGV[1])
local commands = {{list = 'LLEN', zset = 'ZCARD', stream = 'XLEN'}}
local batch, queues = redis.call('SCAN', ARGV[2], 'COUNT', 500), {{}}
for _, key in ipairs(batch[2]) do
    local kind = redis.call('TYPE', key).ok
    if commands[kind] then
        queues[#queues + 1] = {{redis.call(commands[kind], key), string.sub(key, 1, {MAX_NAME_BYTES}), kind}}
    end
end
return {{tonumber(batch[1]) ~= 0 and batch[1], queues}}
"""


def longest_queues(server: Server) -> Activity:
    deadline = time.monotonic() + SEARCH_SECONDS
    pending = [(int(name.removeprefix("db")), b"0") for name in server.info("keyspace")]
    longest: dict[tuple[int, bytes], Queue] = {}
    while pending and time.monotonic() < deadline:
        database, cursor = pending.pop(0)
        cursor, found = server.call("EVAL_RO", SCRIPT, 0, database, cursor)
        if cursor:
            pending.append((database, cursor))
        for length, key, kind in found:
            name = key.decode(errors="replace")
            longest[database, key] = {"name": name, "database": database, "kind": kind.decode(), "length": length}
        longest = dict(heapq.nlargest(MAX_QUEUES, longest.items(), key=lambda item: item[1]["length"]))
    return {"longest_queues": [queue for queue in longest.values() if queue["length"]], "has_unread_keys": bool(pending)}
