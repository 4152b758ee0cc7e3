"""Keeps release commands from blocking the application with their locks.

Each release command gets its own logins, and starts only after long-running transactions have ended. The command's sessions are
terminated when it blocks the application for too long, or when it exits.
"""

import contextlib
import json
import secrets
import time

from psycopg2.extensions import cursor

from .contract import Guard, MigrationReport, PostgresCopy
from .imports.client import database_name
from .leftovers import describe_invalid_indexes, describe_marks
from .locks import Conflict, find_blockers, find_old_transactions
from .logins import READER, MissingRole, create_registry, drop_login, end_sessions, ensure_login, own_roles
from .node import Node, call, is_primary
from .postgres import superuser
from .processes import log

PREFIX = "temps_release_"
POLL_SECONDS = 0.1
# Settings for a release command's logins. They keep its statements out of pg_stat_statements, because a later rehearsal would
# mistake them for the application's statements.
SETTINGS = {"pg_stat_statements.track": "none"}
TERMINATE = "select pg_terminate_backend(pid) from pg_stat_activity where usename = any(%s)"


class LockGuard:
    """Monitors the locks of release commands (`watch`), and manages their logins (`reconcile`).

    The two methods run in separate threads, so that `watch` keeps running while `reconcile` waits for the node or for a lock.
    """

    def __init__(self, node: Node[PostgresCopy]) -> None:
        self._node = node
        # The lock conflict that stopped each release command, by deployment ID.
        self._conflicts: dict[int, Conflict] = {}
        # By deployment ID: when the release command began to wait for old transactions, and the PIDs last reported to the node.
        self._waits: dict[int, tuple[float, list[int]]] = {}
        self._reconciled: object = None

    def start(self) -> None:
        self._node.repeat("cannot watch the locks of release commands", self.watch, 0.5)
        self._node.repeat("cannot manage the logins of release commands", self.reconcile, 0.25)

    def watch(self, instructions: PostgresCopy) -> None:
        """Terminates the sessions of a release command that blocks the application for longer than `max_blocking`.

        The limit applies to each of the command's transactions separately, so the command may block briefly any number of times.
        """
        if not _guards(instructions):
            return
        blocked_seconds: dict[int, tuple[str, float]] = {}
        was_blocking: set[int] = set()
        last_poll = time.monotonic()
        with superuser() as session:
            while guards := {name: guard for guard in _guards(self._node.instructions) for name in _logins(guard)}:
                blockers, now = find_blockers(session, list(guards)), time.monotonic()
                pause = POLL_SECONDS
                for blocker in blockers:
                    transaction, seconds = blocked_seconds.get(blocker.pid, ("", 0.0))
                    seconds += now - last_poll if blocker.pid in was_blocking else min(now - last_poll, POLL_SECONDS)
                    if transaction != blocker.transaction:
                        # The blocker has started a new transaction, so reset its timer. Count at most the time since the last poll,
                        # because this transaction did not cause any earlier waiting.
                        seconds = min(blocker.longest_wait_seconds, now - last_poll)
                    blocked_seconds[blocker.pid] = (blocker.transaction, seconds)
                    guard = guards[blocker.login]
                    if guard["max_blocking"] is None:
                        continue
                    if (seconds_left := guard["max_blocking"] / 1000 - seconds) > 0:
                        pause = min(pause, seconds_left)
                    elif guard["id"] not in self._conflicts:
                        self._conflicts[guard["id"]] = Conflict(session, blocker, seconds)
                # Terminate the sessions, because cancelling a statement would not release the locks of an idle transaction.
                if stopped := [name for name, guard in guards.items() if guard["id"] in self._conflicts]:
                    session.execute(TERMINATE, [stopped])
                was_blocking, last_poll = {blocker.pid for blocker in blockers}, now
                time.sleep(pause)

    def reconcile(self, instructions: PostgresCopy) -> None:
        guards = _guards(instructions)
        self._waits = {guard["id"]: self._waits[guard["id"]] for guard in guards if guard["id"] in self._waits}
        wanted: object = (is_primary(instructions), guards, list(self._conflicts))
        if is_primary(instructions) and wanted != self._reconciled:
            running = [guard for guard in guards if not guard["has_exited"] and guard["id"] not in self._conflicts]
            logins = {login["name"]: login for guard in running for login in guard["logins"]}
            with superuser() as session:
                create_registry(session)
                # Terminate the sessions of release commands that are no longer running. PostgreSQL keeps running a statement after
                # its client has exited, so the statement could get its lock and commit long after the deployment has failed.
                ended = [name for name in own_roles(session) if name.startswith(PREFIX) and name not in logins]
                for name in ended:
                    end_sessions(session, name)
                for name, login in logins.items():
                    try:
                        ensure_login(session, name, login["password"], login["acts_as"], SETTINGS)
                    except MissingRole:
                        # Retry on the next call. The role that this login acts as does not exist yet, but the release command may
                        # be about to create it.
                        wanted = None
                for guard in guards:
                    if guard not in running:
                        self._report_end(session, guard, running)
                    elif guard["awaits_report"] and self._must_wait(session, guard):
                        wanted = None
                    elif guard["awaits_report"]:
                        _send(MigrationReport(id=guard["id"], outcome="guarded", summary="", details=[]))
                for name in ended:
                    drop_login(session, name)
        self._reconciled = wanted

    def _must_wait(self, session: cursor, guard: Guard) -> bool:
        """Whether the release command must wait for long-running transactions to end.

        Considers only transactions that were already older than `max_blocking` when the wait began. If newer ones counted too, the
        wait might never end on a busy database.
        """
        if not (guard["max_blocking"] and _writing_roles(guard)):
            return False
        began, reported = self._waits.get(guard["id"], (time.monotonic(), []))
        old = find_old_transactions(session, guard["max_blocking"] / 1000 + time.monotonic() - began)
        if old.pids and old.pids != reported:
            _send(MigrationReport(id=guard["id"], outcome="waiting", summary=old.summary(), details=old.details()))
            log("\n".join([f"the release command of #{guard['id']} waits for {old.summary()}", *old.statements()]))
        self._waits[guard["id"]] = (began, old.pids)
        return bool(old.pids)

    def _report_end(self, session: cursor, guard: Guard, running: list[Guard]) -> None:
        report = MigrationReport(id=guard["id"], outcome="closed", summary="", details=[])
        if conflict := self._conflicts.get(guard["id"]):
            report |= {"outcome": "blocked", "summary": conflict.summary(), "details": conflict.details()}
            log("\n".join([f"stopped the release command of #{guard['id']}: {report['summary']}", *conflict.awaited.statements()]))
        elif not guard["awaits_report"]:
            return
        if _writing_roles(guard):
            # Look for failed migrations only if no other release command is running, because migration tools record a running
            # migration in the same way as a failed one.
            if not any(map(_writing_roles, running)):
                report["details"] += [f"{text}." for text in _find_marks(session, guard)]
            report["details"] += [f"The database {database_name()} {text}." for text in describe_invalid_indexes()]
        _send(report)


def _send(report: MigrationReport) -> None:
    call("PUT", "/reports/guard", json.dumps(report))


def _find_marks(session: cursor, guard: Guard) -> list[str]:
    """Describes the migrations that a migration tool has recorded as failed.

    Connects with a separate login that has the release command's privileges, because `watch` terminates any session that uses the
    command's own logins.
    """
    name, password, marks = f"{PREFIX}{guard['id']}_marks", secrets.token_hex(16), []
    run = f"temps run {guard['run_flags']} --"
    for role in _writing_roles(guard):
        with contextlib.suppress(MissingRole):
            ensure_login(session, name, password, role, SETTINGS)
            marks += describe_marks(name, password, run)
    drop_login(session, name)
    return list(dict.fromkeys(marks))


def _writing_roles(guard: Guard) -> list[str]:
    return sorted({login["acts_as"] for login in guard["logins"]} - {READER})


def _guards(instructions: PostgresCopy) -> list[Guard]:
    return list(instructions.get("guards", [])) if is_primary(instructions) else []


def _logins(guard: Guard) -> list[str]:
    return [login["name"] for login in guard["logins"]]
