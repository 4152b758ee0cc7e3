//! Finds the problems of a database that is short of memory or connections, archives its WAL too slowly, or
//! has a stalled import.

use super::DatabaseView;
use crate::model::{CopyId, DAY, DatabasePart, DatabaseProblem, Millis};
use crate::text;

/// How long after an OOM kill the database is reported as having a problem. After that, the kill only causes
/// a warning.
const KILL_PROBLEM_TIME: Millis = 10 * 60_000;
const KILL_WARNING_TIME: Millis = 7 * DAY;
/// If a failover happens within this time after an OOM kill on the primary, the kill is reported as its
/// cause.
const KILL_FAILOVER_TIME: Millis = 60_000;

impl DatabaseView<'_> {
    pub(super) fn shortages(self, now: Millis) -> impl Iterator<Item = DatabaseProblem> + use<> {
        let report = self.database.primary().and_then(|id| self.report(DatabasePart::Copy(id)));
        let shortages = report.map(|report| report.shortages).unwrap_or_default();
        let problems = [
            self.killed_copy(now, KILL_PROBLEM_TIME).map(DatabaseProblem::OutOfMemory),
            shortages.memory.then_some(DatabaseProblem::LowMemory),
            shortages.connections.then_some(DatabaseProblem::FewConnections),
            (shortages.archive && !self.store.archive.is_failing).then_some(DatabaseProblem::ArchiveBehind),
            shortages.import.then_some(DatabaseProblem::ImportStalled),
        ];
        problems.into_iter().flatten()
    }

    pub(crate) fn has_just_run_out_of_memory(self, copy: CopyId) -> bool {
        self.killed_copy(self.state.clock, KILL_FAILOVER_TIME) == Some(copy)
    }

    pub(super) fn memory_risk(self) -> Option<String> {
        let kill = self.store.oom_kill?;
        let age = self.state.clock.saturating_sub(kill.at);
        (KILL_PROBLEM_TIME..KILL_WARNING_TIME).contains(&age).then(|| {
            format!(
                "ran out of memory on {} {} ago; {}",
                kill.copy,
                text::duration(age),
                self.memory_advice()
            )
        })
    }

    pub(crate) fn memory_advice(self) -> String {
        let name = &self.database.name;
        let doubled = (self.database.settings.memory >> 20) * 2;
        let remedy = if self.database.is_postgres() {
            "use fewer connections or smaller queries"
        } else {
            "delete keys"
        };
        format!("{remedy}, or run `temps databases update {name} --memory {doubled}M`")
    }

    fn killed_copy(self, now: Millis, within: Millis) -> Option<CopyId> {
        self.store.oom_kill.filter(|kill| now < kill.at.saturating_add(within)).map(|kill| kill.copy)
    }
}
