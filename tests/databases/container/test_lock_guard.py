"""The lock guard, with the instructions that a node would give."""

import itertools
import json
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import primary
import psycopg2
from temps_database import leftovers, lock_guard
from temps_database.node import Node

PRIMARY = {"name": "copy-1", "primary": "copy-1"}
node, reports, threads, numbers = Node(), {}, ThreadPoolExecutor(8), itertools.count(1)


def instruct(*guards):
    node.instructions = PRIMARY | {"guards": list(guards)}


def receive_report(_method, _path, body):
    report = json.loads(body)
    reports[report["id"], report["outcome"]] = report


def setUpModule():
    primary.start()
    lock_guard.call = receive_report
    instruct()
    lock_guard.LockGuard(node).start()


class LockGuard(unittest.TestCase):
    def setUp(self):
        self.number = next(numbers)
        self.login = f"temps_release_{self.number}_test"
        logins = [{"name": self.login, "password": "once", "acts_as": "app"}]
        self.guard = {"id": self.number, "logins": logins, "max_blocking": 1000, "has_exited": False, "awaits_report": True}
        self.guard["run_flags"] = "-p shop -e production --deployment 3"
        self.visitor = self.connect(options="-c statement_timeout=20s")
        self.visitor.execute("drop table if exists users; create table users (id int primary key); insert into users values (1)")
        instruct(self.guard)
        self.await_report("guarded")
        self.guard = self.guard | {"awaits_report": False}
        instruct(self.guard)
        self.command = self.connect(user=self.login, password="once")

    def connect(self, **options):
        session = primary.connect(**options)
        self.addCleanup(session.connection.close)
        return session

    def await_report(self, outcome):
        return primary.wait_until(f"the report {outcome}", lambda: reports.get((self.number, outcome)))

    def close(self):
        instruct(self.guard | {"has_exited": True, "awaits_report": True})
        return "\n".join(self.await_report("closed")["details"])

    def begin_next(self, acts_as="app"):
        self.number = next(numbers)
        logins = [{"name": f"temps_release_{self.number}_test", "password": "once", "acts_as": acts_as}]
        instruct(self.guard | {"id": self.number, "logins": logins, "max_blocking": 1, "awaits_report": True})

    def has_rows(self, statement):
        self.visitor.execute(statement)
        return self.visitor.rowcount > 0

    def await_no_login(self):
        primary.wait_until("no login", lambda: not self.has_rows(f"select from pg_roles where rolname = '{self.login}'"))

    def start_behind_a_report(self, statement):
        report = self.connect(application_name="nightly")
        report.execute("begin isolation level repeatable read; select 'a secret' from users")
        running = threads.submit(self.command.execute, statement)
        primary.wait_until("the command to wait", lambda: self.has_rows("select from pg_locks where not granted"))
        return report, running

    def assert_is_stopped(self):
        report = self.await_report("blocked")
        self.assertIn("on the table public.users", report["summary"])
        self.await_no_login()
        self.assertRaises(psycopg2.OperationalError, primary.connect, user=self.login, password="once")
        return "\n".join(report["details"])

    def test_command_in_the_lock_queue_is_stopped(self):
        report, running = self.start_behind_a_report("alter table users add bio text")
        self.visitor.execute("select * from users")
        self.assertIsNotNone(running.exception())
        details = self.assert_is_stopped()
        self.assertIn(f"session {report.connection.info.backend_pid} of app (nightly): idle in transaction", details)
        self.assertNotIn("a secret", details)

    def test_text_in_another_encoding_does_not_stop_the_guard(self):
        self.visitor.execute("create database latin template template0 encoding latin1 locale_provider libc locale 'C'")
        self.visitor = self.connect(dbname="latin", options="-c statement_timeout=20s")
        self.visitor.execute("create table users ()")
        self.command = self.connect(dbname="latin", user=self.login, password="once")
        self.connect(dbname="latin").execute("begin; select 'déjà vu' from users")
        self.start_behind_a_report("alter table users add bio text")
        self.visitor.execute("table users")
        self.assert_is_stopped()

    def test_idle_command_that_holds_a_row_is_stopped(self):
        self.command.execute("begin; update users set id = 1")
        self.visitor.execute("update users set id = 2")
        self.assertIn("in batches", self.assert_is_stopped())

    @mock.patch.object(lock_guard, "POLL_SECONDS", 3)
    def test_time_between_polls_does_not_add_to_the_limit(self):
        instruct(self.guard | {"max_blocking": 3500})
        self.command.execute("begin; lock users")
        began = time.monotonic()
        self.visitor.execute("table users")
        self.assertTrue(3.4 < (waited := time.monotonic() - began) < 5.5, waited)
        self.assert_is_stopped()

    def test_visitors_who_give_up_early_count_too(self):
        self.command.execute("begin; lock users")
        self.visitor.execute("set lock_timeout = '300ms'")
        primary.wait_until("a read", lambda: not threads.submit(self.visitor.execute, "table users").exception())
        self.assert_is_stopped()

    def test_concurrent_index_may_wait_beyond_the_limit(self):
        report, running = self.start_behind_a_report("create index concurrently on users (id)")
        analysis = threads.submit(self.connect().execute, "analyze users")
        self.visitor.execute("insert into users select 2 from pg_sleep(2)")
        report.execute("commit")
        running.result(), analysis.result()
        self.assertFalse(self.has_rows("select from pg_index where not indisvalid"))

    def test_short_transactions_may_block_again_and_again(self):
        running = threads.submit(lambda: [self.command.execute("lock users; select pg_sleep(0.25)") for _ in range(10)])
        while not running.done():
            self.visitor.execute("table users")
        running.result()

    def test_statement_does_not_outlive_its_command(self):
        report, running = self.start_behind_a_report("alter table users add bio text")
        self.close()
        report.execute("commit")
        self.assertIsNotNone(running.exception())
        self.assertFalse(self.has_rows("select from pg_attribute where attname = 'bio'"))

    def test_application_owns_what_the_command_has_created(self):
        self.command.execute("discard all")
        self.command.execute("create table first (); set role none; create table second ()")
        instruct()
        self.await_no_login()
        self.visitor.execute("drop table first, second")

    def test_command_waits_only_for_old_transactions_that_have_used_a_table(self):
        report, idle, later = self.connect(application_name="nightly"), self.connect(), self.connect()
        report.execute("begin; select 'a secret' from users")
        idle.execute("begin; select pg_sleep(0.01)")
        self.begin_next(acts_as="temps_reader")
        self.await_report("guarded")
        self.begin_next()
        waiting, pid = self.await_report("waiting"), report.connection.info.backend_pid
        self.assertEqual(waiting["summary"], f"the open transaction of session {pid}")
        self.assertRegex("\n".join(waiting["details"]), rf"(?s)nightly.*pg_terminate_backend\({pid}\)")
        self.assertNotIn("a secret", str(waiting))
        later.execute("begin; select pg_sleep(0.6) from users")
        self.assertNotIn((self.number, "guarded"), reports)
        report.execute("commit")
        self.await_report("guarded")

    def test_index_is_invalid_once_its_build_is_stopped(self):
        report, _ = self.start_behind_a_report('create unique index concurrently "By id" on users (id)')
        self.assertTrue(self.has_rows("select from pg_index where not indisvalid"))
        self.assertEqual(leftovers.describe_invalid_indexes(), [])
        drop = 'DROP INDEX CONCURRENTLY public."By id"'
        self.assertRegex(self.close(), f"^The database shop-db has the invalid index .*`{drop}`")
        check = leftovers.IndexCheck()
        check.step(PRIMARY)
        self.assertIn(drop, check.description)
        report.execute("commit")
        self.visitor.execute(drop)
        check.step(PRIMARY | {"guards": []})
        self.assertIsNone(check.description)

    def test_marks_of_migration_tools_are_named_with_their_repair(self):
        self.addCleanup(self.visitor.execute, "drop schema rails, tools cascade")
        self.command.execute("""
            create schema rails; create table rails.schema_migrations as select '1' as version;
            create schema tools; set search_path = tools;
            create table schema_migrations as select 12 as version, true as dirty;
            create table databasechangeloglock as select 1 as id, true as locked;
            create table flyway_schema_history as select * from (values ('V1__a.sql', true), ('V2__b.sql', false)) v (script, success);
            create table _prisma_migrations as select '$(id)' as migration_name, null::date finished_at, null::date rolled_back_at""")
        details = self.close()
        run = "`temps run -p shop -e production --deployment 3 --"
        for expected in ("version 12 as dirty", "V2__b.sql", f"{run} flyway repair`", f"{run} liquibase release-locks`", "--rolled-back NAME`"):
            self.assertIn(expected, details)
        self.assertEqual(len(details.splitlines()), 4)
