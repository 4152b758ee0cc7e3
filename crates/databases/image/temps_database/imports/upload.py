"""Stores an uploaded dump on the primary's volume."""

import codecs
import gzip
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any

from .client import CHUNK_BYTES, megabytes, progress
from .dump import WORK_DIR, read_head

UPLOAD = WORK_DIR / "upload"
FIRST_PREVIEW_BYTES = 1 << 20


def receive(chunks: Iterator[bytes], preview: Callable[[Path], None]) -> Path:
    """Stores the dump, decompresses it, converts UTF-16 to UTF-8, and returns its path.

    Calls `preview` with the partial file each time its size has doubled, so that the caller can check the dump early.
    """
    with progress("Uploading", lambda: megabytes(UPLOAD.stat().st_size)):
        with UPLOAD.open("wb") as file:
            next_preview = FIRST_PREVIEW_BYTES
            for chunk in chunks:
                file.write(chunk)
                if file.tell() >= next_preview:
                    next_preview *= 2
                    preview(UPLOAD)
        if read_head(UPLOAD, 2) == b"\x1f\x8b":
            _convert(lambda source, target: shutil.copyfileobj(gzip.GzipFile(fileobj=source), target))
        # Windows PowerShell writes redirected output in UTF-16.
        if read_head(UPLOAD, 2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
            _convert(lambda source, target: target.writelines(map(str.encode, codecs.iterdecode(_split(source), "utf-16"))))
        head = read_head(UPLOAD, CHUNK_BYTES)
        if b"\r" in head and b"\n" not in head and b"\0" not in head:
            _convert(lambda source, target: target.writelines(chunk.replace(b"\r", b"\n") for chunk in _split(source)))
    return UPLOAD


def _convert(copy: Callable[[IO[bytes], IO[Any]], None]) -> None:
    with UPLOAD.open("rb") as source:
        UPLOAD.unlink()
        with UPLOAD.open("wb") as target:
            copy(source, target)


def _split(file: IO[bytes]) -> Iterator[bytes]:
    return iter(lambda: file.read(CHUNK_BYTES), b"")
