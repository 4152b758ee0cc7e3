"""The scratch server of a rehearsal: a small PostgreSQL with the primary's roles, schemas and small tables.

Its superuser creates only roles, databases, empty schemas and extensions. Everything that can run the application's code is
restored by a role that has no more than the application's rights.
"""

import contextlib
import re
import secrets
from dataclasses import dataclass, field
from typing import Any

import psycopg2
from psycopg2.extensions import cursor, make_dsn

from ..postgres import APP, DATA, init_data_directory, open_session, query_row
from ..processes import VOLUME, Failure, log, run
from .rows import tables_to_leave_empty

DIRECTORY = VOLUME / "rehearsal"
SCRATCH_DATA = DIRECTORY / "postgres"
PORT = 5433
APPLICATION_NAME = "temps rehearsal"
# The role that restores the dump. Its name is random, so that it cannot collide with one of the application's roles.
LOADER = f"temps_rehearsal_{secrets.token_hex(4)}"
MAX_DATABASES = 10
MAX_ROW_BYTES = 32 << 20
DUMP_ATTEMPTS = 3
REPEATED = "The first attempt failed on a foreign key to an empty table, so the second had only the rows of migration tools."
# Matches the schema prefix and the enclosing quotes of a qualified table name, so that they can be stripped.
SCHEMA_AND_QUOTES = r'^(("[^"]*")+|[^."]+)\."?|"$'

# Connection options for the rehearsal's sessions. They override any defaults that the application has set for its databases and
# roles.
SESSION_OPTIONS = (
    "-c role=none -c statement_timeout=30s -c transaction_timeout=0 -c idle_session_timeout=0 -c client_encoding=UTF8 "
    "-c default_transaction_read_only=off -c standard_conforming_strings=on -c exit_on_error=off -c jit=off"
)
CATALOG_OPTIONS = f"{SESSION_OPTIONS} -c search_path=pg_catalog,pg_temp"
SETTINGS = {
    "listen_addresses": "0.0.0.0",
    "port": PORT,
    "unix_socket_directories": DIRECTORY,
    "max_connections": 30,
    "max_locks_per_transaction": 512,
    "shared_buffers": "8MB",
    "maintenance_work_mem": "16MB",
    "dynamic_shared_memory_type": "mmap",
    "shared_preload_libraries": "pg_stat_statements",
    "pg_stat_statements.max": 100,
    "pg_stat_statements.track": "none",
    "track_activities": "off",
    "max_worker_processes": 0,
    "max_logical_replication_workers": 0,
    "max_wal_senders": 0,
    "wal_level": "minimal",
    "max_wal_size": "32MB",
    "fsync": "off",
    "full_page_writes": "off",
    "autovacuum": "off",
    "jit": "off",
    "restart_after_crash": "off",
    # Log errors, because `has_missed_rows` searches the log for them. The log is deleted with the server.
    "log_min_messages": "error",
    "log_min_error_statement": "fatal",
    "lc_messages": "C",
}
COPIED_SETTINGS = "^(ssl|default_t|(TimeZone|DateStyle|IntervalStyle|search_path|createrole_self_grant)$)"
# Matches the dump entries to skip: objects that the superuser has already created, or that only a superuser can create.
SKIPPED_ENTRY = re.compile(r"\d+; \d+ \d+ ((ACL - |COMMENT - )?(SCHEMA|EXTENSION|EVENT TRIGGER) |.* postgres$)")
OWN_SCHEMA = "nspname !~ '^pg_' and nspname <> 'information_schema'"
GRANTEE = "case grantee when 0 then 'public' else grantee::regrole::text end || case when is_grantable then ' with grant option' else '' end"

# The following queries run on the primary, and return SQL statements to run on the scratch server.
#
# ROLES recreates the roles. It gives every role LOGIN, because each of the application's statements is checked in a session of the
# role that ran it. Network connections still require a password.
ROLES = f"""
    select format('create role %I login %s %s %s %s password %L role {LOADER}', rolname,
        case when rolcreatedb then 'createdb' end, case when rolcreaterole then 'createrole' end,
        case when rolbypassrls then 'bypassrls' end, case when not rolinherit then 'noinherit' end,
        case when rolcanlogin and not rolsuper and coalesce(rolvaliduntil > now(), true) then rolpassword end)
    from pg_authid where oid >= 16384"""
MEMBERSHIPS = """
    select format('grant %s to %s with admin %s, inherit %s, set %s', roleid::regrole, member::regrole,
        bool_or(admin_option)::text, bool_or(inherit_option)::text, bool_or(set_option)::text)
    from pg_auth_members
    where member >= 16384 and roleid <> 10 and roleid::regrole::text !~ '^pg_(create_subscription|.*_server_|.*_all_data)'
    group by roleid, member"""
PARAMETER_GRANTS = f"""
    select format('grant set on parameter %I to %s', parname, {GRANTEE})
    from pg_parameter_acl, aclexplode(paracl) where privilege_type = 'SET'"""
DATABASE = """
    select format('create database %I template template0 strategy file_copy owner %s encoding %s lc_collate %L lc_ctype %L %s',
        datname, datdba::regrole, encoding, datcollate, datctype, case datlocprovider
            when 'i' then format('locale_provider icu icu_locale %L', datlocale)
            when 'b' then format('locale_provider builtin builtin_locale %L', datlocale) else 'locale_provider libc' end)
    from pg_database where datname = current_database()"""
# Creates the schemas. They are open to all roles until the restore has ended, so that any role can own objects in them.
SCHEMAS = f"""
    select format('create schema %I authorization %s; grant all on schema %1$I to public', nspname, nspowner::regrole)
    from pg_namespace where {OWN_SCHEMA}"""
EXTENSIONS = """
    select format('create extension if not exists %I schema %s cascade;
        update pg_extension set extowner = %L::regrole where extname = %1$L', extname, extnamespace::regnamespace, extowner::regrole)
    from pg_extension order by oid"""
GRANTS = f"""
    select format('revoke all on %s from public; %s', object,
        (select string_agg(format('grant %s on %s to %s', privilege_type, object, {GRANTEE}), ';') from aclexplode(acl)))
    from (select format('schema %I', nspname), nspacl from pg_namespace where {OWN_SCHEMA} union all
        select format('database %I', datname), datacl from pg_database where datname = current_database() and datacl is not null
    ) objects (object, acl)"""
# Copies the settings directly into the catalog, because ALTER ... SET has different quoting rules for different settings.
ROLE_SETTINGS = """
    select format('insert into pg_db_role_setting select d, r, %L from (select %s) d (d), (select %s) r (r)', setconfig,
        coalesce('oid from pg_database where datname = ' || quote_literal(datname), '0'),
        coalesce('oid from pg_roles where rolname = ' || quote_literal(rolname), '0'))
    from pg_db_role_setting left join pg_database d on d.oid = setdatabase left join pg_roles r on r.oid = setrole"""


@dataclass
class Copy:
    databases: list[str]
    is_repeated: bool
    # Messages that tell users which parts of the database were not copied to the scratch server.
    notes: list[str]
    empty_tables: list[str] = field(default_factory=list)


def connect(database: str, role: str, options: str = CATALOG_OPTIONS) -> contextlib.AbstractContextManager[cursor]:
    return open_session(_scratch_dsn(database, role, options))


def create(used_databases: set[str], is_repeated: bool) -> Copy:
    """Starts the scratch server, and copies the primary's roles, schemas and small tables into it."""
    with open_session(_primary_dsn("postgres")) as primary:
        _start(primary)
        primary.execute(
            """select datname from pg_database where datdba <> 10 and datallowconn and datconnlimit <> -2 and datname !~ '^temps_'
               order by datname <> %s, datname <> all(%s), oid desc""",
            [APP, list(used_databases)],
        )
        names = [name for (name,) in primary]
        copy = Copy(names[:MAX_DATABASES], is_repeated, notes=[REPEATED] if is_repeated else [])
        if left_out := names[MAX_DATABASES:]:
            copy.notes.append(f"The copy has only {MAX_DATABASES} databases, and lacks {', '.join(left_out)}.")
        with connect("postgres", "postgres") as scratch:
            scratch.execute(f"create role {LOADER} login bypassrls")
            _replay(primary, scratch, ROLES, MEMBERSHIPS, PARAMETER_GRANTS)
            for name in copy.databases:
                _copy_database(scratch, name, copy)
            _replay(primary, scratch, ROLE_SETTINGS)
    return copy


def has_missed_rows(copy: Copy) -> bool:
    """Whether the scratch server has logged a foreign key violation for a table whose rows were not copied."""
    names = (re.sub(SCHEMA_AND_QUOTES, "", table).replace('""', '"') for table in copy.empty_tables)
    endings = tuple(f' is not present in table "{name}".\n' for name in names)
    with (DIRECTORY / "log").open(errors="replace") as lines:
        return any(line.endswith(endings) for line in lines)


def is_running() -> bool:
    return (SCRATCH_DATA / "postmaster.pid").exists()


def end_sessions() -> None:
    """Terminates any sessions that the release command has left behind, because they could hold locks."""
    with connect("postgres", "postgres") as session:
        session.execute("select pg_terminate_backend(pid, 5000) from pg_stat_activity where client_addr is not null")


def _scratch_dsn(database: str, role: str, options: str) -> str:
    return make_dsn(host=str(DIRECTORY), port=PORT, dbname=database, user=role, options=options)


def _primary_dsn(database: str) -> str:
    options = f"{CATALOG_OPTIONS} -c lock_timeout=2s -c pg_stat_statements.track=none"
    return make_dsn(dbname=database, application_name=APPLICATION_NAME, options=options, connect_timeout=5)


def _replay(primary: cursor, scratch: cursor, *queries: str) -> None:
    """Runs `queries` on the primary, and executes the SQL statements that they return on the scratch server.

    All queries share one snapshot, so that their results stay consistent if a login is created or dropped meanwhile.
    """
    for statements in query_row(primary, "select " + ", ".join(f"array({query})" for query in queries)):
        for statement in statements:
            scratch.execute(statement)


def _start(primary: cursor) -> None:
    init_data_directory(SCRATCH_DATA, "--wal-segsize=1", "--set=shared_buffers=8MB")
    (SCRATCH_DATA / "pg_hba.conf").write_text("local all all trust\nhost all all all scram-sha-256\n")
    primary.execute(
        "select name, setting from pg_settings where name ~ %s and context <> 'internal' and source <> 'client'", [COPIED_SETTINGS]
    )
    settings: dict[str, Any] = {name: DATA / value if value and name.endswith("_file") else value for name, value in primary}
    with (SCRATCH_DATA / "postgresql.conf").open("a") as file:
        for name, value in (settings | SETTINGS).items():
            escaped = str(value).replace("\\", "\\\\").replace("'", "''")
            file.write(f"{name} = '{escaped}'\n")
    try:
        run("pg_ctl", "start", "--pgdata", SCRATCH_DATA, "--log", DIRECTORY / "log")
    except Failure as error:
        raise Failure(f"the copy's server did not start: {(DIRECTORY / 'log').read_text(errors='replace')}") from error


def _copy_database(server: cursor, name: str, copy: Copy) -> None:
    if empty := _dump(name, copy):
        copy.empty_tables += empty
        copy.notes.append(f"These tables of {name} are empty in the copy: {', '.join(empty)}.")
    entries = run("pg_restore", "--list", DIRECTORY / "dump").split("\n")
    (DIRECTORY / "entries").write_text("\n".join(entry for entry in entries if not SKIPPED_ENTRY.match(entry)))
    with open_session(_primary_dsn(name)) as primary:
        _replay(primary, server, DATABASE)
        with connect(name, "postgres") as scratch:
            scratch.execute("drop schema public")
            _replay(primary, scratch, SCHEMAS, EXTENSIONS)
            target = _scratch_dsn(name, LOADER, CATALOG_OPTIONS)
            try:
                run("pg_restore", "--no-tablespaces", "--use-list", DIRECTORY / "entries", "--dbname", target, DIRECTORY / "dump")
            except Failure as error:
                # Write pg_restore's errors only to the database's log, because they may quote rows that users with the viewer role
                # must not see.
                log(f"rehearsal: {str(error)[:4000]}")
                if "errors ignored on restore" not in str(error):
                    raise Failure(f"the schema of {name} could not be copied; see the log of the database's primary") from error
                copy.notes.append(f"Some objects of {name} could not be copied. The log of the database's primary names them.")
            _replay(primary, scratch, GRANTS)


def _dump(name: str, copy: Copy) -> list[str]:
    """Dumps a database, and returns the tables whose rows were left out.

    Retries if pg_dump fails, as it does when it times out on a lock or is terminated for blocking another session.
    """
    options = ["--format=custom", "--compress=lz4", "--no-sync", "--no-subscriptions", "--no-large-objects", "--lock-wait-timeout=2s"]
    command = ["pg_dump", *options, "--filter=-", f"--file={DIRECTORY / 'dump'}", f"--dbname={_primary_dsn(name)}"]
    with open_session(_primary_dsn(name)) as primary:
        _check_lock_capacity(primary)
    for _ in range(DUMP_ATTEMPTS):
        try:
            with open_session(_primary_dsn(name)) as primary:
                empty = tables_to_leave_empty(primary, MAX_ROW_BYTES // len(copy.databases), copy.is_repeated)
            patterns = (table.replace("\n", '"?"') for table in empty)
            rules = "".join(f"exclude table_data_and_children {pattern}\n" for pattern in patterns)
            run(*command, stdin=rules)
            return empty
        except (psycopg2.OperationalError, Failure) as error:
            log(f"rehearsal: {error}")
    raise Failure(f"the schema of {name} could not be read, probably because a table is locked; see the log of the database's primary")


def _check_lock_capacity(primary: cursor) -> None:
    """Fails if the database has too many tables to dump safely.

    pg_dump locks every table, and filling PostgreSQL's shared lock table would make the application's queries fail.
    """
    tables, capacity = query_row(
        primary,
        """select count(*), current_setting('max_locks_per_transaction')::int * current_setting('max_connections')::int / 2
           from pg_class where relkind in ('r', 'p', 'S')""",
    )
    if tables > capacity:
        raise Failure(f"the database has {tables} tables and sequences, and only {capacity} can be copied without a risk to it")
