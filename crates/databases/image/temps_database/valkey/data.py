"""Manages a copy's data files, and tracks whether they have ever contained the complete database."""

import os
import shutil
from pathlib import Path

from ..contract import PartReport, ValkeyCopy
from ..node import Node
from ..processes import VOLUME, run
from . import repository
from .server import check_dump

DIRECTORY = VOLUME / "appendonlydir"
MANIFEST = "appendonly.aof.manifest"
# A file that marks the data as complete. Valkey's own files cannot show that, because it creates empty ones if it finds none.
MARKER = "complete"


def is_complete() -> bool:
    return (DIRECTORY / MARKER).exists() and (DIRECTORY / MANIFEST).exists()


def mark_complete() -> None:
    (DIRECTORY / MARKER).touch()
    run("sync", DIRECTORY / MARKER, DIRECTORY, VOLUME)


def prepare(node: Node[ValkeyCopy], report: PartReport) -> None:
    for leftover in [*VOLUME.glob("*.rdb"), *VOLUME.glob("temp-*")]:
        leftover.unlink()
    for file in DIRECTORY.glob("*.incr.aof"):
        _cut_trailing_zeros(file)
    if is_complete() or node.instructions["is_cache"]:
        return
    (DIRECTORY / MARKER).unlink(missing_ok=True)
    if node.instructions["creates_data"]:
        node.create_with_retries(lambda instructions: _create(node, instructions, report), report)


def discard() -> None:
    (DIRECTORY / MARKER).unlink(missing_ok=True)
    shutil.rmtree(DIRECTORY, ignore_errors=True)


def _cut_trailing_zeros(path: Path) -> None:
    """Truncates the zeros that a power loss can leave at the end of a file. Valkey rejects them, but accepts a truncated file."""
    with path.open("r+b") as file:
        end = file.seek(0, os.SEEK_END)
        while end:
            start = file.seek(max(end - (1 << 16), 0))
            kept = file.read(end - start).rstrip(b"\0")
            end = start + len(kept)
            if kept:
                break
        file.truncate(end)


def _create(node: Node[ValkeyCopy], instructions: ValkeyCopy, report: PartReport) -> None:
    discard()
    DIRECTORY.mkdir()
    base = DIRECTORY / f"appendonly.aof.1.base.{'rdb' if instructions['origin'] else 'aof'}"
    base.touch()
    if instructions["origin"]:
        restored_to = repository.restore(instructions["origin"], base)
        # Accept a dump that needs up to 50% more memory than the limit, because a full Valkey server uses somewhat more than its
        # `maxmemory`.
        check_dump(base, instructions["max_data_bytes"] * 3 // 2)
        report["restored_to"] = restored_to
        node.report("part", report)
    (DIRECTORY / MANIFEST).write_text(f"file {base.name} seq 1 type b\n")
    run("sync", base, DIRECTORY / MANIFEST)
    mark_complete()
