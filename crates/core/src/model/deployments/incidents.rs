//! Records problems during a deployment that do not show up in its request counts.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Incidents {
    /// Whether a failure left a process without any instance.
    pub had_outage: bool,
    /// Number of workers that were still running at the end of their grace period.
    pub killed_workers: u32,
    /// Whether a new worker logged far more errors than its predecessors.
    pub had_worker_errors: bool,
    /// Whether any node's request counts are incomplete.
    pub lacks_counts: bool,
    /// Whether most requests to the new release ended because the client disconnected before the response.
    /// This includes clients that waited only briefly.
    pub was_abandoned: bool,
}

impl Incidents {
    /// Returns a sentence for each kind of incident, without a final period.
    pub fn describe(self) -> impl Iterator<Item = String> {
        let gaps = self
            .lacks_counts
            .then(|| "Some requests were not counted, because a node's reports are missing".to_owned());
        self.describe_faults().chain(gaps)
    }

    /// Like [`describe`](Self::describe), but omits the sentence about missing request counts.
    pub(crate) fn describe_faults(self) -> impl Iterator<Item = String> {
        let outage = self.had_outage.then(|| "A process was down or hung during the deployment".to_owned());
        let workers = match self.killed_workers {
            0 => None,
            1 => Some("1 worker was".to_owned()),
            count => Some(format!("{count} workers were")),
        };
        let advice = "so jobs may be lost or run twice; raise `drain_timeout` if they need more time";
        let errors = self.had_worker_errors.then(|| {
            "A worker logged many more error lines than before; see its logs with --level error".to_owned()
        });
        let workers = workers.map(|workers| format!("{workers} killed, {advice}"));
        let departures = self
            .was_abandoned
            .then(|| "Most visitors of the new release left before it responded".to_owned());
        [outage, departures, workers, errors].into_iter().flatten()
    }
}
