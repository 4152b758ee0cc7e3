"""Manages the staging database. An import fills it in many transactions, then atomically replaces the empty database `app` with it."""

import time
from concurrent.futures import ThreadPoolExecutor

from psycopg2.extensions import cursor

from ..postgres import APP, create_extension, query, query_column
from ..processes import Failure
from .names import quote
from .sessions import application, unlogged_superuser
from .state import State, mark_swapped

NOT_EMPTY = "the database app is not empty\nimport into a new database, and link the application afterwards"
# Finds signs that the database is in use. These are objects that a role owns, and default privileges or schema privileges that
# Temps did not grant. Extensions that Temps installed do not match: the superuser owns them, and pg_shdepend has no rows for the
# superuser.
OWNED_OBJECTS = """
    select from pg_shdepend join pg_database d on d.oid = dbid
    where datname = %s and case deptype when 'o' then classid <> 'pg_default_acl'::regclass
        else classid in ('pg_namespace'::regclass, 'pg_default_acl'::regclass) and pg_get_userbyid(refobjid) !~ '^temps_' end
    limit 1"""
# Finds objects that OWNED_OBJECTS misses because pg_shdepend does not list them, such as objects owned by a built-in role.
OTHER_OBJECTS = """
    select from pg_class where relowner <> 10 union all select from pg_proc where proowner <> 10
    union all select from pg_largeobject_metadata
    union all select from pg_default_acl where defaclobjtype in ('f', 'T')
    union all select from pg_class c where oid >= 16384 and relkind = 'r'
        and not exists (select from pg_depend where objid = c.oid and deptype = 'e') limit 1"""
# Generates one query per extension table. Each query finds rows that the application has added to that table.
EXTENSION_ROWS = """
    select format('select from %s %s limit 1', name::regclass, condition)
    from pg_extension, unnest(extconfig, extcondition) as tables (name, condition) where extowner = 10"""
LOCALE = """
    select format('encoding %%s lc_collate %%L lc_ctype %%L ', encoding, datcollate, datctype) || case datlocprovider
        when 'i' then format('locale_provider icu icu_locale %%L', datlocale) || coalesce(' icu_rules ' || quote_literal(daticurules), '')
        when 'b' then format('locale_provider builtin builtin_locale %%L', datlocale) else 'locale_provider libc' end
    from pg_database where datname = %s"""
PROPERTIES = """
    select format('grant %%s on database app to %%s %%s', privilege_type, coalesce(nullif(grantee, 0)::regrole::text, 'public'),
        case when is_grantable then 'with grant option' end)
    from pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba))) where oid = %s
    union all select format('alter database app connection limit %%s; comment on database app is %%L',
        datconnlimit, shobj_description(oid, 'pg_database')) from pg_database where oid = %s"""


def can_replace() -> bool:
    with application(APP) as session:
        session.execute("set search_path = pg_catalog")
        if query(session, OWNED_OBJECTS, APP):
            return False
        return not any(query(session, statement) for statement in [OTHER_OBJECTS, *query_column(session, EXTENSION_ROWS)])


def create(name: str, extensions: list[str], schemas: dict[str, str]) -> None:
    """Creates the staging database with its extensions.

    The role `app` becomes the owner only after the extensions are installed. If it owned the database earlier, it could create a
    malicious function that an extension's install script would call as the superuser.
    """
    drop(name)
    with unlogged_superuser() as session:
        session.execute(f"create database {name} template template0 {query_column(session, LOCALE, APP)[0]}")
    with unlogged_superuser(name) as session:
        for schema in set(schemas.values()):
            session.execute(f"create schema {quote(schema)}")
        for extension in query_column(session, "select name from pg_available_extensions where name = any(%s)", extensions):
            create_extension(session, extension, schemas.get(extension, "public"))
        for schema in set(schemas.values()):
            session.execute(f"alter schema {quote(schema)} owner to {APP}")
        session.execute(f"alter database {name} owner to {APP}")


def drop(name: str) -> None:
    with unlogged_superuser() as session:
        for database in (name, f"{name}_old"):
            session.execute(f"drop database if exists {database} with (force)")


def swap(state: State, *, overwrites: bool = False) -> None:
    """Replaces the database `app` with the staging database, which takes over the old database's settings and privileges.

    Closes all connections to both databases. Unless it overwrites, `app` must be empty.
    """
    if not overwrites and not can_replace():
        raise Failure(NOT_EMPTY)
    with unlogged_superuser() as session:
        session.execute("set synchronous_commit = on; begin")
        old = _rename(session, APP, f"{state.name}_old")
        if not overwrites and query(session, OWNED_OBJECTS, f"{state.name}_old"):
            raise Failure(NOT_EMPTY)
        new = _rename(session, state.name, APP)
        # Move the database's settings by editing pg_db_role_setting directly. ALTER DATABASE cannot be used, because it does not
        # accept the stored form of a list such as search_path.
        session.execute("delete from pg_db_role_setting where setdatabase = %s", [new])
        session.execute("update pg_db_role_setting set setdatabase = %s where setdatabase = %s", [new, old])
        session.execute(f"revoke all on database {APP} from public")
        for statement in query_column(session, PROPERTIES, old, old):
            session.execute(statement)
        mark_swapped(session)
        session.execute("commit")


def _rename(transaction: cursor, old: str, new: str) -> int:
    """Renames a database, and returns its OID.

    Keeps terminating the database's sessions during the rename, because PostgreSQL waits only 5 s for them to exit.
    """
    with ThreadPoolExecutor(1) as pool, unlogged_superuser() as session:
        renaming = pool.submit(transaction.execute, f"alter database {old} rename to {new}")
        while not renaming.done():
            session.execute("select pg_terminate_backend(pid) from pg_stat_activity where datname = %s", [old])
            time.sleep(0.02)
        renaming.result()
    return int(query_column(transaction, "select oid from pg_database where datname = %s", new)[0])
