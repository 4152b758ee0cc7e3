"""Checks that a real clone counts as progress.

The argument is the connection string of a server. Without it, this must run in the container of a primary.
"""

import json
import subprocess
import sys
import tempfile
import time

from temps_database.member import PATRONI_CONFIG
from temps_database.progress import read_positions

if len(sys.argv) > 1:
    source = sys.argv[1]
else:
    login = json.loads(PATRONI_CONFIG.read_text())["postgresql"]["authentication"]["replication"]
    source = f"host=127.0.0.1 user={login['username']} password={login['password']}"

with tempfile.TemporaryDirectory() as directory:
    options = ["--checkpoint=fast", "--max-rate=8M", "--no-sync", f"--pgdata={directory}", f"--dbname={source}"]
    with subprocess.Popen(["pg_basebackup", *options]) as clone:
        seen = set()
        while clone.poll() is None:
            seen.update(read_positions().values())
            time.sleep(0.1)
assert clone.returncode == 0 and len(seen) > 2, f"positions of a real clone: {seen}"
