"""Roles, logins, TLS and rotations, directly and through the pool."""

import contextlib
import itertools
import unittest

import primary
import psycopg2
from pooling import running_pool
from psycopg2 import errors
from temps_database import logins, tls
from temps_database.access import Access, grant_reading
from temps_database.pool import PORT
from temps_database.postgres import query_row, superuser

PORTS = (5432, PORT)
ROLES = {"app": "app", "operator": "app", "reader": "temps_reader", "role_web": "web"}


def setUpModule():
    tls.create_certificate()
    primary.start(max_connections=30, reserved_connections=2, autovacuum="off", **tls.POSTGRES_PARAMETERS)


def instructions(*generations):
    issued = [
        {"name": f"temps_{kind}_{generation}".replace("temps_app_0", "app"), "role": role, "is_operator": kind == "operator"}
        for generation in generations
        for kind, role in ROLES.items()
    ]
    issued = [login | {"password": primary.PASSWORD, "is_linked": True} for login in issued]
    return {
        "resets_sessions": True,
        "passwords": {"app": primary.PASSWORD if 0 in generations else "internal"},
        "access": {"revision": 7, "pool_password": "pool", "logins": issued},
    }


class Logins(unittest.TestCase):
    def setUp(self):
        self.access, self.pool = Access(), self.enterContext(running_pool(instructions(0)))
        self.apply(0)
        self.app = self.connect("app")

    def apply(self, *generations):
        self.access.apply(instructions(*generations))
        self.pool.configure(instructions(*generations))

    def connect(self, user, **options):
        session = primary.connect(user=user, connect_timeout=20, **options)
        self.addCleanup(session.connection.close)
        return session

    def assert_denied(self, session, *statements):
        for statement in statements:
            with self.subTest(statement), self.assertRaises(errors.InsufficientPrivilege):
                session.execute(statement)

    def test_tls_is_offered_and_not_required(self):
        for port, mode in itertools.product(PORTS, ("require", "disable")):
            session = self.connect("app", port=port, sslmode=mode)
            session.execute("select")
            self.assertEqual(session.connection.info.ssl_in_use, mode == "require")

    def test_a_login_keeps_acting_as_its_role_with_its_settings(self):
        self.app.execute("""alter role app set search_path = public, "a,b"; alter role app in database app set work_mem = '7MB'""")
        self.apply(0, 1)
        with superuser() as session:
            logins.ensure_login(session, "temps_release_1", primary.PASSWORD, "temps_app_1")
        self.apply(1)
        for user, port in (("temps_release_1", 5432), ("temps_app_1", PORT)):
            session = self.connect(user, port=port)
            for reset in ("select", "reset role", "discard all", "reset session authorization"):
                session.execute(reset)
                row = query_row(session, "select current_user, current_setting('search_path'), current_setting('work_mem')")
                self.assertEqual(row, ("app", 'public, "a,b"', "7MB"), reset)

    def test_a_linked_role_works_once_it_exists_and_is_subject_to_policies(self):
        self.assertEqual(self.access.report, {"logins": 7, "missing_role": "web"})
        self.app.execute(
            "create role web; create table invoices as select generate_series(1, 3) as tenant; grant select on invoices to web;"
            "alter table invoices enable row level security; create policy own on invoices using (tenant = 1)"
        )
        self.apply(0)
        self.assertIsNone(self.access.report["missing_role"])
        for user, port in itertools.product(("temps_role_web_0", "temps_reader_0"), PORTS):
            self.assertEqual(query_row(self.connect(user, port=port), "select count(*) from invoices"), (1,))
        self.app.execute("drop table invoices; drop role web")

    def test_the_pool_accepts_the_applications_own_logins_but_no_privileged_one(self):
        self.app.execute("create role own login password 'mine'")
        for _ in range(2):
            self.assertEqual(query_row(self.connect("own", password="mine", port=PORT), "select current_user"), ("own",))
        with superuser() as session:
            logins.set_password(session, "postgres", primary.PASSWORD)
        for user in ("own", "postgres", "temps_operator_0"):
            self.assertRaises(psycopg2.OperationalError, self.connect, user, port=PORT)

    def test_the_reader_reads_every_table_and_no_secret_and_cannot_write(self):
        self.app.execute("create role maker; create schema made authorization maker create table items (id serial)")
        grant_reading()
        self.app.execute("create schema later create table items (id serial)")
        reader = self.connect("temps_reader_0")
        reader.execute("table made.items; table later.items")
        self.assertRaises(errors.ReadOnlySqlTransaction, reader.execute, "delete from later.items")
        reader.execute("set default_transaction_read_only = off")
        self.assert_denied(reader, "delete from later.items", "select nextval('later.items_id_seq')", "create table t ()")
        self.assert_denied(reader, "set role app", "table pg_authid", "table pg_statistic", "table pg_subscription")

    def test_readers_leave_connections_to_the_application(self):
        with self.assertRaisesRegex(psycopg2.OperationalError, "too many connections for role"):
            [self.connect("temps_reader_0") for _ in range(100)]
        self.connect("app")

    def test_the_application_gains_nothing_from_creating_roles(self):
        self.app.execute("create role temps_operator_5 login password 'mine'")
        self.apply(0, 5)
        self.assertRaises(psycopg2.OperationalError, self.connect, "temps_operator_5", password="mine")
        self.assert_denied(self.app, "set role temps_operator_5", "alter role postgres password 'x'", "drop role temps_pool")
        self.assert_denied(self.app, "grant pg_execute_server_program to app", "create role boss superuser")
        self.assert_denied(self.connect("app", dbname="postgres"), "select temps_access.find_login('app')")
        with superuser() as session:
            for role in ("postgres", "replicator", "temps_pool", "pg_read_server_files"):
                self.assertRaises(logins.MissingRole, logins.ensure_login, session, "temps_release_2", "x", role)

    def test_a_rotation_ends_the_old_passwords_and_sessions(self):
        for number, old in enumerate(("app", "temps_app_1"), 1):
            sessions = [self.connect(old, port=port) for port in PORTS]
            self.apply(number - 1, number)
            new = [self.connect(f"temps_app_{number}", port=port) for port in PORTS]
            sessions[1].execute("select")
            sessions[0].execute(f"set role none; create table kept{number} ()")
            sessions[0].execute(f"begin; alter role {old} password 'locked'")
            self.apply(number)
            for port, session, successor in zip(PORTS, sessions, new, strict=True):
                self.assertRaises(psycopg2.Error, session.execute, "select")
                self.assertRaises(psycopg2.OperationalError, self.connect, old, port=port)
                successor.execute(f"truncate kept{number}")
        export = self.connect("app", password="internal")
        self.apply(2)
        export.execute("select")

    def test_changed_passwords_are_restored_and_nothing_else_is_written(self):
        self.connect("temps_operator_0").execute("alter role app password 'x'; set role none; alter role session_user password 'x'")
        self.apply(0)
        self.connect("app"), self.connect("temps_operator_0")
        before = query_row(self.app, "select pg_current_snapshot()")
        Access().apply(instructions(0))
        Access().apply({"passwords": {"app": primary.PASSWORD}})
        self.assertEqual(query_row(self.app, "select pg_current_snapshot()"), before)

    def test_the_operator_ends_the_sessions_that_take_all_connections(self):
        self.apply(1)
        with contextlib.suppress(psycopg2.OperationalError):
            while True:
                self.connect("temps_app_1").execute("select 'idle'")
        operator = self.connect("temps_operator_1")
        self.assertEqual(query_row(operator, "select current_user, current_setting('pg_stat_statements.track')"), ("app", "none"))
        operator.execute("select pg_terminate_backend(pid, 5000) from pg_stat_activity where query = $$select 'idle'$$ limit 3")
        self.connect("temps_app_1")
