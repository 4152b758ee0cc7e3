"""Chooses the steps of a dump that an import runs."""

import re

from .client import list_names
from .dump import Dump, Kind, Step, summarize
from .names import NAME, Subject, find_subjects, parse_name, pattern
from .omissions import Omissions

CONNECT = pattern(rb"\\c(?:onnect)? (?:-reuse-previous=on )?(.+?);?\Z")
UNSUPPORTED = pattern(rb"\\|(?:rollback|abort)\b(?!.*\bto\b)|prepare transaction ")
# Matches statements that an import cannot run. These are statements about server-wide objects (from pg_dumpall or pg_dump
# --create), and replication statements that need a superuser.
SERVER_OBJECT = pattern(
    rb"(?:create|drop) (?:database|tablespace|role|user(?! mapping)|subscription) "
    rb"|create publication NAME for (?:all tables|tables in)|alter publication NAME add tables in"
)
SERVER_DETAIL = pattern(rb"set default_tablespace\b|update pg_catalog\.pg_database |\\encoding SQL_ASCII")
STORED_SETTING = pattern(rb"alter database NAME set (NAME)")
EXTENSION = pattern(rb"create extension (?:if not exists )?(NAME)(?: (?:with )?schema (NAME))?")
POLICY_ROLES = pattern(rb"(?:create|alter) policy NAME on NAME(?: as \w+)?(?: for \w+)? to (NAME(?:\s*,\s*NAME)*)")
PRIVILEGE = pattern(rb"(?:grant|revoke) ")
GRANTEE = pattern(rb".*\son (?!database |tablespace |parameter ).*\s(?:to|from) (NAME)(?: with grant option)?;?\Z")
PUBLIC_PRIVILEGE = pattern(rb"(?:grant|(revoke)) .*?\son (.*)\s(?:to|from) public;?\Z")
# Statements that set a password. They must not run, because pg_stat_statements would show the password.
PASSWORD = pattern(rb"(?:create|alter) (?:role|user|group) .*[\s(,]\"?password\"?\s*(?:e?'|\$)")
FORCE = pattern(rb"alter table (?:only )?NAME (?:no )?force row level security;?\Z")
DROP = pattern(rb"drop |alter table .*\sdrop ")
PG_DUMP_HEADER = pattern(rb"select pg_catalog\.set_config\('search_path', '', false\)")
PG_DUMP_STATEMENT = pattern(
    rb"(?:create|alter|drop|comment on|refresh|security label|grant|revoke) "
    rb"(?!\s|temp|local |global |database |role |user (?!mapping))"
)
NOT_ROLES = {"public", "current_user", "current_role", "session_user", "app", "postgres"}


class Plan:
    def __init__(self, dump: Dump, added_extensions: list[str], skip: list[str]) -> None:
        self.dump = dump
        self.obstacles: list[str] = []
        self._left_privileges = dump.ownership_statements
        self._server_objects: set[Subject] = set()
        self._settings: list[str] = []
        self._with_password: list[str] = []
        extensions = _find_extensions(dump.steps)
        self.omissions = Omissions([name for name in extensions if name not in added_extensions], skip)
        steps = [step for step in self._of_one_database() if not self.omissions.covers(find_subjects(step.text))]
        # The schema of each extension that the dump does not put into `public`.
        self.extensions = {name: schema for name, schema in _find_extensions(steps).items() if schema}
        self.roles = _find_roles(steps)
        self._revokes = _find_lasting_revokes(steps)
        self.steps = [step for step in steps if not PRIVILEGE.match(step.text) or self._keeps_privilege(step)]
        for step in self.steps:
            if step.kind is Kind.ARCHIVE:
                step.entries = self._choose_entries()
            # Ignore failures of GRANT and REVOKE. With --skip, also ignore failures of setval, because the sequence may belong to
            # an identity column of a skipped table.
            step.is_optional = bool(PRIVILEGE.match(step.text) or skip and step.kind is Kind.SEQUENCE)
        # Whether the steps can be split across transactions and sessions, and run in a database with another name.
        self.is_divisible = (
            not dump.changes_rows
            and all(step.kind is not Kind.OTHER or PG_DUMP_STATEMENT.match(step.text) for step in self.steps)
            and (bool(self.extensions) or any(PG_DUMP_HEADER.match(step.text) for step in self.steps))
        )
        if self.is_divisible:
            # Run FORCE ROW LEVEL SECURITY statements last, so that policies do not hide rows while a materialized view is filled.
            self.steps.sort(key=lambda step: bool(FORCE.match(step.text)))
        self.obstacles += [
            f"--skip {name} matches nothing\nname a table with its schema, and put a name with capitals in double quotes"
            for name in self.omissions.find_unused()
        ]
        if not self.steps and not self.obstacles:
            self.obstacles.append("the dump has no statements to run")

    def for_new_database(self) -> list[Step]:
        """Returns the steps to run in a new, empty database.

        Omits the DROP statements that pg_dump --clean writes, and CREATE SCHEMA for schemas that already exist.
        """
        existing = [[Subject("schema", (name,))] for name in ("public", *self.extensions.values())]
        steps, is_cleaning = [], True
        for step in self.steps:
            if is_cleaning and DROP.match(step.text):
                continue
            is_cleaning &= step.kind is Kind.SETTING
            if not (step.text[:6].lower() == b"create" and find_subjects(step.text) in existing):
                steps.append(step)
        return steps

    def describe(self) -> list[str]:
        notes = self.omissions.describe()
        for kind in sorted({subject.kind for subject in self._server_objects}):
            names = sorted(subject.name[0] for subject in self._server_objects if subject.kind == kind)
            notes.append(f"Left out the definition of each {kind}: {list_names(names)}.")
        if self._settings:
            notes.append(describe_settings(self._settings))
        if self._with_password:
            notes.append(f"Left out statements with a password: {list_names(self._with_password)}.")
        if self._left_privileges:
            notes.append(f"Left out {self._left_privileges} statements about owners and privileges; the role app owns everything.")
        if self.roles:
            notes.append(f"Policies name the roles {list_names(self.roles)}. They keep their privileges; new ones cannot log in.")
        return notes

    def _of_one_database(self) -> list[Step]:
        steps, database = [], "the initial one"
        first_lines: dict[str, int] = {}
        for step in self.dump.steps:
            if SERVER_OBJECT.match(step.text):
                self._server_objects.update(find_subjects(step.text)[:1])
        is_of_server = any(CONNECT.match(step.text) for step in self.dump.steps)
        for step in self.dump.steps:
            subject = next(iter(find_subjects(step.text)), None)
            if match := CONNECT.match(step.text):
                database = match[1].decode(errors="replace")
            elif subject in self._server_objects or is_of_server and subject and subject.kind in ("database", "role"):
                if match := STORED_SETTING.match(step.text):
                    self._settings.append(".".join(parse_name(match[1])))
            elif SERVER_DETAIL.match(step.text):
                continue
            elif PASSWORD.match(step.text):
                self._with_password.append(f"`{summarize(step.text.partition(b'$')[0])}`")
            elif UNSUPPORTED.match(step.text) or b"\0" in step.text:
                self.obstacles.append(
                    f"line {step.line}: `{summarize(step.text)}` cannot be imported\nuse plain SQL for one transaction, as from pg_dump"
                )
            else:
                steps.append(step)
                if step.kind is not Kind.SETTING and not PRIVILEGE.match(step.text) and not EXTENSION.match(step.text):
                    first_lines.setdefault(database, step.line)
        if len(first_lines) > 1:
            names = list_names([f"{name} from line {line}" for name, line in first_lines.items()])
            self.obstacles.append(f"the dump has statements for several databases: {names}\ndump one of them with pg_dump")
            return []
        return steps

    def _keeps_privilege(self, step: Step) -> bool:
        """Whether the import should run a GRANT or REVOKE statement.

        The aim is that roles named in row-level security policies keep their privileges, and that PUBLIC gains no privilege that it
        lacked on the source server.
        """
        match = GRANTEE.match(step.text) if self.roles or step.text in self._revokes else None
        is_kept = bool(match and parse_name(match[1])[0] in ("public", *self.roles))
        self._left_privileges += not is_kept
        return is_kept

    def _choose_entries(self) -> list[bytes]:
        """Returns the archive entries whose rows are imported.

        Names in the archive's table of contents are unquoted, so they can be ambiguous. To avoid losing rows, an entry is always
        imported if its name matches an imported table.
        """
        subjects = (subject for step in self.steps for subject in find_subjects(step.text))
        kept = {" ".join(subject.name) for subject in subjects if subject.kind == "table"}
        return [
            entry
            for entry, table in self.dump.entries.items()
            if table in kept or not self.omissions.covers([Subject("table", tuple(table.split(" ", 1)))])
        ]


def describe_settings(names: list[str]) -> str:
    return f"Left out the database's settings {list_names(names)}; repeat those that you need with ALTER DATABASE app SET."


def _find_extensions(steps: list[Step]) -> dict[str, str]:
    matches = filter(None, (EXTENSION.match(step.text) for step in steps))
    schemas = {parse_name(match[1])[0]: parse_name(match[2] or b"public")[0] for match in matches}
    return {name: "" if schema == "public" or schema.startswith("pg_") else schema for name, schema in schemas.items()}


def _find_lasting_revokes(steps: list[Step]) -> set[bytes]:
    """Returns the REVOKE ... FROM PUBLIC statements that are not followed by a GRANT to PUBLIC on the same object.

    A REVOKE that is followed by such a GRANT is not a real restriction: pg_dump revokes a default privilege before it grants a
    wider one.
    """
    revokes: dict[bytes, list[bytes]] = {}
    for match in filter(None, (PUBLIC_PRIVILEGE.match(step.text) for step in steps)):
        revokes[match[2]] = [*revokes.get(match[2], []), match[0]] if match[1] else []
    return {text for texts in revokes.values() for text in texts}


def _find_roles(steps: list[Step]) -> list[str]:
    matches = filter(None, (POLICY_ROLES.match(step.text) for step in steps))
    roles = {parse_name(name)[0] for match in matches for name in re.findall(NAME, match[1])}
    return sorted(role for role in roles - NOT_ROLES if not role.startswith(("pg_", "temps_")))
