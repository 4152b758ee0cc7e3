"""Replaces two columns with one by expanding and contracting. Run as a program, it is a migration tool that Temps does not know."""

import contextlib
import os
from pathlib import Path

import psycopg2

CHANGES = os.environ["CHANGES"].split()
if "switch" in CHANGES:
    WRITE, READ = "(full_name) values ('Ada Lovelace')", "full_name"
elif "expand" in CHANGES:
    WRITE, READ = "(first_name, last_name, full_name) values ('Ada', 'Lovelace', 'Ada Lovelace')", "full_name"
else:
    WRITE, READ = "(first_name, last_name) values ('Ada', 'Lovelace')", "first_name || ' ' || last_name"


@contextlib.contextmanager
def transaction(variable="DATABASE_URL"):
    with contextlib.closing(psycopg2.connect(os.environ[variable])) as connection, connection:
        yield connection.cursor()


def application(request, respond):
    if is_visit := request["REQUEST_METHOD"] == "POST":
        number = int(request["PATH_INFO"].rpartition("/")[2])
        with transaction("DATABASE_URL" if number % 2 else "DATABASE_URL_DIRECT") as session:
            session.execute(f"insert into users {WRITE} returning id")
            session.execute(f"select {READ} from users where id = %s", session.fetchone())
            assert session.fetchone() == ("Ada Lovelace",)
    respond("201 Created" if is_visit else "200 OK", [])
    return []


if __name__ == "__main__":
    with transaction() as session:
        session.execute("create table if not exists applied (name text primary key)")
        for path in sorted(Path("/tmp/selected").iterdir()):
            session.execute("insert into applied values (%s) on conflict do nothing", [path.name])
            if session.rowcount:
                session.execute(path.read_text())
