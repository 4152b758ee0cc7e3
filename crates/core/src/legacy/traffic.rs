//! Converts request counts for log formats that lack some of the counters.

use crate::model::{Excused, ReleaseCounts, Traffic, TrafficStats};
use crate::version::LogFormat;

impl TrafficStats {
    /// Clears the counters that the given log format does not support.
    #[must_use]
    pub fn for_log_format(mut self, format: u16) -> Self {
        if !LogFormat(format).counts_unanswered_requests() {
            // Map each newer kind of failure to the most similar older kind, so that the deployment's request
            // counts still include it.
            let old = self.traffic;
            let reset = old.reset.saturating_add(old.unanswered);
            let shed = old.shed.saturating_add(old.overloaded);
            self.traffic =
                Traffic { reset, shed, unanswered: 0, overloaded: 0, accepted: 0, cancelled: 0, ..old };
            let downgrade = |counts: &ReleaseCounts| ReleaseCounts {
                unanswered: 0,
                stalled: 0,
                excused: Excused::default(),
                ..counts.clone()
            };
            self.releases = self.releases.iter().map(|(id, counts)| (*id, downgrade(counts))).collect();
        }
        if !LogFormat(format).archives_assets() {
            self.traffic = Traffic { assets_recovered: 0, assets_missed: 0, pages_missed: 0, ..self.traffic };
            let downgrade = |counts: &ReleaseCounts| ReleaseCounts {
                client_errors: 0,
                regressed: 0,
                sockets_closed: 0,
                ..counts.clone()
            };
            self.releases = self.releases.iter().map(|(id, counts)| (*id, downgrade(counts))).collect();
        }
        self
    }
}
