"""The packages of Temps, and the stand-ins for images of a registry."""

import fcntl
import functools
import hashlib
import os
import re
import shutil
from pathlib import Path

from .host import CHECKOUT, PROGRAMS, TARGET, TOOLS, WORK, conda_program, run


@functools.cache
def packages() -> Path:
    """Returns a directory like dist/ for the program under test."""
    return _pack("current", CHECKOUT, PROGRAMS / "temps")


def released_program(version: str) -> Path:
    for program in filter(None, os.environ.get("TEMPS_RELEASED", "").split(":")):
        if version in run([program, "--version"]).stdout.split():
            return Path(program)
    raise RuntimeError(f"TEMPS_RELEASED does not list version {version}")


@functools.cache
def released_packages(version: str) -> Path:
    """Returns a directory like dist/ for a released version, made with the packaging files of its time."""
    lines = (CHECKOUT / "tests/released/commits").read_text().splitlines()
    commit = dict(line.split() for line in lines if not line.startswith("#"))[version]
    if run(["git", "-C", CHECKOUT, "cat-file", "-e", commit], check=False).returncode != 0:
        raise RuntimeError(f"the packaging files of {version} cannot be fetched from a checkout without history")
    archive, source = WORK / f"{version}.tar", WORK / f"{version}-source"
    # Take the whole commit, because the packages have the manual, whose pages come from all over it.
    run(["git", "-C", CHECKOUT, "archive", "--output", archive, commit])
    run(["tar", "-xf", archive, f"--one-top-level={source}"])
    return _pack(version.replace(".", "-"), source, released_program(version))


def debian_image() -> Path:
    """Returns an archive for `docker load`."""
    return Path(os.environ["SERVERS_DATABASE_IMAGE"])


@functools.cache
def restic_image() -> Path:
    """Returns an archive for `docker import`."""
    root, restic = WORK / "restic", conda_program("restic")
    run(["install", "-D", restic, root / "usr/bin/restic"])
    # List the shell's libraries too, because restic needs the dynamic loader, which ldd shows only for the
    # shell.
    libraries = re.findall(r"(/\S+) \(", run(["ldd", "/bin/sh", restic], check=False).stdout)
    for path in ["/bin/sh", "/bin/busybox", *libraries]:
        run(["install", "-D", path, f"{root}{path}"])
    for name in ["chroot", "cp", "rm", "sleep", "sync"]:
        (root / "bin" / name).symlink_to("busybox")
    (root / "tmp").mkdir(exist_ok=True)
    return Path(shutil.make_archive(str(root), "tar", root))


def _pack(name: str, source: Path, program: Path) -> Path:
    script = source / "scripts/package"
    digest = hashlib.sha256()
    for path in [program, script, source / "scripts/sign", *sorted((source / "packaging").rglob("*"))]:
        if path.is_file():
            digest.update(path.read_bytes())
    cache = TOOLS / f"packages-{name}"
    entry = cache / digest.hexdigest()
    with cache.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not entry.exists():
            shutil.rmtree(cache, ignore_errors=True)
            # A released version's script shares this checkout's tools.
            run(["env", f"CARGO_TARGET_DIR={TARGET}", script, "--program", program, "--output", cache / "new"])
            (cache / "new").rename(entry)
        # Return a copy, because another run may replace the cache entry.
        return Path(shutil.copytree(entry, WORK / cache.name))
