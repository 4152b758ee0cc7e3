"""Cleans up after an import, including one that an error, a signal or a failover has interrupted."""

import contextlib
import fcntl
import shutil
import time
from collections.abc import Iterator
from typing import IO

from psycopg2 import errors

from ..contract import PostgresCopy
from ..node import is_primary
from ..postgres import DATA, create_extensions, superuser
from ..processes import EXPECTED_ERRORS, RUN_DIR, Failure, log, one_line
from . import replication, staging
from .client import report
from .dump import WORK_DIR
from .fence import Fence
from .names import quote
from .obstacles import refuse
from .source import Source
from .state import FOLLOWED, Stage, State, end_writers, erase, load, load_unreleased, mark_released, read_stage

LOCK_FILE = RUN_DIR / "import.lock"
# The import stages that need no cleanup. In any other stage, an import that is no longer running has left work to undo or finish.
AT_REST = (Stage.NONE, Stage.FOLLOWING, Stage.MOVED)
RETRY_SECONDS = 60


@contextlib.contextmanager
def exclusive() -> Iterator[None]:
    """Holds the import lock, and provides an empty work directory.

    Cleans up if the block raises an error. If the block succeeds, `Cleaner` cleans up later in the background.
    """
    with LOCK_FILE.open("w") as lock:
        if not _try_lock(lock):
            report("Waiting for another import, or its cleanup")
            fcntl.flock(lock, fcntl.LOCK_EX)
        _settle_or_warn()
        WORK_DIR.mkdir()
        try:
            yield
        except Exception:
            _settle_or_warn()
            raise


def settle() -> None:
    """Cleans up after an import that is no longer running, by undoing or completing it. The caller must hold the import lock."""
    shutil.rmtree(WORK_DIR, ignore_errors=True)
    end_writers()
    if read_stage() in AT_REST or (state := load()).stage in AT_REST:
        return
    if state.stage is Stage.CUTTING_OVER:
        with Source(state.source).connect() as session:
            Fence(session, state.name).open()
        return replication.resume(state)
    # Save the stage even if it is unchanged, because saving waits for the standby to catch up. If the import was killed during the
    # database swap, the standby may not have received the swap yet.
    state.save(Stage.ABANDONED if state.stage is Stage.LOADING else state.stage)
    try:
        release_source(state)
    finally:
        _drop_local_objects(state)
    if state.stage is Stage.SWAPPED and state.source:
        State(name=state.name, source=Source(state.source).without_password()).save(Stage.MOVED)
    else:
        State(name=state.name).save(Stage.NONE)


def release_source(state: State) -> None:
    if not state.source:
        return
    replication.unsubscribe(state.name)
    try:
        with Source(state.source).connect() as session:
            fence, is_abandoned = Fence(session, state.name), state.stage is not Stage.SWAPPED
            if is_abandoned:
                fence.open()
            replication.unpublish(session, state.name)
            if is_abandoned:
                fence.remove()
    except EXPECTED_ERRORS as error:
        raise Failure(f"{one_line(error)}\n{describe_leftovers(state)}") from None


def release_earlier(source: Source | None = None) -> list[str]:
    """Removes the replication slots and other objects that earlier imports left on their source servers. Returns the errors.

    If `source` is given, cleans up only that server, and connects with the credentials in `source`.
    """
    problems = []
    for state in load_unreleased():
        if source:
            if str(source) != str(Source(state.source)):
                continue
            state.source = source.parameters
        try:
            release_source(state)
            mark_released(state.name)
        except Failure as failure:
            problems.append(str(failure))
    return problems


def describe_leftovers(state: State) -> str:
    name = state.name
    fence = "" if state.stage is Stage.SWAPPED else f" DROP SCHEMA IF EXISTS {name} CASCADE;"
    return (
        f"{Source(state.source)} may still keep WAL for an import; to release it, run there: "
        f"SELECT pg_drop_replication_slot('{name}'); DROP PUBLICATION {name};{fence}"
    )


def forget_restored_import() -> None:
    """Discards an unfinished import in a database that was restored from a backup.

    Leaves the import's source server unchanged, because the original database may still be replicating from that server.
    """
    state = load()
    if state.stage is not Stage.NONE:
        replication.unsubscribe(state.name)
        _drop_local_objects(state)
        if "password" in state.source:
            log(f"the backup's import is not continued; unless the original continues it, {describe_leftovers(state)}")
    erase()


class Cleaner:
    """Cleans up after imports in the background. Runs in the main process of each PostgreSQL container."""

    def __init__(self) -> None:
        self._next_attempt = self._next_release = 0.0

    def step(self, instructions: PostgresCopy) -> None:
        self._settle(instructions)
        if is_primary(instructions) and time.monotonic() >= self._next_release:
            self._next_release = time.monotonic() + RETRY_SECONDS
            refuse(release_earlier())

    def _settle(self, instructions: PostgresCopy) -> None:
        stage = read_stage() if is_primary(instructions) else Stage.NONE
        is_following, settings = stage in FOLLOWED, DATA / "postgresql.auto.conf"
        if settings.exists() and is_following != any(name in settings.read_text() for name in replication.SUBSCRIBER_TIMEOUTS):
            replication.set_receiver_timeouts(is_following=is_following)
        is_due = stage is Stage.CUTTING_OVER or stage not in AT_REST and time.monotonic() >= self._next_attempt
        with LOCK_FILE.open("w") as lock:
            if not (is_due or WORK_DIR.exists()) or not _try_lock(lock):
                return
            shutil.rmtree(WORK_DIR, ignore_errors=True)
            if is_due:
                self._next_attempt = time.monotonic() + RETRY_SECONDS
                settle()
                self._next_attempt = 0.0
                if stage is Stage.SWAPPED:
                    # Create any extension that was enabled for this database while the import was still replicating from its
                    # source.
                    create_extensions(instructions["extensions"])


def _drop_local_objects(state: State) -> None:
    staging.drop(state.name)
    with superuser() as session:
        for role in state.new_roles if state.stage is not Stage.SWAPPED else ():
            with contextlib.suppress(errors.DependentObjectsStillExist):
                session.execute(f"drop role if exists {quote(role)}")


def _settle_or_warn() -> None:
    try:
        settle()
    except EXPECTED_ERRORS as error:
        report(f"The cleanup is incomplete: {' '.join(str(error).split())}")


def _try_lock(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
