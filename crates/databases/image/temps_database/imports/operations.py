"""The import commands that the client runs in the primary's container."""

import contextlib
import gzip
import math
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg2

from ..contract import ImportOptions
from ..node import Json
from ..processes import EXPECTED_ERRORS, Failure, log
from . import cleanup, client, cutover, replication, staging, upload
from .client import database_name, megabytes, report
from .dump import Dump, is_archive
from .obstacles import refuse
from .plan import Plan, describe_settings
from .source import Source, parse_url
from .state import FOLLOWED, Stage, State, load, load_unreleased, read_stage
from .survey import Survey, digest_statements
from .target import Target

CUT_OVER = (Stage.SWAPPED, Stage.MOVED)


def import_file(options: ImportOptions, chunks: Iterator[bytes], *, overwrites: bool = False) -> None:
    with _importing(options, overwrites=overwrites) as target:
        plan: Plan | None = None

        def check_early(part: Path) -> None:
            nonlocal plan
            if plan is None and is_archive(part):
                # Ignore failures to parse the partial upload, because they are expected until the whole schema has arrived.
                with contextlib.suppress(Failure):
                    plan = target.plan(Dump(part))
                refuse(target.check(plan) if plan else [])

        path = upload.receive(chunks, check_early)
        if plan is None:
            plan = target.plan(Dump(path))
            if plan.is_divisible or plan.obstacles or options.get("check"):
                refuse(target.check(plan))
        if options.get("check"):
            return _finish_check()
        target.load(plan)
        report(f"Imported the dump into {database_name()}.", {"imported": True})


def import_url(options: ImportOptions) -> None:
    with _importing(options) as target:
        source, state = Source(parse_url(options.get("url", ""))), target.state
        plan = target.plan(source.dump_schema(state.skip))
        obstacles, settings = target.check(plan), source.read_settings()
        for problem in cleanup.release_earlier(source):
            log(problem)
        if options.get("follow"):
            with source.connect() as session:
                obstacles += Survey(session, state).find_obstacles(source)
            obstacles += [] if target.is_staged(plan) else [staging.NOT_EMPTY]
        refuse(obstacles)
        if options.get("check"):
            _finish_check()
        elif options.get("follow"):
            state.statements = digest_statements(plan)
            with replication.publish(source, state) as snapshot:
                dump = source.dump(state.skip, target.jobs, f"--snapshot={snapshot}")
            target.load_staged(target.plan(dump))
            replication.subscribe(state)
            text = f"Copied {source}, and following its changes. Finish with  temps databases cutover {database_name()}"
            report(text, _describe(state))
        else:
            target.load(target.plan(source.dump(state.skip, target.jobs)))
            report(f"Imported {source} into {database_name()}.", {"imported": True})
        if settings:
            target.notes.append(describe_settings(settings))


def show_status(_: ImportOptions) -> None:
    state = load()
    result, source, lag, problems = _describe(state), Source(state.source), None, []
    if not state.source:
        text = f"{database_name()} follows no other database."
    elif state.stage in FOLLOWED:
        try:
            with source.connect() as session:
                lag = replication.measure_lag(session, state.name, replication.read_position(session))
                problems = Survey(session, state).find_changes() or replication.find_problems(state)
        except EXPECTED_ERRORS as error:
            problems = [str(error).strip()]
        action = "Following" if state.stage is Stage.FOLLOWING else "Cutting over from"
        text = f"{action} {source}" + ("." if lag is None else f", {megabytes(lag)} behind.")
        text += f"\nThe source's replication slot and the copy's database are named {state.name}."
    elif state.stage in CUT_OVER:
        text = _describe_move(state)
    elif state.stage is Stage.LOADING:
        text = f"Making the first copy of {source}."
    else:
        text, problems = f"The import from {source} was abandoned.", [cleanup.describe_leftovers(state)]
    for earlier in load_unreleased():
        problems.append(cleanup.describe_leftovers(earlier))
        if not result["slot"]:
            result |= {"source": str(Source(earlier.source)), "slot": earlier.name}
    lines = ["Problem: " + problem.replace("\n", "; ") for problem in problems]
    report("\n".join([text, *lines]), result | {"lag_bytes": lag, "problems": problems})


def abandon(_: ImportOptions) -> None:
    with cleanup.exclusive():
        state, earlier = load(), load_unreleased()
        has_copy = state.source and state.stage not in CUT_OVER
        if has_copy:
            state.save(Stage.ABANDONED)
            cleanup.settle()
        refuse(cleanup.release_earlier())
        if has_copy:
            report(f"Deleted the copy, and removed the replication slot from {Source(state.source)}.", {"no_change": False})
        elif earlier:
            report("Removed the replication slots of earlier imports.", {"no_change": False})
        elif state.source:
            raise Failure(f"the cutover is complete, so there is nothing to abandon\n{_describe_move(state)}")
        else:
            report(f"{database_name()} follows no other database.", {"no_change": True})


def cut_over(options: ImportOptions) -> None:
    with cleanup.exclusive():
        state = load()
        if state.source and state.stage in CUT_OVER:
            return report(_describe_move(state), _describe(state) | {"no_change": True})
        if state.stage not in FOLLOWED:
            name = database_name()
            raise Failure(f"{name} follows no other database\nbegin with  temps databases import {name} --from URL --follow")
        with _explaining("there was no cutover", "repeat the cutover before you start the application on either database"):
            result = cutover.cut_over(state, math.inf if options.get("verify_all") else cutover.VERIFY_SECONDS)
        state.stage = Stage.SWAPPED
        try:
            cleanup.release_source(state)
            state.stage = Stage.MOVED
        except EXPECTED_ERRORS as error:
            log(str(error))
        summary = "Cut over in {pause_ms} ms. Copied the sequences, and compared the row counts of {verified_tables} of {tables} tables."
        report(f"{summary.format(**result)}\n{_describe_move(state)}", _describe(state) | result | {"no_change": False})


@contextlib.contextmanager
def _importing(options: ImportOptions, *, overwrites: bool = False) -> Iterator[Target]:
    with cleanup.exclusive(), _explaining("nothing was imported", "the import is either complete or undone; check which"):
        if read_stage() in FOLLOWED:
            name = database_name()
            raise Failure(f"{name} follows another database\nrun  temps databases cutover {name}  or import with --abandon")
        target = Target(options, overwrites=overwrites)
        yield target
    for note in target.notes:
        log(note)


@contextlib.contextmanager
def _explaining(outcome: str, advice_if_unknown: str) -> Iterator[None]:
    try:
        yield
    except (Failure, EOFError, UnicodeError, gzip.BadGzipFile, zlib.error, psycopg2.Error) as error:
        # Report the outcome as unknown if the connection broke, because the commit may or may not have succeeded.
        if isinstance(error, psycopg2.Error) and (error.cursor is None or error.cursor.connection.closed > 1):
            raise Failure(f"{str(error).strip()}\n{advice_if_unknown}") from error
        raise Failure(f"{outcome}: {error}") from error


def _finish_check() -> None:
    cleanup.settle()
    report("Found no obstacle in the schema. Nothing was imported.", {"imported": False})


def _describe(state: State) -> Json:
    if not state.source:
        return {"state": Stage.NONE, "source": None, "slot": None}
    stage, slot = Stage.MOVED if state.stage in CUT_OVER else state.stage, None if state.stage is Stage.MOVED else state.name
    return {"state": stage, "source": str(Source(state.source)), "slot": slot}


def _describe_move(state: State) -> str:
    return (
        f"{database_name()} has taken over from {Source(state.source)}, which refuses writes.\n"
        f"To allow them again, run there: DROP SCHEMA {state.name} CASCADE"
    )


def _without_upload(operation: Callable[[ImportOptions], None]) -> Callable[[], None]:
    def run() -> None:
        options = client.read_options()
        client.exit_on_disconnect()
        operation(options)

    return run


COMMANDS: dict[str, Callable[[], None]] = {
    "import-file": lambda: import_file(client.read_options(), client.read_chunks()),
    "import-overwrite": lambda: import_file(client.read_options(), client.read_chunks(), overwrites=True),
    "import-url": _without_upload(import_url),
    "import-status": _without_upload(show_status),
    "import-abandon": _without_upload(abandon),
    "cutover": _without_upload(cut_over),
}
