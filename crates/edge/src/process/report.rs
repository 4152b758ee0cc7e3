//! Tracks which routing tables an edge has acknowledged, and builds its reports.

use std::collections::VecDeque;
use std::sync::Arc;

use temps_core::model::{EnvironmentId, SharedMap};
use temps_core::routing::table::{EdgeReport, Table};

use crate::routing::table::CompiledTable;

/// Identifies the server connection on which a routing table arrived.
pub(crate) type SessionId = u64;

/// A routing table that is being served or awaits acknowledgement by the workers.
#[derive(Debug)]
struct TrackedTable {
    seq: u64,
    index: u64,
    version: u64,
    session: SessionId,
    /// Keeps the table alive so that it is freed on the control thread instead of on a worker.
    _table: Arc<CompiledTable>,
}

/// Tracks the pending routing tables in order, and the latest one that all workers use.
#[derive(Debug, Default)]
pub(crate) struct TableTracker {
    served_table: Option<TrackedTable>,
    pending_tables: VecDeque<TrackedTable>,
}

impl TableTracker {
    /// Whether `table` is newer than the latest known routing table. A server that has just started may lag
    /// behind and send outdated tables, which are ignored.
    pub(crate) fn is_newer(&self, table: &Table, session: SessionId) -> bool {
        match self.pending_tables.back().or(self.served_table.as_ref()) {
            Some(newest) if newest.session == session => {
                (table.index, table.version) > (newest.index, newest.version)
            }
            Some(newest) => table.index >= newest.index,
            None => true,
        }
    }

    pub(crate) fn add(
        &mut self,
        seq: u64,
        table: &Table,
        session: SessionId,
        compiled_table: Arc<CompiledTable>,
    ) {
        let index = table.index;
        let version = table.version;
        self.pending_tables.push_back(TrackedTable { seq, index, version, session, _table: compiled_table });
    }

    /// Records that all workers use the routing table with sequence number `seq`.
    pub(crate) fn acknowledge(&mut self, seq: u64) {
        while self.pending_tables.front().is_some_and(|tracked| tracked.seq <= seq) {
            self.served_table = self.pending_tables.pop_front();
        }
    }

    /// Returns the index and version of the routing table in use. Versions are per server, so the version is
    /// 0 if the table came from another session.
    pub(crate) fn served_version(&self, session: SessionId) -> (u64, u64) {
        match &self.served_table {
            Some(tracked) if tracked.session == session => (tracked.index, tracked.version),
            Some(tracked) => (tracked.index, 0),
            None => (0, 0),
        }
    }
}

/// Adds the previous edge's in-flight requests to this edge's report.
pub(crate) fn merge_reports(local_report: EdgeReport, previous_report: Option<&EdgeReport>) -> EdgeReport {
    let mut merged_report = local_report;
    if let Some(previous) = previous_report {
        for (instance, n) in &previous.in_flight {
            *merged_report.in_flight.entry(*instance).or_insert(0) += n;
        }
        for (environment, releases) in &previous.in_flight_by_release {
            let mut counts = merged_report.in_flight_by_release.remove(environment).unwrap_or_default();
            releases.iter().for_each(|(release, n)| *counts.entry(*release).or_default() += n);
            merged_report.in_flight_by_release.insert(*environment, counts);
        }
        merged_report.stalled_instances.extend(&previous.stalled_instances);
        previous
            .waiting_requests
            .iter()
            .for_each(|(id, n)| *merged_report.waiting_requests.entry(*id).or_default() += n);
    }
    merged_report
}

/// Returns `report` with only the environments that changed since `previous`. Typically only a few of
/// thousands of environments are active at a time.
pub(crate) fn report_delta(report: &EdgeReport, previous: &EdgeReport) -> EdgeReport {
    let traffic = diff(&report.traffic, &previous.traffic);
    let in_flight_by_release = diff(&report.in_flight_by_release, &previous.in_flight_by_release);
    let in_flight = report.in_flight.clone();
    let waiting_requests = report.waiting_requests.clone();
    let unreachable_peers = report.unreachable_peers.clone();
    let suspect_peers = report.suspect_peers.clone();
    let stalled_instances = report.stalled_instances.clone();
    EdgeReport {
        traffic,
        in_flight_by_release,
        in_flight,
        waiting_requests,
        unreachable_peers,
        suspect_peers,
        stalled_instances,
        busy_instances: report.busy_instances.clone(),
        write_errors: report.write_errors.clone(),
        names_error: report.names_error.clone(),
        ..*report
    }
}

/// Returns the entries that changed. Removed entries get the default value.
fn diff<T: Clone + Default + PartialEq>(
    current: &SharedMap<EnvironmentId, T>,
    previous: &SharedMap<EnvironmentId, T>,
) -> SharedMap<EnvironmentId, T> {
    current
        .differing_keys(previous)
        .into_iter()
        .map(|id| (id, current.get(&id).cloned().unwrap_or_default()))
        .collect()
}

/// Applies a delta to a report. Environments that the delta omits stay unchanged.
pub(crate) fn apply_delta(report: &mut EdgeReport, delta: EdgeReport) {
    let mut traffic = std::mem::take(&mut report.traffic);
    let mut in_flight_by_release = std::mem::take(&mut report.in_flight_by_release);
    apply_changes(&mut traffic, &delta.traffic);
    apply_changes(&mut in_flight_by_release, &delta.in_flight_by_release);
    *report = EdgeReport { traffic, in_flight_by_release, ..delta };
}

fn apply_changes<T: Clone + Default + PartialEq>(
    map: &mut SharedMap<EnvironmentId, T>,
    changes: &SharedMap<EnvironmentId, T>,
) {
    for (id, value) in changes.iter().cloned() {
        if value == T::default() {
            map.remove(&id);
        } else {
            map.insert(id, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use temps_core::model::{EnvironmentId, ReleaseId, Traffic, TrafficStats};
    use temps_core::routing::table::{EdgeReport, Table};

    use super::{TableTracker, apply_delta, report_delta};

    /// Builds a report from `(environment, count)` pairs. Each count is used both as the total requests and
    /// as the requests in flight for release 1.
    fn report(index: u64, requests: &[(u64, u64)]) -> EdgeReport {
        let stats_with_requests = |n| TrafficStats {
            traffic: Traffic { requests: n, ..Traffic::default() },
            ..TrafficStats::default()
        };
        let traffic = requests.iter().map(|(id, n)| (EnvironmentId(*id), stats_with_requests(*n))).collect();
        let by_release = requests.iter().map(|(id, n)| (EnvironmentId(*id), [(ReleaseId(1), *n)].into()));
        EdgeReport { index, traffic, in_flight_by_release: by_release.collect(), ..EdgeReport::default() }
    }

    #[test]
    fn deltas_contain_only_changes_and_rebuild_full_report() {
        let mut rebuilt_report = EdgeReport::default();
        let mut previous_report = EdgeReport::default();
        for (next_report, delta_len) in [
            (report(1, &[(1, 5), (2, 7)]), 2),
            (report(2, &[(1, 5), (2, 9)]), 1),
            (report(3, &[(1, 5), (2, 9)]), 0),
            (report(3, &[(2, 9), (3, 1)]), 2),
        ] {
            let delta = report_delta(&next_report, &previous_report);
            assert_eq!((delta.traffic.len(), delta.in_flight_by_release.len()), (delta_len, delta_len));
            apply_delta(&mut rebuilt_report, delta);
            assert_eq!(rebuilt_report, next_report);
            previous_report = next_report;
        }
    }

    fn table(index: u64, version: u64) -> Table {
        Table { index, version, ..Table::default() }
    }

    #[test]
    fn ignores_tables_from_lagging_server() {
        let mut tracker = TableTracker::default();
        assert!(tracker.is_newer(&table(5, 1), 1));
        tracker.add(1, &table(5, 9), 1, Arc::default());
        assert!(!tracker.is_newer(&table(5, 9), 1), "the same table again");
        assert!(tracker.is_newer(&table(5, 10), 1));
        assert!(!tracker.is_newer(&table(4, 1), 2), "an older index, from another server");
        assert!(tracker.is_newer(&table(5, 1), 2), "another server's local view at the same index");
    }

    #[test]
    fn versions_of_another_server_are_not_reported() {
        let mut tracker = TableTracker::default();
        tracker.add(1, &table(5, 9), 1, Arc::default());
        assert_eq!(tracker.served_version(1), (0, 0), "not acknowledged yet");
        tracker.acknowledge(1);
        assert_eq!(tracker.served_version(1), (5, 9));
        assert_eq!(tracker.served_version(2), (5, 0));
        tracker.add(2, &table(6, 1), 2, Arc::default());
        tracker.add(3, &table(7, 2), 2, Arc::default());
        tracker.acknowledge(2);
        assert_eq!(tracker.served_version(2), (6, 1));
    }
}
