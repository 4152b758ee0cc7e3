"""The lock guard, with the instructions that a node would give."""

import itertools
import json
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import primary
import psycopg2
from temps_database import lock_guard
from temps_database.node import Node

node, reports, threads, numbers = Node(), {}, ThreadPoolExecutor(8), itertools.count(1)


def instruct(*guards):
    node.instructions = {"name": "copy-1", "primary": "copy-1", "guards": list(guards)}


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
        self.visitor = self.connect(options="-c statement_timeout=20s")
        self.visitor.execute("drop table if exists users; create table users (id int primary key); insert into users values (1)")
        instruct(self.guard)
        self.await_report("guarded")
        self.command = self.connect(user=self.login, password="once")

    def connect(self, **options):
        session = primary.connect(**options)
        self.addCleanup(session.connection.close)
        return session

    def await_report(self, outcome):
        return primary.wait_until(f"the report {outcome}", lambda: reports.get((self.number, outcome)))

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
        instruct(self.guard | {"has_exited": True})
        self.await_report("closed")
        report.execute("commit")
        self.assertIsNotNone(running.exception())
        self.assertFalse(self.has_rows("select from pg_attribute where attname = 'bio'"))

    def test_application_owns_what_the_command_has_created(self):
        self.command.execute("discard all")
        self.command.execute("create table first (); set role none; create table second ()")
        instruct()
        self.await_no_login()
        self.visitor.execute("drop table first, second")
