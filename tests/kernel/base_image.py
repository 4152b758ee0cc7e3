"""A smaller stand-in for Debian's image, because the emulator takes minutes to load, store and compress each 100 MB."""

import json
import tarfile
from fnmatch import fnmatch
from pathlib import Path
from typing import IO

# Files of tests/databases/database-image that neither the build nor the containers of a PostgreSQL database read.
UNUSED = [
    "usr/bin/restic",
    "usr/bin/valkey-*",
    "usr/lib/python3/dist-packages/asyncpg/*",
    "usr/lib/python3/dist-packages/django/*",
    "usr/lib/python3/dist-packages/gunicorn/*",
    "usr/lib/python3/dist-packages/redis/*",
    "usr/lib/*/libperl.so*",
    "usr/lib/*/perl/*",
    "usr/share/perl/*",
    "usr/share/i18n/locales/cns11643_stroke",
    "var/lib/dpkg/info/*.*",
]


def write_smaller_copy(saved_image: Path, output: Path) -> None:
    """Converts a `docker save` archive with one layer to an archive for `docker import`, without the unused files."""
    with tarfile.open(saved_image) as image, tarfile.open(output, "w") as copy:
        (name,) = json.load(_open_file(image, "manifest.json"))[0]["Layers"]
        with tarfile.open(fileobj=_open_file(image, name)) as layer:
            for member in layer:
                if not any(fnmatch(member.name.removeprefix("./"), pattern) for pattern in UNUSED):
                    copy.addfile(member, layer.extractfile(member) if member.isfile() else None)


def _open_file(archive: tarfile.TarFile, name: str) -> IO[bytes]:
    file = archive.extractfile(name)
    assert file is not None, f"{name} is not a file"
    return file
