"""Checks a dump, and loads it into the application's database, `app`.

If `app` is empty and the dump can be split across transactions, it is loaded into a staging database that then replaces `app`.
Otherwise, it is loaded directly into `app`, in one transaction. There its statements can drop or change what exists, so a database
with tables needs the option `replace`. An import that overwrites always takes the first way, whatever `app` has.
"""

import contextlib
import os
from collections.abc import Iterator

import psycopg2
from psycopg2.extensions import cursor

from ..contract import ImportOptions, PostgresCopy
from ..node import fetch_instructions
from ..postgres import APP, query_column
from ..processes import Failure, one_line
from . import staging
from .client import database_name, list_names
from .dump import Dump
from .loader import Loader
from .names import quote
from .obstacles import LockConflict, find_obstacles, giving_way, refuse
from .plan import Plan
from .row_security import RowSecurity
from .sessions import application
from .state import Stage, State

MAX_JOBS = 8
# Lists the permanent tables and materialized views, except those of PostgreSQL and its extensions.
TABLES = """
    select c.oid::regclass::text from pg_class c
    where c.oid >= 16384 and relkind in ('r', 'p', 'm') and relpersistence <> 't'
        and not exists (select from pg_depend where classid = 'pg_class'::regclass and objid = c.oid and deptype = 'e')
    order by 1"""


class Target:
    def __init__(self, options: ImportOptions, *, overwrites: bool = False) -> None:
        self.state = State(skip=options.get("skip", []), allows_stale=bool(options.get("allow_stale")))
        self.jobs: int = min(max(options.get("jobs") or min(max(len(os.sched_getaffinity(0)), 2), 4), 1), MAX_JOBS)
        self._overwrites = overwrites
        self._may_swap = overwrites or staging.can_replace()
        self.notes: list[str] = []
        self._row_security = options.get("row_security")
        self._may_load_in_place = not (options.get("check") or options.get("follow"))
        self._may_replace = bool(options.get("replace"))
        self._extensions = fetch_instructions(PostgresCopy)["extensions"]
        # An import that follows its source has a stricter rule of its own.
        if not options.get("follow") and not overwrites:
            self._protect_tables()

    def plan(self, dump: Dump) -> Plan:
        return Plan(dump, self._extensions, self.state.skip)

    def is_staged(self, plan: Plan) -> bool:
        return self._may_swap and plan.is_divisible

    def check(self, plan: Plan) -> list[str]:
        """Runs the dump's statements without table data, and returns the problems that would prevent the import."""
        # `gives_way` aborts the check if its locks conflict with the application's. It is off in a staging database, which the
        # application does not use. It is also off if the real load follows immediately, because the load takes the same locks
        # anyway.
        precedes_load = self._may_load_in_place and plan.is_divisible and not plan.obstacles
        gives_way = not (self.is_staged(plan) or precedes_load)
        try:
            with self._open(plan) as session, giving_way(session) if gives_way else contextlib.nullcontext():
                session.execute("set synchronous_commit = off")
                security = RowSecurity(session, self._row_security)
                security.admit_rows(plan)
                steps = plan.for_new_database() if self.is_staged(plan) else plan.steps
                obstacles = plan.obstacles + find_obstacles(session, plan.dump, steps) + security.find_obstacles()
                self.notes = [] if obstacles else plan.describe() + security.apply()
        except LockConflict as conflict:
            return [*plan.obstacles, str(conflict)]
        return obstacles

    def load_staged(self, plan: Plan) -> None:
        with self._open(plan) as session:
            security = RowSecurity(session, self._row_security)
            Loader(plan, session).run_in_parallel(self.jobs)
            self.notes = plan.describe() + security.apply()

    def load(self, plan: Plan) -> None:
        if self.is_staged(plan):
            self.load_staged(plan)
            return staging.swap(self.state, overwrites=self._overwrites)
        # The application may have created tables during the upload.
        self._protect_tables()
        try:
            self._load_in_place(plan)
        except Failure as failure:
            if plan.is_divisible:
                raise
            # Run the failed script again without table data, to list any further errors. This check was skipped before the load,
            # because it could have rejected a valid script whose statements depend on the data.
            first = str(failure)
            refuse([first, *(text for text in self.check(plan) if text.splitlines()[0] != first.splitlines()[0])])

    def _protect_tables(self) -> None:
        if self._may_replace:
            return
        with application(APP) as session:
            session.execute("set search_path = pg_catalog")
            tables = query_column(session, TABLES)
        if tables:
            raise Failure(
                f"{database_name()} already has the tables {list_names(tables)}\n"
                "import into a new database, or add --replace to let the dump drop or change them"
            )

    def _load_in_place(self, plan: Plan) -> None:
        with self._open(plan) as session:
            security = RowSecurity(session, self._row_security)
            security.admit_rows(plan)
            Loader(plan, session).run_in_transaction()
            self.notes = plan.describe() + security.apply()
            session.execute("commit")
            try:
                session.execute("analyze")
            except psycopg2.Error as error:
                self.notes.append(f"The tables have no statistics yet, because ANALYZE failed: {one_line(error)}")

    @contextlib.contextmanager
    def _open(self, plan: Plan) -> Iterator[cursor]:
        """Yields a session for loading the dump, after creating the roles that the dump needs.

        For a staged import, the session is in a new staging database. Otherwise, it is in `app` and has an open transaction.
        """
        with application(APP) as session:
            existing = query_column(session, "select rolname from pg_roles")
        roles, is_staged = [role for role in plan.roles if role not in existing], self.is_staged(plan)
        if is_staged:
            self.state.new_roles += roles
            self.state.save(Stage.LOADING)
            staging.create(self.state.name, self._extensions, plan.extensions)
        with application(self.state.name if is_staged else APP) as session:
            if not is_staged:
                session.execute("begin")
            for role in roles:
                session.execute(f"create role {quote(role)}")
            yield session
