"""Creates and revokes PostgreSQL logins on the primary, so that they match the list that the Temps node sends."""

import re
import time

import psycopg2.errors
from psycopg2.extensions import cursor

from . import logins
from .contract import Login, PartReport, PostgresCopy
from .logins import POOL, READER
from .node import Node, is_primary
from .postgres import APP, CONNECTION_LIMIT, query_column, query_row, superuser
from .processes import repeat

ISSUED_LOGIN = re.compile(r"temps_(?:app|reader|operator|operator_reader|role_.+)_\d+")
# Predefined roles that let `app` see and terminate the application's sessions. `app` needs them because the application connects
# with separate login roles, whose sessions PostgreSQL does not treat as `app`'s own.
APP_GROUPS = ["pg_read_all_stats", "pg_signal_backend"]
OPERATOR_GROUPS = ["pg_use_reserved_connections"]
OPERATOR_SETTINGS = {"pg_stat_statements.track": "none"}
GRANT_SECONDS = 10

POOL_LOOKUP = f"""
create function temps_access.find_login(name) returns table (login name, secret text)
language sql security definer set search_path = pg_catalog, pg_temp as $$
    select rolname, rolpassword from pg_authid
    where rolname = $1 and rolcanlogin and coalesce(rolvaliduntil > now(), true)
        and not rolsuper and pg_has_role('{APP}', oid, 'member with admin option')
$$;
revoke all on function temps_access.find_login from public;
grant execute on function temps_access.find_login to {POOL};
grant usage on schema temps_access to {POOL}
"""

# Generates the statements that give the READER role the read privileges that it still lacks. The predefined role pg_read_all_data
# is not used, because it would also expose password hashes, the passwords of subscriptions, and statistics about rows that a policy
# hides. Default privileges are set only for objects that `app` creates. Setting them for other roles would prevent the application
# from dropping those roles.
MISSING_GRANTS = f"""
with owners as (select oid from pg_authid where not rolsuper),
schemas as (select oid, nspowner from pg_namespace where nspname !~ '^pg_')
select format('alter default privileges for role {APP} grant %s to {READER}', privilege)
from (values ('r', 'select on tables'), ('S', 'select on sequences'), ('n', 'usage on schemas')) as kinds (kind, privilege)
where not exists (
    select from pg_default_acl, aclexplode(defaclacl)
    where defaclrole = '{APP}'::regrole and defaclnamespace = 0 and defaclobjtype::text = kind and grantee = '{READER}'::regrole
)
union all
select format('grant usage on schema %s to {READER}', oid::regnamespace) from schemas
where nspowner in (table owners) and not has_schema_privilege('{READER}', oid, 'usage')
union all
select format('grant select on %s to {READER}', oid::regclass) from pg_class
where relkind in ('r', 'p', 'v', 'm', 'S') and relowner in (table owners) and relnamespace in (select oid from schemas)
    and not has_table_privilege('{READER}', oid, 'select')
"""


class Access:
    def __init__(self) -> None:
        # Extra fields for the status report that this container sends to its node.
        self.report: PartReport = {}
        self._app_revoked_at = "-infinity"
        self._next_grants = 0.0

    def follow(self, node: Node[PostgresCopy]) -> None:
        seen: PostgresCopy | None = None

        def step() -> None:
            nonlocal seen
            seen = node.instructions
            if is_primary(seen):
                self.apply(seen)

        def pause() -> None:
            # Poll faster while a linked application's role does not exist yet. A release command may be about to create the role,
            # and the application's instances need their login right afterwards.
            node.wait_until(lambda current: current != seen, 0.25 if self.report.get("missing_role") else 3)

        repeat("cannot update the logins", step, pause)

    def apply(self, instructions: PostgresCopy) -> None:
        access = instructions.get("access")
        wanted = {login["name"]: login for login in access["logins"]} if access else {}
        with superuser() as session:
            # Make commits wait for the standby, so that a failover cannot undo a change that was already reported to the node.
            session.execute("set synchronous_commit = on")
            self._restore_app_password(session, instructions["passwords"]["app"], is_revoked=bool(access) and APP not in wanted)
            _empower_app(session)
            if not access:
                return
            _prepare_pool(session, access["pool_password"])
            has_reader = any(login["role"] == READER for login in wanted.values())
            if has_reader:
                logins.ensure_role(session, READER)
            missing = [login for name, login in wanted.items() if name != APP and not _add(session, login)]
            revoked = [name for name in logins.own_roles(session) if ISSUED_LOGIN.fullmatch(name) and name not in wanted]
            leftovers = [error for name in revoked if (error := _revoke(session, name))]
        try:
            if has_reader and time.monotonic() >= self._next_grants:
                self._next_grants = time.monotonic() + GRANT_SECONDS
                grant_reading()
        finally:
            missing_role = next((login["role"] for login in missing if login["is_linked"]), None)
            self.report = {"logins": access["revision"], "missing_role": missing_role}
        if leftovers:
            raise leftovers[0]

    def _restore_app_password(self, session: cursor, password: str, is_revoked: bool) -> None:
        if not logins.has_password(session, APP, password):
            _end_role_changes(session)
            logins.set_password(session, APP, password)
            (self._app_revoked_at,) = query_row(session, "select now()::text")
        if is_revoked:
            # Terminate the sessions that predate the password change on every call, not just once. A connection that was opened
            # before the change can finish logging in much later.
            logins.end_sessions(session, APP, self._app_revoked_at)


def grant_reading() -> None:
    with superuser(APP) as session:
        for statement in query_column(session, MISSING_GRANTS):
            session.execute(statement)


def _empower_app(session: cursor) -> None:
    if query_row(session, f"select not rolcreaterole from pg_authid where rolname = '{APP}'")[0]:
        session.execute(f"alter role {APP} createrole; alter role {APP} set createrole_self_grant = 'set, inherit'")
    logins.add_to_groups(session, APP, APP_GROUPS)


def _prepare_pool(session: cursor, password: str) -> None:
    """Creates the role and function that PgBouncer uses to authenticate logins that the application has created."""
    logins.ensure_role(session, POOL)
    if not logins.has_password(session, POOL, password):
        logins.set_password(session, POOL, password)
    if query_row(session, "select to_regproc('temps_access.find_login') is null")[0]:
        session.execute(POOL_LOOKUP)


def _add(session: cursor, login: Login) -> bool:
    """Creates or updates a login. Returns False if the login's target role, `login["role"]`, does not exist."""
    settings, groups = (OPERATOR_SETTINGS, OPERATOR_GROUPS) if login["is_operator"] else ({}, [])
    try:
        logins.ensure_login(session, login["name"], login["password"], login["role"], settings, groups)
        if login["role"] == READER:
            _limit_connections(session, login["name"])
    except logins.MissingRole:
        return False
    except psycopg2.errors.LockNotAvailable:
        # Terminate the sessions that are changing roles, because one may hold the lock. Otherwise someone with a leaked password
        # could block that password's rotation.
        _end_role_changes(session)
        raise
    return True


def _limit_connections(session: cursor, name: str) -> None:
    """Limits a login to a quarter of the connections, so that a reporting tool cannot starve the application."""
    current, limit = query_row(session, f"select rolconnlimit, {CONNECTION_LIMIT} / 4 from pg_authid where rolname = %s", name)
    if current != limit:
        logins.execute(session, f"alter role {{}} connection limit {limit}", name)


def _end_role_changes(session: cursor) -> None:
    """Terminates the application's sessions that have changed a role in their open transaction."""
    session.execute(
        "select pg_terminate_backend(pid) from pg_locks join pg_stat_activity using (pid)"
        " where relation in ('pg_authid'::regclass, 'pg_db_role_setting'::regclass) and mode = 'RowExclusiveLock' and usesysid <> 10"
    )


def _revoke(session: cursor, name: str) -> psycopg2.Error | None:
    """Revokes a login. If it was disabled but could not be dropped, returns the error instead of raising it."""
    try:
        logins.drop_login(session, name)
    except psycopg2.Error as error:
        if logins.can_log_in(session, name):
            raise
        return error
    return None
