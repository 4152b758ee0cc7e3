"""Keeps RDB files in a restic repository, on a volume or in a bucket."""

import contextlib
import hmac
import json
import os
import shutil
import subprocess
import tempfile
import time
from http.client import HTTPConnection, HTTPResponse
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import IO

from ..contract import Location, Origin, StoredBackups, ValkeyBackups
from ..node import Node, call
from ..processes import EXPECTED_ERRORS, RUN_DIR, VOLUME, Failure, background, one_line, write_atomically

PORT = 8432
# During a restore, connections to this address are forwarded to the backup container of the database being restored from.
ORIGIN_ADDRESS = ("origin", 8433)
ORIGIN_ATTEMPTS = 15
FILE_NAME = "dump.rdb"
NO_REPOSITORY_CODE = 10
# Timeout for restic commands that transfer little data. Without it, restic would retry an unreachable bucket for 15 minutes.
LIST_SECONDS = 45
TRANSFER_SECONDS = 6 * 60 * 60


class MissingRepository(Failure):
    pass


class Repository:
    def __init__(self, location: Location) -> None:
        self._options = ["--quiet", "--no-cache"]
        self._variables = {"RESTIC_PASSWORD": location["password"], "RESTIC_REPOSITORY": str(VOLUME / "repository")}
        if bucket := location["bucket"]:
            roots = RUN_DIR / "roots.pem"
            write_atomically(roots, call("GET", "/root-certificates").decode())
            self._options += ["--option=s3.bucket-lookup=path", f"--option=s3.region={bucket['region']}"]
            self._variables |= {
                "RESTIC_REPOSITORY": f"s3:{bucket['endpoint'].rstrip('/')}/{bucket['name']}{bucket['path']}",
                "SSL_CERT_FILE": str(roots),
                "AWS_ACCESS_KEY_ID": bucket["access_key"],
                "AWS_SECRET_ACCESS_KEY": bucket["secret_key"],
            }

    def snapshots(self) -> dict[int, str]:
        """Maps each snapshot's time in milliseconds, which is stored as its tag, to the snapshot's ID."""
        listed = json.loads(self._restic("snapshots", "--no-lock", "--json", seconds=LIST_SECONDS))
        return {int(snapshot["tags"][0]): snapshot["id"] for snapshot in listed}

    def save(self, path: Path, taken_at: int, keep_days: int) -> StoredBackups:
        """Saves an RDB file, applies the retention, and returns the repository's new status."""
        try:
            self._unlock()
        except MissingRepository:
            self._restic("init", seconds=LIST_SECONDS)
        with path.open("rb") as file:
            self._restic("backup", "--stdin", f"--stdin-filename={FILE_NAME}", f"--tag={taken_at}", stdin=file)
        self._forget(keep_days, "--prune")
        return self._status()

    def free_space(self, keep_days: int) -> StoredBackups:
        """Deletes expired snapshots and data left by failed backups. Skips repacking, which would need free disk space."""
        self._unlock()
        self._forget(keep_days)
        self._restic("prune", "--max-repack-size=0")
        return self._status()

    def _unlock(self) -> None:
        """Removes all of restic's locks.

        This is safe because only this container writes to the repository, so any lock was left by an interrupted command.
        """
        self._restic("unlock", "--remove-all", seconds=LIST_SECONDS)

    def _forget(self, keep_days: int, *options: str) -> None:
        """Removes expired snapshots.

        restic measures a snapshot's age relative to the newest snapshot, so old snapshots stop expiring while backups keep failing.
        """
        self._restic("forget", "--group-by=", "--keep-within=24h", f"--keep-within-daily={keep_days}d", *options)

    def _status(self) -> StoredBackups:
        times, stats = self.snapshots(), json.loads(self._restic("stats", "--no-lock", "--json", "--mode=raw-data"))
        return {"oldest": min(times, default=None), "newest": max(times, default=None), "bytes": stats["total_size"]}

    def read(self, target: int | None, file: IO[bytes]) -> int:
        """Writes the newest snapshot taken at or before `target` to `file`, and returns the snapshot's time."""
        snapshots = self.snapshots()
        taken_at = max((at for at in snapshots if target is None or at <= target), default=None)
        if taken_at is None:
            raise Failure("there is no backup from that time or before it")
        self._restic("dump", "--no-lock", snapshots[taken_at], FILE_NAME, stdout=file)
        return taken_at

    def _restic(
        self, *arguments: str, stdin: IO[bytes] | None = None, stdout: IO[bytes] | None = None, seconds: int = TRANSFER_SECONDS
    ) -> bytes:
        command = ["timeout", str(seconds), "restic", *self._options, *arguments]
        variables, output = os.environ | self._variables, stdout or subprocess.PIPE
        result = subprocess.run(command, env=variables, stdin=stdin, stdout=output, stderr=subprocess.PIPE, check=False)
        if result.returncode != 0:
            kind = MissingRepository if result.returncode == NO_REPOSITORY_CODE else Failure
            raise kind(f"restic {arguments[0]}: {result.stderr.decode(errors='replace').strip() or 'timed out'}")
        return result.stdout


def restore(origin: Origin, path: Path) -> int:
    """Downloads a snapshot of the original database to `path`, and returns the snapshot's time.

    If the backups are in a bucket, reads the bucket directly, because the original database may no longer be running. Otherwise,
    downloads from that database's backup container.
    """
    if not (location := origin["repository"]):
        raise Failure("the database to restore has been removed")
    with path.open("wb") as file:
        if location["bucket"]:
            return Repository(location).read(origin["target"], file)
        with contextlib.closing(HTTPConnection(*ORIGIN_ADDRESS, timeout=TRANSFER_SECONDS)) as connection:
            response = _request_snapshot(connection, origin["target"], location["password"])
            if response.status != 200:
                raise Failure(response.read().decode())
            shutil.copyfileobj(response, file)
            return int(response.headers["Taken-At"])


def _request_snapshot(connection: HTTPConnection, target: int | None, password: str) -> HTTPResponse:
    """Requests a snapshot from the original database's backup container.

    Retries, because the edge proxies may not have a route to that container yet when this copy starts.
    """
    for _ in range(ORIGIN_ATTEMPTS):
        with contextlib.suppress(ConnectionError):
            connection.request("GET", f"/{target or ''}", headers={"Password": password})
            return connection.getresponse()
        connection.close()
        time.sleep(1)
    raise Failure("the repository of the backups does not respond")


def serve(node: Node[ValkeyBackups]) -> None:
    """Starts an HTTP server from which new databases download a snapshot when they are restored from this database."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            location = node.instructions["repository"]
            if not hmac.compare_digest(self.headers.get("Password", "").encode(), location["password"].encode()):
                self.send_error(403)
                return
            with tempfile.TemporaryFile() as file:
                try:
                    taken_at = Repository(location).read(int(self.path[1:]) if self.path[1:] else None, file)
                except EXPECTED_ERRORS as error:
                    self.send_response(500)
                    self.end_headers()
                    self.wfile.write(one_line(error).encode())
                    return
                self.send_response(200)
                self.send_header("Taken-At", str(taken_at))
                self.end_headers()
                file.seek(0)
                shutil.copyfileobj(file, self.wfile)

    background(ThreadingTCPServer(("", PORT), Handler).serve_forever)
