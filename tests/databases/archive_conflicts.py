"""Checks that a conflict in the archive is skipped only for WAL that no restore needs."""

import os
import subprocess
import tempfile
from pathlib import Path

COMMAND = Path(__file__).resolve().parents[2] / "crates/databases/image/bin/pgbackrest-archive"
DUPLICATE, UNREACHABLE = 45, 103
HISTORY = "8\t0/33004C78\tno recovery target specified\n\n10\t1/2000000\tno recovery target specified\n"


def is_archived(name, exit_code=DUPLICATE, history=HISTORY, segment_mib=16):
    with tempfile.TemporaryDirectory() as directory:
        pgbackrest = Path(directory, "pgbackrest")
        pgbackrest.write_text(f"#!/bin/sh\nexit {exit_code}\n")
        pgbackrest.chmod(0o755)
        Path(directory, name).write_bytes(bytes(32) + (segment_mib << 20).to_bytes(4, "little"))
        if history:
            Path(directory, "00000009.history").write_text("8\t0/30000000\tno recovery target specified\n")
            Path(directory, "0000000B.history").write_text(history)
        variables = {"PATH": f"{directory}:{os.defpath}"}
        return subprocess.run(["sh", COMMAND, f"{directory}/{name}"], env=variables, capture_output=True).returncode == 0


for name, expected in [
    ("000000080000000000000032", False),
    ("000000080000000000000033", True),
    ("000000080000000000000033.partial", True),
    ("000000080000000000000034", True),
    ("000000090000000000000031", True),
    ("0000000A00000000000000FF", False),
    ("0000000A0000000100000001", False),
    ("0000000A0000000100000002", True),
    ("0000000B0000000100000002", False),
]:
    assert is_archived(name) == expected, name
for name, expected in [
    ("0000000800000000000000CB", False),
    ("0000000800000000000000CC", True),
    ("0000000A00000000000003FF", False),
    ("0000000A0000000100000007", False),
    ("0000000A0000000100000008", True),
]:
    assert is_archived(name, segment_mib=4) == expected, name
assert not is_archived("000000080000000000000033", exit_code=UNREACHABLE)
assert not is_archived("000000010000000000000001", history=None)
