"""Decides which objects an import leaves out: the previous hosting provider's own objects, and any named with --skip."""

import re

from .client import list_names
from .names import NAME, Name, Subject, parse_name

SUPABASE_SCHEMAS = ("graphql", "graphql_public", "pgbouncer", "realtime", "_realtime", "supabase_functions")
# Extensions that hosting providers and container images install by default, each with the schemas that it creates. An import leaves
# these extensions out, and reports an error if one of the application's objects depends on them.
EXTENSIONS: dict[str, tuple[str, ...]] = {
    "pg_cron": ("cron",),
    "pg_graphql": SUPABASE_SCHEMAS,
    "pg_net": ("net",),
    "pg_repack": ("repack",),
    "pgsodium": ("pgsodium", "pgsodium_masks"),
    "postgis_tiger_geocoder": ("tiger", "tiger_data"),
    "postgis_topology": ("topology",),
    "supabase_vault": ("vault", *SUPABASE_SCHEMAS),
    **dict.fromkeys(("adminpack", "amcheck", "pageinspect", "pg_buffercache", "pg_freespacemap", "pg_prewarm"), ()),
    **dict.fromkeys(("pg_stat_kcache", "pg_stat_monitor", "pg_stat_statements", "pg_visibility", "pgaudit"), ()),
    **dict.fromkeys(("neon", "pgjwt", "pgrowlocks", "pgstattuple", "postgres_fdw", "rds_tools"), ()),
}
CONSEQUENCES = {
    "pg_cron": "The jobs of pg_cron do not run here; declare them as jobs in temps.toml.",
    "supabase_vault": "The secrets in Supabase's Vault are not imported; set them with `temps secrets`.",
}
PROVIDER_OBJECT = re.compile(
    r"event trigger (?:pgrst_\w+_watch|issue_pg_\w+_access|issue_graphql_placeholder)|publication supabase_realtime\w*"
)
# Matches the names of the objects that an import with --follow creates on the source server.
OWN_OBJECT = re.compile(r"temps_import_[0-9a-f]{12}")


def find_provider_schemas(extensions: list[str]) -> set[str]:
    return {"_heroku", *(schema for name in extensions for schema in EXTENSIONS.get(name, ()))}


def parse_skipped(text: str) -> Name:
    """Parses a value of --skip. Also accepts an unquoted name that SQL would need quotes for, such as uuid-ossp."""
    return parse_name(text.encode()) if re.fullmatch(NAME, text.encode()) else tuple(text.split("."))


class Omissions:
    def __init__(self, missing_extensions: list[str], skip: list[str]) -> None:
        self._extensions = [name for name in missing_extensions if name in EXTENSIONS]
        self._schemas = find_provider_schemas(self._extensions)
        self._skipped = {parse_skipped(text): text for text in skip}
        self._of_provider: set[Subject] = set()
        self._on_request: set[Subject] = set()
        self._dependents: set[Subject] = set()

    def covers(self, subjects: list[Subject]) -> bool:
        """Returns whether the import leaves out a statement about these objects. Also records the reason, for `describe`."""
        is_covered = any([self._covers(subject) for subject in subjects])
        if is_covered and subjects[0].kind == "event trigger" and subjects[0] not in self._on_request:
            self._of_provider.add(subjects[0])
        if is_covered:
            # Remember the indexes of skipped tables, so that their COMMENT statements are skipped too. COMMENT ON INDEX does not
            # name the table, so it cannot be recognized otherwise.
            self._dependents.update(subjects[2:])
        return is_covered

    def find_unused(self) -> list[str]:
        used = {subject.name for subject in self._on_request}
        return [text for name, text in self._skipped.items() if name not in used]

    def describe(self) -> list[str]:
        notes = []
        if self._of_provider:
            notes.append(f"Left out what belongs to the former server: {', '.join(sorted(map(str, self._of_provider)))}.")
        if self._on_request:
            notes.append(f"Skipped {list_names(sorted(map(str, self._on_request)))}.")
        return notes + [text for name, text in CONSEQUENCES.items() if name in self._extensions]

    def _covers(self, subject: Subject) -> bool:
        kind, name = subject
        schema = Subject("schema", name[:1])
        # Skipping a table also skips its columns, and skipping a schema skips everything in the schema.
        if requested := next(
            (found for found in (subject, Subject("table", name[:2]), schema) if found.name in self._skipped), None
        ):
            self._on_request.add(requested)
        elif subject.schema in self._schemas:
            self._of_provider.add(schema)
        elif kind == "extension" and name[0] in self._extensions or PROVIDER_OBJECT.fullmatch(str(subject)):
            self._of_provider.add(subject)
        else:
            return subject in self._of_provider or subject in self._dependents or bool(OWN_OBJECT.fullmatch(name[0]))
        return True
