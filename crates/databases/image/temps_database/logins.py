"""Manages the roles that Temps owns, including logins that switch to another role when they connect ("act as" that role).

The table `temps_access.roles` lists the roles that Temps owns. A name does not prove ownership, because the application can create
a role with any name.

All functions take a superuser session in the database `postgres`, and write only if something needs to change.
"""

import base64
import contextlib
import functools
import hashlib
import hmac
import re
import secrets
from collections.abc import Iterator, Mapping, Sequence

from psycopg2 import errors, sql
from psycopg2.extensions import cursor

from .postgres import APP, query, query_column, query_row, superuser
from .processes import Failure, log

READER = "temps_reader"
POOL = "temps_pool"
SCRAM_ITERATIONS = 4096
# Finds expired logins that interrupted exports have left behind.
EXPIRED_EXPORT_LOGINS = """
    select rolname from pg_roles where rolname ~ '^temps_export_[0-9a-f]+$' and rolbypassrls and rolvaliduntil < now()
        and not exists (select from pg_stat_activity where usename = rolname)"""


class MissingRole(Failure):
    """Raised when a login should act as a role that the application has not created."""


def execute(session: cursor, statement: str, *names: str) -> None:
    """Executes a statement after replacing each `{}` with the next name, quoted as an identifier."""
    session.execute(sql.SQL(statement).format(*map(sql.Identifier, names)))


@contextlib.contextmanager
def _transaction(session: cursor) -> Iterator[None]:
    """Opens a transaction with a lock that serializes role changes, because PostgreSQL rejects concurrent updates of a role."""
    with session.connection:
        session.execute("lock temps_access.roles in share update exclusive mode")
        yield


def create_registry(session: cursor) -> None:
    if query_row(session, "select to_regclass('temps_access.roles') is null")[0]:
        session.execute("create schema temps_access create table roles (role oid primary key, acts_as oid)")


def own_roles(session: cursor) -> dict[str, str | None]:
    """Maps each role that Temps owns to the role that it acts as, if any."""
    session.execute(
        "select own.rolname, other.rolname from temps_access.roles join pg_authid own on own.oid = role"
        " left join pg_authid other on other.oid = acts_as"
    )
    return dict(session.fetchall())


def ensure_role(session: cursor, name: str) -> None:
    """Creates a NOLOGIN role if it is missing. If the application has a role with this name, renames that role first."""
    create_registry(session)
    with _transaction(session):
        if name in own_roles(session):
            return
        session.execute("select from pg_authid where rolname = %s", [name])
        if session.rowcount:
            new_name = f"renamed_{secrets.token_hex(6)}"
            log(f"the name {name} is reserved; renaming the application's role to {new_name}")
            execute(session, "alter role {} rename to {}", name, new_name)
        session.execute("delete from temps_access.roles where role not in (select oid from pg_authid)")
        execute(session, "create role {}", name)
        session.execute("insert into temps_access.roles select oid from pg_authid where rolname = %s", [name])


def ensure_login(
    session: cursor, name: str, password: str, role: str, settings: Mapping[str, str] | None = None, groups: Sequence[str] = ()
) -> None:
    """Creates or updates the login `name`, whose sessions run as `role` even after RESET ROLE or DISCARD ALL.

    The login inherits the `ALTER ROLE ... SET` settings of `role`, with `settings` taking precedence. It also becomes a member of
    `groups`. If `role` is itself a login that acts as a third role, the login `name` acts as that third role.
    """
    ensure_role(session, name)
    with _transaction(session):
        own = own_roles(session)
        role = own.get(role) or role
        session.execute(
            "select oid from pg_authid where rolname = %s and not rolsuper"
            " and (%s or pg_has_role(%s, oid, 'member with admin option'))",
            [role, role == APP or role == READER and role in own, APP],
        )
        if not (found := session.fetchone()):
            raise MissingRole(f"the application has not created a role {role}")
        if own[name] != role:
            session.execute("update temps_access.roles set acts_as = %s where role = quote_ident(%s)::regrole", [*found, name])
        current = _groups(session, name)
        for group in current - {role, *groups}:
            execute(session, "revoke {} from {}", group, name)
        add_to_groups(session, name, [role, *groups])
        forced = {"role": role} | ({"default_transaction_read_only": "on"} if role == READER else {})
        _copy_settings(session, role, name, {**(settings or {}), **forced})
        if not has_password(session, name, password):
            set_password(session, name, password)


def drop_login(session: cursor, name: str) -> None:
    """Terminates a login's sessions, and drops the login. Objects that it owns are reassigned to the role that it acted as."""
    create_registry(session)
    own = own_roles(session)
    if name not in own:
        return
    # Terminate the sessions first, because one of them may hold a lock on the role.
    end_sessions(session, name)
    if can_log_in(session, name):
        execute(session, "alter role {} nologin password null", name)
    end_sessions(session, name)
    session.execute(
        "select distinct coalesce(datname, 'postgres') from pg_shdepend left join pg_database d on d.oid = dbid"
        " where refobjid = quote_ident(%s)::regrole",
        [name],
    )
    for (database,) in session.fetchall():
        with superuser(database) as other:
            # Reassign the objects only to the role that the login acted as. With a more powerful owner, the login's SECURITY
            # DEFINER functions would gain privileges.
            execute(other, "reassign owned by {} to {}", name, own[name] or name)
            other.execute("select from pg_shdepend where refobjid = quote_ident(%s)::regrole and deptype = 'o'", [name])
            if own[name] or not other.rowcount:
                execute(other, "drop owned by {}", name)
    execute(session, "drop role {}", name)


def create_export_login(session: cursor) -> tuple[str, str]:
    """Creates a login that can read all data and expires after five minutes. Returns its name and password.

    The login is not registered in `temps_access.roles`, because a commit that waits for a standby may hold that table's lock.
    Export logins are recognized by BYPASSRLS instead, an attribute that the application cannot grant.
    """
    for expired in query_column(session, EXPIRED_EXPORT_LOGINS):
        drop_export_login(session, expired)
    name, password = f"temps_export_{secrets.token_hex(6)}", secrets.token_hex(16)
    with session.connection:
        (expiry,) = query_row(session, "select (now() + interval '5 minutes')::text")
        session.execute(f"create role {name} bypassrls valid until %s", [expiry])
        add_to_groups(session, name, [APP, "pg_read_all_data", "pg_use_reserved_connections"])
        # pg_read_all_data does not cover large objects.
        execute(session, "alter role {} set lo_compat_privileges = on", name)
        set_password(session, name, password)
    return name, password


def drop_export_login(session: cursor, name: str) -> None:
    with contextlib.suppress(errors.DependentObjectsStillExist):
        execute(session, "drop role if exists {}", name)


def can_log_in(session: cursor, name: str) -> bool:
    return bool(query(session, "select from pg_authid where rolname = %s and rolcanlogin", name))


def end_sessions(session: cursor, name: str, started_before: str = "infinity") -> None:
    statement = (
        "select pg_terminate_backend(pid, %s) from pg_stat_activity"
        " where usename = %s and backend_type = 'client backend' and backend_start < %s"
    )
    # Signal all sessions first, and wait only in a second pass, because each wait takes at least 100 ms.
    for milliseconds in (0, 2000):
        session.execute(statement, [milliseconds, name, started_before])


def add_to_groups(session: cursor, name: str, groups: Sequence[str]) -> None:
    for group in set(groups) - _groups(session, name):
        execute(session, "grant {} to {}", group, name)


def _groups(session: cursor, name: str) -> set[str]:
    """Returns the roles that the superuser has granted to the role `name`."""
    session.execute(
        "select pg_get_userbyid(roleid) from pg_auth_members where member = quote_ident(%s)::regrole and grantor = 10", [name]
    )
    return {group for (group,) in session.fetchall()}


def _copy_settings(session: cursor, source: str, target: str, forced: Mapping[str, str]) -> None:
    """Copies one role's settings to another, and overrides them with `forced`.

    Writes directly to the catalog, because ALTER ROLE has two problems. It would quote list values a second time, and it would
    validate values that the application chose with the superuser's privileges.
    """

    def read(role: str) -> dict[int, list[str]]:
        session.execute("select setdatabase, setconfig from pg_db_role_setting where setrole = quote_ident(%s)::regrole", [role])
        return dict(session.fetchall())

    skipped = {*forced, "session_authorization"}
    wanted = {
        database: [entry for entry in entries if entry.partition("=")[0] not in skipped] + [f"{k}={v}" for k, v in forced.items()]
        for database, entries in {0: [], **read(source)}.items()
    }
    if wanted != read(target):
        session.execute("delete from pg_db_role_setting where setrole = quote_ident(%s)::regrole", [target])
        for database, entries in wanted.items():
            session.execute("insert into pg_db_role_setting values (%s, quote_ident(%s)::regrole, %s)", [database, target, entries])


def has_password(session: cursor, name: str, password: str) -> bool:
    """Whether a login still has this password.

    The check is needed because an application can change its own login's password, which locks out the login's other clients.
    """
    session.execute("select coalesce(max(rolpassword), '') from pg_authid where rolname = %s and rolcanlogin", [name])
    stored: str = session.fetchall()[0][0]
    salt = re.search(r":([A-Za-z0-9+/]{22}==)\$", stored)
    return salt is not None and stored == _scram_secret(password, base64.b64decode(salt[1]))


def set_password(session: cursor, name: str, password: str) -> None:
    """Sets a login's password. Sends only the hash, so that the password cannot reach PostgreSQL's log if the statement fails."""
    execute(session, f"alter role {{}} login password '{_scram_secret(password, secrets.token_bytes(16))}'", name)


@functools.lru_cache(maxsize=512)
def _scram_secret(password: str, salt: bytes) -> str:
    """Computes a SCRAM secret (RFC 5803). Does not use libpq's function, because that does not let the caller choose the salt."""
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, SCRAM_ITERATIONS)
    client_key, server_key = (hmac.digest(salted, label, "sha256") for label in (b"Client Key", b"Server Key"))
    parts = (base64.b64encode(part).decode() for part in (salt, hashlib.sha256(client_key).digest(), server_key))
    return "SCRAM-SHA-256${}:{}${}:{}".format(SCRAM_ITERATIONS, *parts)
