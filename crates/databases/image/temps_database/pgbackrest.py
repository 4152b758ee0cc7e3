"""Configures and runs pgBackRest. Outside this module, only the scripts in bin/ run pgBackRest."""

import json
import shutil
import subprocess
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TypedDict, cast

from .contract import Location
from .node import Json, call
from .postgres import DATA
from .processes import RUN_DIR, VOLUME, Failure, run

# The TLS server, and what it runs for its clients, read this file.
CONFIG = Path("/etc/pgbackrest/pgbackrest.conf")
RESTORE_CONFIG = RUN_DIR / "restore.conf"
# A restore prefetches WAL segments into this directory, because fetching each segment takes several round trips.
PREFETCH_DIR = RUN_DIR / "prefetch"
PREFETCH_PROCESSES = 8
SERVER_PORT = 8432
REPOSITORY_PORT = 8433
# Has the last restorable moment, for a restore after the loss of the cluster's state.
MARKER_FILE = "restorable.json"
# What precedes the 32 bytes of an Ed25519 key in PKCS #8.
KEY_PREFIX = "302e020100300506032b657004220420"
# Strings in pgBackRest's output that mean that another process holds pgBackRest's lock. The first appears if the lock is in this
# container. The second appears if it is on the primary, in a warning next to the error "unable to find primary".
LOCK_ERRORS = ("ERROR: [050]", "[LockAcquireError]")
LOCK_WAIT_SECONDS = 60
# How long a backup waits for its WAL to be archived. It is long, because the WAL of a bulk write may be ahead in the queue.
ARCHIVE_WAIT_SECONDS = 600


@dataclass(frozen=True)
class Backup:
    label: str
    is_full: bool
    # Rounded up, in Unix milliseconds.
    ended: int
    timeline: int
    data_bytes: int
    stored_bytes: int


class Restorable(TypedDict):
    """The latest point to which the backups can be restored, as stored in the repository's MARKER_FILE."""

    marker: int
    until: int
    abandoned: list[list[int]]


def _tls(prefix: str, seed: str, name: str) -> Json:
    """Ed25519 is deterministic, so all containers of a database make the same certificate, and trust only that one."""
    der, key, certificate = (RUN_DIR / f"{name}.{suffix}" for suffix in ("der", "key", "crt"))
    if not certificate.exists():
        der.write_bytes(bytes.fromhex(KEY_PREFIX + seed))
        run("openssl", "pkey", "-inform", "DER", "-in", der, "-out", key)
        (RUN_DIR / "openssl.cnf").write_text("")
        run(
            *("openssl", "req", "-x509", "-config", RUN_DIR / "openssl.cnf", "-key", key, "-out", certificate),
            *("-subj", "/CN=temps", "-set_serial", "1", "-addext", "subjectAltName=DNS:database,DNS:origin"),
            *("-not_before", "20200101000000Z", "-not_after", "99991231235959Z"),
        )
    return {f"{prefix}-key-file": key, f"{prefix}-cert-file": certificate, f"{prefix}-ca-file": certificate}


def _remote(prefix: str, host: str, port: int, seed: str) -> Json:
    return {prefix: host, f"{prefix}-type": "tls", f"{prefix}-port": port, **_tls(prefix, seed, host)}


def _server(seed: str) -> Json:
    address = {"tls-server-address": "0.0.0.0", "tls-server-port": SERVER_PORT, "tls-server-auth": "temps=*"}
    return address | _tls("tls-server", seed, "database")


def _storage(repository: Location) -> Json:
    options = {"repo1-cipher-type": "aes-256-cbc", "repo1-cipher-pass": repository["password"]}
    if not (bucket := repository["bucket"]):
        return options | {"repo1-path": VOLUME / "repository"}
    roots = RUN_DIR / "roots.pem"
    roots.write_bytes(call("GET", "/root-certificates"))
    return options | {
        "repo1-type": "s3",
        "repo1-path": bucket["path"],
        "repo1-s3-endpoint": bucket["endpoint"].rstrip("/"),
        "repo1-s3-uri-style": "path",
        "repo1-s3-bucket": bucket["name"],
        "repo1-s3-region": bucket["region"],
        "repo1-s3-key": bucket["access_key"],
        "repo1-s3-key-secret": bucket["secret_key"],
        "repo1-storage-ca-file": roots,
    }


def _write(path: Path, options: Json, host: Json | None = None) -> None:
    common = {"lock-path": RUN_DIR / "locks", "spool-path": RUN_DIR / "spool", "compress-type": "zst"}
    logging = {"log-level-file": "off", "log-level-console": "off", "log-level-stderr": "warn", "log-timestamp": "n"}
    stanza = {"pg1-path": DATA, "pg1-socket-path": RUN_DIR, "pg1-user": "postgres", **(host or {})}
    lines = []
    # Give WAL prefetching its own lock path, so that a restore test does not hold the lock that WAL archiving needs.
    prefetch = {"archive-async": "y", "process-max": PREFETCH_PROCESSES, "lock-path": PREFETCH_DIR, "spool-path": PREFETCH_DIR}
    sections = {"global": common | logging | options, "global:archive-get": prefetch, "main": stanza}
    for name, section in sections.items():
        lines += [f"[{name}]\n", *(f"{key}={value}\n" for key, value in section.items())]
    path.write_text("".join(lines))


def configure_copy(seed: str, memory: int) -> None:
    queue = {"archive-push-queue-max": min(shutil.disk_usage(VOLUME).total // 5, 32 << 30)}
    queue["process-max"] = min(max(memory >> 28, 2), 4)
    _write(CONFIG, _server(seed) | _remote("repo1-host", "database", REPOSITORY_PORT, seed) | queue)


def configure_repository(repository: Location) -> None:
    seed, storage = repository["tls_seed"], _storage(repository)
    _write(CONFIG, _server(seed) | storage, _remote("pg1-host", "database", SERVER_PORT, seed))
    _write(RESTORE_CONFIG, storage)


def configure_origin(repository: Location) -> None:
    """A bucket is read directly, because nothing else of the origin may be left."""
    if repository["bucket"]:
        _write(RESTORE_CONFIG, _storage(repository))
    else:
        _write(RESTORE_CONFIG, _remote("repo1-host", "origin", REPOSITORY_PORT, repository["tls_seed"]))


def start_server(*prefix: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen([*prefix, "pgbackrest", "server"])


def _run(config: Path, *arguments: str, stdin: str = "") -> str:
    return run("pgbackrest", f"--config={config}", "--stanza=main", *arguments, stdin=stdin)


def list_backups() -> list[Backup]:
    """Returns the backups, the oldest first."""
    (stanza,) = json.loads(_run(RESTORE_CONFIG, "info", "--output=json"))
    for repository in stanza.get("repo", []):
        # Lower codes describe a repository that is readable, but empty.
        if repository["status"]["code"] == 99:
            raise Failure(f"cannot read the repository: {repository['status']['message']}")
    return [
        Backup(
            label=backup["label"],
            is_full=backup["type"] == "full",
            ended=(backup["timestamp"]["stop"] + 1) * 1000,
            timeline=int(backup["archive"]["start"][:8], 16),
            data_bytes=backup["info"]["size"],
            stored_bytes=backup["info"]["repository"]["delta"],
        )
        for backup in stanza["backup"]
    ]


def create_stanza(has_backups: bool = False) -> None:
    """Creates the stanza, pgBackRest's record of the database in the repository. Idempotent.

    This takes the same lock as WAL archiving. It therefore waits for any running WAL upload, and new uploads fail until it is done.
    """
    deadline = time.monotonic() + LOCK_WAIT_SECONDS
    while True:
        try:
            _run(CONFIG, "stanza-create")
            return
        except Failure as error:
            is_locked = any(code in str(error) for code in LOCK_ERRORS)
            # If backups exist, the stanza exists too, so return instead of waiting for the lock. Waiting could time out, because
            # archiving holds the lock almost constantly while there is a WAL backlog.
            if is_locked and has_backups:
                return
            if not is_locked or time.monotonic() >= deadline:
                raise
            time.sleep(0.3)


def back_up(kind: str, keep_days: int) -> None:
    options = ("--start-fast", "--repo1-bundle", "--process-max=2", f"--archive-timeout={ARCHIVE_WAIT_SECONDS}")
    _run(CONFIG, "backup", f"--type={kind}", *options, *_retention(keep_days))


def expire(keep_days: int) -> None:
    _run(CONFIG, "expire", *_retention(keep_days))


def _retention(days: int) -> tuple[str, str]:
    """Returns the retention options that allow a restore to any moment of the last `days` days.

    The newest full backup is always kept.
    """
    return "--repo1-retention-full-type=time", f"--repo1-retention-full={days}"


def restore(directory: Path, backup: Backup, target: int, timeline: int | None) -> None:
    """Without a target, PostgreSQL would take a gap in the archive for its end, and report success."""
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=target)
    recovery = ["--type=time", f"--target={moment:%Y-%m-%d %H:%M:%S.%f}+00", "--target-action=promote"]
    if timeline is not None:
        recovery.append(f"--target-timeline={timeline if timeline > backup.timeline else 'current'}")
    _run(RESTORE_CONFIG, "restore", f"--pg1-path={directory}", f"--set={backup.label}", "--process-max=2", *recovery)


def write_marker(marker: Restorable, config: Path = RESTORE_CONFIG) -> None:
    _run(config, "repo-put", "--raw", MARKER_FILE, stdin=json.dumps(marker))


def read_marker(config: Path = RESTORE_CONFIG) -> Restorable | None:
    if MARKER_FILE not in _run(config, "repo-ls").split():
        return None
    return cast(Restorable, json.loads(_run(config, "repo-get", "--raw", MARKER_FILE)))


def advance_marker(marker: int, until: int) -> None:
    """Updates the latest restorable time in the repository's MARKER_FILE. Called on the primary.

    Does nothing before the first backup, when the file does not exist yet.
    """
    saved = read_marker(CONFIG)
    if saved and saved["until"] < until:
        write_marker(Restorable(marker=marker, until=until, abandoned=saved["abandoned"]), CONFIG)
