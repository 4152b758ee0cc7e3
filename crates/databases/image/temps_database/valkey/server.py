"""Starts Valkey, and sends commands to it."""

import re
import subprocess
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ..contract import ValkeyCopy
from ..node import Json
from ..processes import RUN_DIR, VOLUME, Failure, run

SOCKET = str(RUN_DIR / "valkey.sock")
# The port for applications. It is open only on the primary.
PORT = 6379
# The port for the other copies, their Sentinels and the backup container. It is forwarded to the Unix socket.
PEER_PORT = 6380
# The host name for reaching the database's other containers. The port number selects the container.
HOST = "database"

# Applications get no admin commands, because reading the configuration would reveal the replication password.
APPLICATION_RULES = "~* &* +@all -@admin -migrate +client|list +client|unblock +lastsave +monitor +role +slowlog"
SENTINEL_RULES = (
    "&__sentinel__:hello +ping +info +role +subscribe +publish +multi +exec +slaveof +replicaof"
    " +config|rewrite +client|setname +client|kill"
)


class Server:
    """A Valkey client that several threads can share."""

    def __init__(self, timeout: float = 5, **options: Any) -> None:
        # Retry once, because Sentinel closes all of a server's connections when it promotes or demotes that server.
        retry = Retry(NoBackoff(), 1, (redis.ConnectionError,))
        self._client: Any = redis.Redis(socket_timeout=timeout, retry=retry, encoding_errors="replace", **options)

    @classmethod
    def local(cls, instructions: ValkeyCopy) -> "Server":
        return cls(unix_socket_path=SOCKET, username="admin", password=instructions["passwords"]["admin"])

    def call(self, *command: object) -> Any:
        try:
            return self._client.execute_command(*command)
        except redis.RedisError as error:
            raise Failure(f"{command[0]}: {error}") from None

    def info(self, *sections: str) -> Json:
        return dict(self.call("INFO", *sections))

    def configure(self, name: str, value: object) -> None:
        self.call("CONFIG SET", name, value)

    def disconnect_applications(self) -> None:
        self.configure("port", 0)
        self.call("CLIENT KILL", "USER", "default")


def launch(settings: str, *prefix: str, output: int | None = None) -> subprocess.Popen[bytes]:
    """Starts Valkey with its settings on stdin.

    There is deliberately no configuration file, so that a role assigned by Sentinel does not survive a restart.
    """
    process = subprocess.Popen([*prefix, "valkey-server", "-"], stdin=subprocess.PIPE, stdout=output)
    assert process.stdin
    with process.stdin:
        process.stdin.write(f'port 0\nsave ""\n{settings}\n'.encode())
    return process


def copy_settings(instructions: ValkeyCopy) -> str:
    """Returns a copy's Valkey configuration. Every copy starts as a standby that Sentinel is not allowed to promote."""
    passwords, limit, is_cache = instructions["passwords"], instructions["max_data_bytes"], instructions["is_cache"]
    return f"""
        unixsocket {SOCKET}
        dir {VOLUME}
        appendonly {"no" if is_cache else "yes"}
        appendfsync everysec
        dbfilename clone.rdb
        repl-diskless-load {"flush-before-load" if is_cache else "disabled"}
        shutdown-on-sigterm force
        maxmemory {limit}
        maxmemory-policy {"allkeys-lru" if is_cache else "noeviction"}
        maxmemory-clients {limit // 2}
        client-output-buffer-limit replica {limit // 2} 0 0
        repl-backlog-size {limit // 16}
        repl-diskless-sync-delay 0
        replicaof {HOST} {instructions["followed_port"]}
        replica-priority 0
        replica-announce-ip {HOST}
        replica-announce-port {instructions["ports"][0]}
        primaryuser replicator
        primaryauth {passwords["replicator"]}
        user default on {APPLICATION_RULES}
        user admin on >{passwords["admin"]} ~* &* +@all
        user replicator on >{passwords["replicator"]} +ping +replconf +sync +psync
        user sentinel on {SENTINEL_RULES}
    """


def save_dump(password: str, path: Path, *address: str) -> None:
    """Downloads an RDB snapshot over the replication protocol. `address` contains the connection options for valkey-cli."""
    login = f"REDISCLI_AUTH={password}"
    path.unlink(missing_ok=True)
    try:
        run("env", login, "timeout", "1h", "valkey-cli", *address, "--user", "replicator", "--rdb", path)
    except Failure as error:
        raise Failure(f"the primary sent no snapshot: {str(error).splitlines()[-1]}") from None


def check_dump(path: Path, max_bytes: int | None = None) -> None:
    """Validates an RDB file's values and checksum. Also fails if the server that saved it used more than `max_bytes` of memory."""
    result = subprocess.run(["valkey-check-rdb", path], capture_output=True, text=True, errors="replace", check=False)
    if result.returncode != 0:
        reason = result.stdout.rpartition("ERROR DETECTED ---")[2].strip().partition("\n")[0]
        raise Failure(
            f"this is not a complete RDB file of Valkey 8, or of Redis up to 7.2: {reason}\n"
            "decompress the file if it is compressed, or else save it again"
        )
    used = re.search(r"used-mem = '(\d+)'", result.stdout)
    if used and max_bytes and int(used[1]) > max_bytes:
        raise Failure(f"the data does not fit; the database needs --memory {(int(used[1]) >> 19) + 1}M or more")
