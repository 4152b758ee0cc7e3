"""Finds the SQL statements that the application has run since an environment's current release went live."""

import time
from dataclasses import dataclass

from ..node import Json
from ..postgres import query_row, superuser
from ..tuning import ensure_statement_statistics

# Identifies an entry of pg_stat_statements. It includes stats_since, so that an entry that was evicted and recreated counts as new.
KEY = "concat_ws(' ', userid, dbid, queryid, extract(epoch from stats_since))"
MAX_STATEMENT_CHARS = 50_000


@dataclass
class Statement:
    database: str
    role: str
    text: str
    # Whether the application has probably replaced the `SELECT *` in `text` with an explicit column list.
    #
    # pg_stat_statements counts both forms in one entry, and keeps the text that it saw first. Once a column is added to the table,
    # a real `SELECT *` gets a new entry. If only the old entry still gets calls, they must come from the explicit list.
    is_superseded: bool


@dataclass
class Period:
    marker: int | None
    baseline: Json
    # The pg_stat_statements entries (see KEY) that the live release had used before a second release began to serve requests. None
    # while only one release is serving.
    before_mixing: set[str] | None = None


class History:
    """Saves baselines of the counters in pg_stat_statements, to find the statements that have run since a release went live.

    Resetting the counters instead would erase statistics that users see.
    """

    def __init__(self) -> None:
        self._periods: dict[str, Period] = {}

    def follow(self, markers: dict[str, int | None]) -> None:
        self._periods = {name: period for name, period in self._periods.items() if name in markers}
        counters: Json = {}
        for name, marker in markers.items():
            period = self._periods.get(name)
            if period and marker == (period.marker if period.before_mixing is None else None):
                continue
            counters = counters or _read_counters()
            calls = counters["calls"].items()
            if not period or marker not in (None, period.marker):
                self._periods[name] = Period(marker, counters)
            elif period.before_mixing is None:
                period.before_mixing = {key for key, count in calls if count > period.baseline["calls"].get(key, 0)}
            else:
                # The second release was rolled back. For each statement that it introduced, set the baseline to the current call
                # count, so that the statement does not count as used by the live release.
                others = {key: count for key, count in calls if key not in period.before_mixing}
                self._periods[name] = Period(marker, period.baseline | {"calls": others})

    def baseline(self, environment: str) -> Json:
        return self._periods[environment].baseline if environment in self._periods else _read_counters()


def statements_since(baseline: Json) -> tuple[list[Statement], bool]:
    """Returns the statements that have run since the baseline, most frequent first.

    Also returns whether pg_stat_statements has evicted entries since then, in which case the list may be incomplete.
    """
    counters = _read_counters()
    keys = [key for key, count in counters["calls"].items() if count > baseline["calls"].get(key, 0)]
    with superuser() as session:
        session.execute(
            f"""select datname, rolname, left(query, {MAX_STATEMENT_CHARS}),
                    max(stats_since) > max(stats_since) filter (where key is not null)
                from {ensure_statement_statistics(session)}.pg_stat_statements(true)
                join pg_database d on d.oid = dbid join pg_roles r on r.oid = userid left join unnest(%s::text[]) key on key = {KEY}
                where toplevel and query is not null and datdba <> 10 and not rolsuper
                    and (not starts_with(rolname, 'temps_') or rolname = 'temps_reader')
                group by 1, 2, 3 having count(key) > 0 order by sum(calls) desc, 3""",
            [keys],
        )
        return [Statement(*row) for row in session], counters["evictions"] != baseline["evictions"]


def _read_counters() -> Json:
    with superuser() as session:
        schema = ensure_statement_statistics(session)
        (evictions,) = query_row(session, f"select concat(dealloc, stats_reset) from {schema}.pg_stat_statements_info")
        session.execute(f"select {KEY}, calls from {schema}.pg_stat_statements(false) where toplevel")
        return {"time": time.monotonic(), "evictions": evictions, "calls": dict(session.fetchall())}
