//! Generates and records client traffic during a trial.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::{REPLICATED_PROJECT, SINGLE_INSTANCE_PROJECT, TrialCluster};
use crate::error::Result;
use crate::load::{Load, RequestKind, RequestMix, RequestRecord, Target};

/// Stands for the name of an edge in the records of requests to the virtual IP.
pub(super) const VIRTUAL_IP_TARGET: &str = "the virtual IP";

/// Three load generators: one for each application through selected edges, and one that opens new connections
/// to the virtual IP.
pub(super) struct TrialLoad {
    started: Instant,
    replicated_load: Load,
    single_instance_load: Load,
    virtual_ip_load: Load,
    fault_at: Duration,
    /// Periods in which an edge was deliberately out of service. Requests sent to it then are ignored,
    /// because real clients would not have been routed to it.
    downtimes: Vec<(String, Range<Duration>)>,
}

/// All requests of a trial. Times are relative to the start of the load.
pub(super) struct TrialRecords {
    pub(super) fault_at: Duration,
    pub(super) replicated_requests: Vec<RequestRecord>,
    pub(super) single_instance_requests: Vec<RequestRecord>,
    pub(super) virtual_ip_requests: Vec<RequestRecord>,
}

impl TrialLoad {
    pub(super) fn start(site: &TrialCluster, edges: &[usize]) -> Self {
        let start_load = |targets, project: &str, rates: &[_]| {
            Load::start(targets, RequestMix::new(&format!("{project}.localhost"), rates.to_vec()))
        };
        let edges = || site.cluster.edges_of(edges);
        let virtual_ip_target = Target {
            name: VIRTUAL_IP_TARGET.to_owned(),
            address: site.virtual_ip,
            cli: Some(site.cluster.cli()),
        };
        Self {
            started: Instant::now(),
            replicated_load: start_load(
                edges(),
                REPLICATED_PROJECT,
                &[
                    (RequestKind::NewConnection, 10.0),
                    (RequestKind::KeepAlive, 10.0),
                    (RequestKind::Count, 10.0),
                ],
            ),
            single_instance_load: start_load(
                edges(),
                SINGLE_INSTANCE_PROJECT,
                &[(RequestKind::NewConnection, 7.0), (RequestKind::Post, 3.0)],
            ),
            virtual_ip_load: start_load(
                vec![virtual_ip_target],
                REPLICATED_PROJECT,
                &[(RequestKind::NewConnection, 10.0)],
            ),
            fault_at: Duration::ZERO,
            downtimes: Vec::new(),
        }
    }

    /// Records that the fault has just started.
    pub(super) fn record_fault(&mut self) {
        self.fault_at = self.started.elapsed();
    }

    /// Records that an edge was out of service from `since` until now.
    pub(super) fn record_downtime(&mut self, edge: &str, since: Instant) {
        self.downtimes.push((edge.to_owned(), since - self.started..self.started.elapsed()));
    }

    pub(super) fn stop(self) -> Result<TrialRecords> {
        let during_downtime = |record: &RequestRecord| {
            self.downtimes
                .iter()
                .any(|(edge, period)| *edge == record.edge && period.contains(&record.sent_at))
        };
        let stop_load = |load: Load| {
            load.stop_with_records()
                .map(|records| records.into_iter().filter(|record| !during_downtime(record)).collect())
        };
        Ok(TrialRecords {
            fault_at: self.fault_at,
            replicated_requests: stop_load(self.replicated_load)?,
            single_instance_requests: stop_load(self.single_instance_load)?,
            virtual_ip_requests: stop_load(self.virtual_ip_load)?,
        })
    }
}
