"""Decides which schema changes would break the live release, and advises how to make those changes safely."""

import re
from collections import Counter
from dataclasses import dataclass, field
from enum import Enum

from psycopg2 import errorcodes

from .catalog import Catalog, ColumnName, Table
from .history import Statement
from .probes import Probe, Rejection, without_values, words
from .tree import Usage

MAX_BREAKAGES = 10
MAX_EXCERPT_CHARS = 270


class Advice(Enum):
    DROP = (
        "To drop a column or table: 1. Deploy code that no longer uses it, and make a required column nullable. "
        "2. Drop it in a later deployment."
    )
    STAR = (
        "A statement with * uses every column. Before you drop one, deploy code that names the others "
        "(in Rails, add it to ignored_columns)."
    )
    REPLACE = (
        "To change a name or a type: 1. Expand: add the new column or table, write to both, and copy the old rows. "
        "2. Deploy code that uses only the new one. 3. Contract: drop the old one in a later deployment."
    )
    REQUIRE = (
        "To require a column: 1. Expand: let it be NULL, or give it a default in the database (in Django, db_default). "
        "2. Deploy code that always writes it. 3. Contract: set NOT NULL or drop the default in a later deployment."
    )
    LABEL = (
        "To rename an enum label: 1. Expand: add the new label, and deploy code that reads both. "
        "2. Deploy code that writes only the new one, and update the rows. 3. Contract: remove the old one in a later deployment."
    )
    CONFLICT = (
        "To replace a unique index: 1. Expand: add the new index, and deploy code whose ON CONFLICT uses it. "
        "2. Contract: drop the old index in a later deployment."
    )
    TRIGGER = "Change or drop a trigger in the same migration as the columns that it uses."
    OTHER = "1. Deploy code that works both with and without this change. 2. Make the change in a later deployment."
    WAIT = "Let the live release serve its usual requests, and deploy again."


@dataclass
class Breakage:
    problem: str
    advice: list[Advice]
    statement: Statement | None = None


@dataclass
class Change:
    """A schema change that would break any statement that depends on the changed table or column."""

    description: str
    advice: Advice
    table: Table
    column: ColumnName | None = None
    # Whether statements are still accepted after the change, but can fail for some values.
    affects_values: bool = False


@dataclass
class Verdict:
    breakages: list[Breakage] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def explain_refusal(self) -> list[str]:
        """Describes up to MAX_BREAKAGES breakages, followed by advice.

        If there are more, it prefers to show one statement for each distinct problem over several statements for the same problem.
        """
        counts: Counter[str] = Counter()
        ranked = []
        for breakage in self.breakages:
            counts[breakage.problem] += 1
            ranked.append((counts[breakage.problem], breakage))
        shown = [breakage for _, breakage in sorted(ranked, key=lambda pair: pair[0])[:MAX_BREAKAGES]]
        lines = []
        for problem in dict.fromkeys(breakage.problem for breakage in shown):
            lines += [problem, *(excerpt(each.statement) for each in shown if each.problem == problem and each.statement)]
        if len(self.breakages) > len(shown):
            lines.append(f"... and {len(self.breakages) - len(shown)} more")
        return lines + list(dict.fromkeys(advice.value for breakage in shown for advice in breakage.advice))


def excerpt(statement: Statement) -> str:
    """Formats a statement for display. A long statement is cut in the middle, because that is usually just an ORM's column list."""
    text, half = without_values(statement.text), MAX_EXCERPT_CHARS // 2
    return f"    {text}" if len(text) <= MAX_EXCERPT_CHARS else f"    {text[:half]} ... {text[-half:]}"


class Comparison:
    """Compares one database before and after the release command, and adds the results to a verdict."""

    def __init__(self, before: Catalog, after: Catalog, probes: list[Probe], verdict: Verdict) -> None:
        self._before, self._after, self._probes = before, after, probes
        self._refuse, self._note = verdict.breakages.append, verdict.notes.append
        self._read = {name for probe in probes for name in probe.usage.read}
        self._written = {name for probe in probes for name in probe.usage.written}
        self._changes: list[Change] = []
        self._compare_tables()
        self._compare_columns()

    def check_probe(self, probe: Probe, outcome: Usage | Rejection) -> None:
        usage, statement = probe.usage, probe.statement
        used = usage.read | usage.written
        changes = [each for each in self._changes if (each.column in used if each.column else each.table in usage.tables)]
        causes = [change for change in changes if change.advice in (Advice.DROP, Advice.REPLACE)]
        advice = [change.advice for change in causes] or [Advice.OTHER]
        if isinstance(outcome, Rejection):
            is_conflict = outcome.code in (errorcodes.INVALID_COLUMN_REFERENCE, errorcodes.UNDEFINED_OBJECT)
            if is_conflict and "conflict" in words(statement.text):
                advice = [Advice.CONFLICT]
            self._refuse(Breakage(f"a statement of the live release would fail: {outcome.message}", advice, statement))
            return
        if lost := Counter(usage.results) - Counter(outcome.results):
            if statement.is_superseded:
                self._note(f"A statement with * loses {', '.join(lost)}, but the live release seems to name its columns by now.")
            else:
                problem = f"a statement of the live release would no longer return {', '.join(lost)}"
                self._refuse(Breakage(problem, [*advice, Advice.STAR], statement))
        elif len(outcome.results) > len(usage.results):
            self._note("A statement with * returns more columns. A connection that has prepared it must prepare it again.")
        for change in changes:
            if change.affects_values:
                self._refuse(Breakage(f"{change.description}, and the live release uses it", [change.advice], statement))
        for name in sorted(outcome.left_null):
            self._check_null(probe, name)

    def check_the_rest(self, unchecked: list[Statement]) -> None:
        """Adds a breakage or a note for schema changes whose effect the probes could not show.

        `unchecked` contains the live release's statements for which there is no probe.
        """
        mentions = [(statement, set(words(statement.text))) for statement in unchecked]
        unplanned = [(probe.statement, set(words(probe.statement.text))) for probe in self._probes if not probe.is_planned]
        used_tables = {table for probe in self._probes for table in probe.usage.tables}
        for change in self._changes:
            candidates = mentions + unplanned if change.advice is Advice.CONFLICT else mentions
            suspect = next((statement for statement, names in candidates if _may_depend(names, change)), None)
            if suspect:
                problem = f"{change.description}, and a statement that could not be checked seems to depend on it"
                self._refuse(Breakage(problem, [change.advice], suspect))
            elif not used_tables:
                problem = f"{change.description}, and no statement of the live release is known to check that against"
                self._refuse(Breakage(problem, [Advice.WAIT, change.advice]))
            elif change.advice is Advice.REQUIRE and change.column in self._written:
                self._note(f"Not checked: {change.description}. The live release writes it, but its values may include NULL.")
            else:
                self._note(f"No known statement is affected, but one that has not run yet may be: {change.description}.")

    def _check_null(self, probe: Probe, name: ColumnName) -> None:
        old, new, was_null = self._before.columns.get(name), self._after.columns[name], name in probe.usage.left_null
        if new.is_required and not (old and old.is_required and was_null):
            problem = f"column {name} is required and has no default, but the live release inserts rows without it"
        elif old and old.has_default and not new.has_default and not was_null and name in self._read:
            problem = f"column {name} loses its default, on which the live release relies"
        else:
            return
        if re.search(rf"\b{re.escape(name.name)}\b", self._after.insert_triggers.get(name.table, ""), re.IGNORECASE):
            self._note(f"Not checked: the live release does not write {name}, so a trigger must fill it.")
        else:
            self._refuse(Breakage(problem, [Advice.REQUIRE], probe.statement))

    def _compare_tables(self) -> None:
        before, after = self._before, self._after
        for table, oid in before.tables.items():
            if table not in after.tables:
                verb, advice = ("renamed", Advice.REPLACE) if oid in after.numbers else ("dropped", Advice.DROP)
                self._changes.append(Change(f"table {table} is {verb}", advice, table))
        for table, index in sorted(before.unique_indexes - after.unique_indexes):
            if after.tables.get(table) == before.tables[table]:
                self._changes.append(Change(f"unique index {index} of {table} is gone", Advice.CONFLICT, table))
        for table, name in sorted((after.constraints | after.unique_indexes) - before.constraints - before.unique_indexes):
            if table in before.tables:
                self._note(f"Not checked: whether the values of the live release satisfy the new constraint {name} of {table}.")

    def _compare_columns(self) -> None:
        before, after = self._before, self._after
        for oid, names in before.numbers.items():
            for number, name in names.items():
                if name in after.columns:
                    self._compare_types(name)
                    if name in self._read and after.numbers.get(oid, {}).get(number) != name:
                        self._note(f"Not checked: whether {name}, which is replaced by a new column, keeps its values.")
                elif name.table in after.tables:
                    verb, advice = ("renamed", Advice.REPLACE) if number in after.numbers.get(oid, {}) else ("dropped", Advice.DROP)
                    self._changes.append(Change(f"column {name} is {verb}", advice, name.table, name))
                    source = without_values(after.triggers.get(name.table, ""))
                    if re.search(rf'\b(new|old)\."?{re.escape(name.name)}\b', source, re.IGNORECASE):
                        self._refuse(Breakage(f"column {name} is {verb}, but a trigger of its table uses it", [Advice.TRIGGER]))
        for name, new in after.columns.items():
            old = before.columns.get(name)
            was_optional = not old or old.has_default or not old.is_required
            if name.table in before.tables and was_optional and new.is_required and not new.has_default:
                self._changes.append(Change(f"column {name} becomes required", Advice.REQUIRE, name.table, name))
            elif old and new.is_required and not old.is_required and name in self._written:
                self._note(f"Not checked: whether the live release writes NULL to {name}, which no longer accepts it.")

    def _compare_types(self, name: ColumnName) -> None:
        old, new = self._before.columns[name], self._after.columns[name]
        retyped = f"column {name} changes from {old.full_type} to {new.full_type}"
        if not new.holds_values_of(old):
            self._changes.append(Change(retyped, Advice.REPLACE, name.table, name, affects_values=True))
        elif lost := [label for label in old.labels if label not in new.labels]:
            # Refuse a renamed enum label, but only warn about a removed one. Removing a label is the usual last step of replacing
            # it. Whether it is still in use is unknown, because the recorded statements contain no values.
            is_renamed = not set(new.labels) <= set(old.labels)
            description = f"column {name} loses the enum label {', '.join(lost)}"
            self._changes.append(Change(description, Advice.LABEL, name.table, name, affects_values=is_renamed))
            self._note(f"Not checked: whether the live release still uses the enum label {', '.join(lost)}.")
        elif old.full_type != new.full_type and name in self._read:
            self._note(f"The {retyped}. A connection that has prepared a statement that returns it must prepare it again.")


def _may_depend(names: set[str], change: Change) -> bool:
    """Guesses whether a statement depends on a schema change. `names` contains the statement's keywords and identifiers."""
    if change.table.name not in names:
        return False
    if not change.column:
        return change.advice is not Advice.CONFLICT or "conflict" in names
    if change.advice is Advice.REQUIRE:
        return "insert" in names and change.column.name not in names
    return change.column.name in names
