"""Runs the operations of an import as the client does, with a second PostgreSQL as their source."""

import json
import os
import shutil
import subprocess
import sys
import unittest
from dataclasses import dataclass

import primary
from temps_database import node, tuning
from temps_database.access import Access
from temps_database.imports import cleanup, state
from temps_database.postgres import create_extensions, superuser
from temps_database.processes import RUN_DIR, VOLUME, run

INSTRUCTIONS = {
    "name": "copy-1",
    "primary": "copy-1",
    "passwords": {"app": primary.PASSWORD},
    "forced_promotions": int(os.environ.get("FORCED_PROMOTIONS", 0)),
    "least_free_bytes": json.loads(os.environ.get("LEAST_FREE_BYTES", "null")),
    "extensions": ["vector"],
    "addable_extensions": ["bloom", "vector"],
}
SOURCE_PASSWORD = "password-of-the-source"
URL = f"postgres://former:{SOURCE_PASSWORD}@127.0.0.1:5433/shop"
LEFTOVERS = "select (select count(*) from pg_replication_slots) + (select count(*) from pg_publication)"
HEADER = b"select pg_catalog.set_config('search_path', '', false);\n"
LOGINS = {"app": "app", "temps_reader_0": "temps_reader", "temps_role_web_0": "web"}
# Stub the call to the node, because the container has none.
node.call = lambda *_: json.dumps(INSTRUCTIONS)
PROGRAM = [sys.executable, "-c", f"import importing, runpy; runpy.run_path({shutil.which('temps-database')!r})"]


@dataclass
class Outcome:
    code: int
    result: dict
    text: str


def start_servers(**parameters):
    primary.start(**parameters)
    tuning.prepare_catalogs()
    create_extensions(INSTRUCTIONS["extensions"])
    directory = VOLUME / "source"
    run("initdb", "--username=postgres", "--no-sync", "--auth-local=trust", "--auth-host=scram-sha-256", directory)
    options = f"-p 5433 -k {RUN_DIR} -c wal_level=logical -c fsync=off"
    run("pg_ctl", "start", "--pgdata", directory, "--options", options, "--log", RUN_DIR / "source.log")
    source_admin("postgres").execute(f"create role former login replication password '{SOURCE_PASSWORD}'; create role web")


def apply_access():
    common = {"password": primary.PASSWORD, "is_operator": False, "is_linked": True}
    logins = [common | {"name": name, "role": role} for name, role in LOGINS.items()]
    Access().apply(INSTRUCTIONS | {"access": {"revision": 1, "pool_password": "pool", "logins": logins}})


def configure(setting):
    with superuser() as session:
        session.execute(f"alter system set {setting}")
        session.execute("select pg_reload_conf()")


def source_admin(database="shop"):
    return primary.connect(host=str(RUN_DIR), port=5433, user="postgres", dbname=database)


def source_owner():
    return primary.connect(port=5433, user="former", password=SOURCE_PASSWORD, dbname="shop")


def dump(*options):
    return subprocess.check_output(["pg_dump", "--port=5433", *options, "shop"])


def value(statement, session=None):
    session = session or primary.connect()
    session.execute(statement)
    row = session.fetchone()
    return row[0] if len(row) == 1 else row


def start(operation, **options):
    """Starts an operation. Unless a test says otherwise, the database may have tables."""
    options = {"replace": True} | options
    process = subprocess.Popen(
        [*PROGRAM, operation], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0
    )
    process.stdin.write(json.dumps(options).encode() + b"\n")
    return process


def send(process, content):
    for offset in range(0, len(content), 1 << 16):
        chunk = content[offset : offset + (1 << 16)]
        process.stdin.write(b"%d\n%s" % (len(chunk), chunk))


def finish(process):
    with process:
        reports = [json.loads(line) for line in process.stdout.read().splitlines() if line]
        text = "\n".join([*(report["text"] for report in reports), process.stderr.read().decode()])
    assert "Traceback" not in text and SOURCE_PASSWORD not in text, text
    return Outcome(process.returncode, reports[-1]["result"] if reports else None, text)


def operate(operation, **options):
    return finish(start(operation, **options))


def start_import(content, **options):
    process = start("import-file", **options)
    send(process, content)
    process.stdin.write(b"0\n")
    return process


def import_file(content, **options):
    return finish(start_import(content, **options))


def clean_up():
    """Runs the cleanup that the primary's main program runs every few seconds."""
    cleanup.Cleaner().step(INSTRUCTIONS)


class ImportCase(unittest.TestCase):
    """Each test begins with two empty databases."""

    def setUp(self):
        clean_up()
        if state.read_stage() is state.Stage.FOLLOWING:
            operate("import-abandon")
        state.erase()
        with superuser() as target:
            for session, database, owner in ((target, "app", "app"), (source_admin("postgres"), "shop", "former")):
                session.execute(f"drop database if exists {database} with (force)")
                session.execute(f"create database {database} owner {owner}")
        apply_access()
        self.source, self.before = source_owner(), self.inventory()

    def inventory(self):
        objects = (
            "select array(select datname from pg_database order by 1), array(select rolname from pg_roles order by 1), count(*)"
        )
        return value(f"{objects} from pg_class"), sorted(VOLUME.iterdir())

    def assert_unchanged(self):
        self.assertEqual(self.inventory(), self.before)

    def succeeds(self, outcome, *texts):
        return self.exits(0, outcome, texts)

    def fails(self, outcome, *texts):
        return self.exits(1, outcome, texts)

    def exits(self, code, outcome, texts):
        self.assertEqual(outcome.code, code, outcome.text)
        for text in texts:
            self.assertIn(text, outcome.text)
        return outcome
