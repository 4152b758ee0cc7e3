"""Keeps row-level security in effect after an import. `app` owns the imported tables, and would otherwise bypass their policies."""

from psycopg2.extensions import cursor

from ..postgres import query, query_column
from .client import list_names
from .obstacles import refuse
from .plan import Plan

BYPASS = "owner-bypasses"
TABLES = """
    select c.oid, format('%%I.%%I', n.nspname, relname), relforcerowsecurity,
        exists (select from pg_policy where polrelid = c.oid and not polroles && array[0, relowner])
    from pg_class c join pg_namespace n on n.oid = relnamespace
    where relrowsecurity and pg_has_role(relowner, 'usage') and c.oid <> all(%s::oid[]) order by 2"""
FORCED_AMONG = """
    select c.oid from pg_class c join pg_namespace n on n.oid = relnamespace
    where relforcerowsecurity and nspname || ' ' || relname = any(%s)"""
POLICY_ROLES = """
    select distinct quote_ident(rolname) from pg_policy join pg_roles r on r.oid = any(polroles)
    where polrelid = any(%s::oid[]) and rolname !~ '^(app$|pg_)'"""
INHERITED_ROLES = f"{POLICY_ROLES} and polpermissive and pg_has_role(r.oid, 'usage') and 'app'::regrole <> all(polroles) order by 1"
RESTRICTED_ROLES = f"{POLICY_ROLES} and not polpermissive order by 1"
DEFINER_FUNCTIONS = """
    select oid, (pg_identify_object(tableoid, oid, 0)).identity, has_function_privilege('public', oid, 'execute') from pg_proc
    where prosecdef and proowner = 'app'::regrole and oid <> all(%s::oid[]) order by 2"""
DEFINER_VIEWS = """
    select distinct format('%%s.%%I', relnamespace::regnamespace, relname)
    from pg_depend join pg_rewrite r on (r.tableoid, r.oid) = (classid, objid) join pg_class c on c.oid = ev_class
    where refclassid = c.tableoid and refobjid = any(%s::oid[]) and relkind in ('v', 'm')
        and (select option_value::bool from pg_options_to_table(reloptions) where option_name = 'security_invoker') is not true
    order by 1"""
CHOICE = """the role app will own the tables, so choose whether their policies restrict it:
--row-security enforce: app sees only the rows that a policy for all roles allows, and none without such a policy
--row-security owner-bypasses: app sees all rows, as the former owner did; the policies restrict the other roles"""


class RowSecurity:
    """Applies the --row-security option to imported tables.

    Create this object before the import starts, because it records which tables already exist.
    """

    def __init__(self, session: cursor, choice: str | None) -> None:
        self._session, self._choice = session, choice
        self._earlier = [row[0] for row in query(session, TABLES, [])]
        self._earlier_functions = query_column(session, DEFINER_FUNCTIONS, [])
        self._suspended: set[int] = set()

    def admit_rows(self, plan: Plan) -> None:
        """Suspends the policies of existing tables, so that the dump can load rows into them. Only pg_dump output gets this
        treatment, because any other script may rely on the policies.

        `apply` restores the policies in the same transaction.
        """
        if plan.is_divisible:
            self._suspended = set(query_column(self._session, FORCED_AMONG, list(plan.dump.filled_tables)))
            suspend(self._session, self._find_suspended())

    def find_obstacles(self) -> list[str]:
        """Returns the row-level security problems that prevent the import.

        The user must pass --row-security if a new table has row-level security without FORCE, or has a policy for specific roles.
        """
        self._session.execute("reset all")
        tables = query(self._session, TABLES, self._earlier)
        unclear = [name for _, name, is_forced, names_roles in tables if names_roles or not is_forced]
        if unclear and not self._choice:
            return [f"row-level security is not forced, or has policies for certain roles, on {list_names(unclear)}\n{CHOICE}"]
        inherited = [] if self._choice == BYPASS else query_column(self._session, INHERITED_ROLES, [row[0] for row in tables])
        return [
            f"app inherits from the role {role}, and would see the rows that its policies allow\n"
            f"run  REVOKE INHERIT OPTION FOR {role} FROM app  and the same for any role through which app inherits it"
            for role in inherited
        ]

    def apply(self) -> list[str]:
        """Applies the --row-security choice to the new tables, and returns notes for the user."""
        refuse(self.find_obstacles())
        force(self._session, self._find_suspended())
        tables = query(self._session, TABLES, self._earlier)
        functions = query(self._session, DEFINER_FUNCTIONS, self._earlier_functions)
        unforced = {oid: name for oid, name, is_forced, *_ in tables if not is_forced}
        notes = self._apply_choice(unforced, [name for _, name, _ in functions]) if unforced else []
        if roles := query_column(self._session, RESTRICTED_ROLES, [row[0] for row in tables]):
            notes.append(
                f"Restrictive policies no longer apply to the former members of {list_names(roles)}, because memberships "
                f"are not imported. Repeat each, as in GRANT {roles[0]} TO member."
            )
        if public := [name for _, name, is_public in functions if is_public]:
            notes.append(
                f"Every role, even a read-only one, may run these SECURITY DEFINER functions as app: {list_names(public)}. "
                "Prevent that with REVOKE EXECUTE ON ROUTINE ... FROM PUBLIC."
            )
        return notes

    def _find_suspended(self) -> list[str]:
        """Returns the names of the tables whose policies `admit_rows` suspended, unless the dump has dropped them."""
        return [name for oid, name, *_ in query(self._session, TABLES, []) if oid in self._suspended]

    def _apply_choice(self, tables: dict[int, str], functions: list[str]) -> list[str]:
        names = list(tables.values())
        if self._choice == BYPASS:
            notes = [f"The role app bypasses the row-level security of {list_names(names)}."]
            if definers := query_column(self._session, DEFINER_VIEWS, list(tables)) + functions:
                notes.append(
                    f"These views and functions now run as app, and bypass it for whoever may use them: {list_names(definers)}. "
                    "If their former owner was restricted, give them such an owner again, or make them run as their invoker."
                )
            return notes
        force(self._session, names)
        return [
            f"Row-level security restricts the role app too, also in migrations, on {list_names(names)}. If the application "
            "connected as the owner of a table before, undo this with ALTER TABLE ... NO FORCE ROW LEVEL SECURITY."
        ]


def find_forced(session: cursor) -> list[str]:
    return [name for _, name, is_forced, *_ in query(session, TABLES, []) if is_forced]


def force(session: cursor, tables: list[str]) -> None:
    for table in tables:
        session.execute(f"alter table only {table} force row level security")


def suspend(session: cursor, tables: list[str]) -> None:
    """Lets the owner bypass the tables' policies, because COPY and logical replication refuse to write while policies apply."""
    for table in tables:
        session.execute(f"alter table only {table} no force row level security")
