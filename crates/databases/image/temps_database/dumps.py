"""Exports the application's database with pg_dump."""

import os
import subprocess
import sys

from .logins import create_export_login, drop_export_login
from .postgres import APP, superuser
from .processes import EXIT_WITH_PARENT


def export_dump(form: str) -> None:
    """Writes a dump to stdout.

    Uses a temporary login instead of `app`, because row-level security may hide rows from `app`, and other roles may own tables.
    """
    with superuser() as session:
        name, password = create_export_login(session)
    login = {"PGHOST": "127.0.0.1", "PGSSLMODE": "disable", "PGUSER": name, "PGDATABASE": APP, "PGPASSWORD": password}
    command = ["pg_dump", f"--role={name}", "--no-owner", "--no-privileges", f"--format={form}"]
    code = subprocess.call([*EXIT_WITH_PARENT, *command], env=os.environ | login)
    with superuser() as session:
        drop_export_login(session, name)
    sys.exit(code)
