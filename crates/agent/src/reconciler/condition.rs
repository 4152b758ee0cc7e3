//! Tracks this node's condition (disk, memory, runtime problems and reachability) and decides when a change
//! is worth reporting. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use temps_core::model::{DEFAULT_ARCH, DISK_FULL, Memory, NodeFacts, NodeId, RuntimeKind};
use temps_core::nodes::disk;
use temps_core::routing::table::EdgeReport;

use crate::store::DiskSpace;

const MIB: u64 = 1 << 20;
/// Free disk space is rounded down to a multiple of this, so that the value does not change constantly.
const DISK_ROUNDING_BYTES: u64 = 64 * MIB;
/// Smallest change in free disk space that is reported. On a nearly full disk, the threshold drops to half
/// of the free space.
const DISK_REPORT_DELTA_BYTES: u64 = 256 * MIB;
/// Problems that clear faster than this are not reported.
const MIN_PROBLEM_DURATION: Duration = Duration::from_secs(3);

/// Memory counts as low when less than this percentage is available. It counts as recovered when twice this
/// percentage is available.
const LOW_MEMORY_PERCENT: u64 = 5;

/// The locally observed condition of this node.
#[derive(Clone, Debug)]
pub(crate) struct NodeCondition {
    runtime: RuntimeKind,
    labels: BTreeMap<String, String>,
    pub(super) free_disk: Option<u64>,
    disk_size: Option<u64>,
    /// The current problem and the time it began.
    problem: Option<(String, Instant)>,
    memory: Option<Memory>,
    unreachable_peers: BTreeSet<NodeId>,
    public_ips: BTreeSet<IpAddr>,
}

/// Returns this machine's CPU architecture, as container engines name it.
pub(crate) fn cpu_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => DEFAULT_ARCH,
        "aarch64" => "arm64",
        other => other,
    }
}

impl NodeCondition {
    pub(crate) fn new(runtime: RuntimeKind, labels: BTreeMap<String, String>) -> Self {
        Self {
            runtime,
            labels,
            free_disk: None,
            disk_size: None,
            problem: None,
            memory: None,
            unreachable_peers: BTreeSet::new(),
            public_ips: BTreeSet::new(),
        }
    }

    /// Sets the public IP addresses at which clients reach this node.
    pub(crate) fn with_public_ips(self, public_ips: BTreeSet<IpAddr>) -> Self {
        Self { public_ips, ..self }
    }

    /// Records total and available memory, in bytes.
    pub(crate) fn set_memory(&mut self, total_and_available: Option<(u64, u64)>) {
        let threshold_percent = if self.memory.is_some_and(|memory| memory.low) {
            2 * LOW_MEMORY_PERCENT
        } else {
            LOW_MEMORY_PERCENT
        };
        self.memory = total_and_available
            .map(|(total, available)| Memory { total, low: available * 100 < total * threshold_percent });
    }

    /// Records the peers that the edge cannot reach. After an edge restart, a previously unreachable peer
    /// stays marked unreachable until the new edge has checked it.
    pub(crate) fn set_reachability(&mut self, edge: &EdgeReport, recorded_facts: &NodeFacts) {
        let still_unreachable_peers = recorded_facts
            .unreachable_peers
            .iter()
            .filter(|node| edge.index == 0 || edge.suspect_peers.contains(node));
        self.unreachable_peers =
            edge.unreachable_peers.iter().chain(still_unreachable_peers).copied().collect();
    }

    /// Records the space of the fullest disk.
    pub(crate) fn set_disk(&mut self, disk: Option<DiskSpace>) {
        self.free_disk = disk.map(|disk| disk.free - disk.free % DISK_ROUNDING_BYTES);
        self.disk_size = disk.map(|disk| disk.size);
    }

    /// Records the reason why this node cannot start instances. `None` clears it.
    pub(crate) fn set_problem(&mut self, problem: Option<String>, now: Instant) {
        let since = self.problem.as_ref().map_or(now, |(_, since)| *since);
        self.problem = problem.map(|reason| (reason, since));
    }

    /// Returns this node's current status if it differs enough from `recorded_facts` to be worth reporting.
    pub(crate) fn pending_update(&self, recorded_facts: &NodeFacts, now: Instant) -> Option<NodeFacts> {
        let problem = match &self.problem {
            None => None,
            Some((reason, since)) if now.saturating_duration_since(*since) >= MIN_PROBLEM_DURATION => {
                Some(reason.clone())
            }
            Some(_) => recorded_facts.problem.clone(),
        };
        // A disk counts as full when less than `DISK_ROUNDING_BYTES` is free. It counts as recovered when twice that
        // much is free.
        let min_free_bytes = if recorded_facts.is_disk_full() { DISK_ROUNDING_BYTES } else { 0 };
        let disk_problem = self
            .free_disk
            .is_some_and(|free_bytes| free_bytes <= min_free_bytes)
            .then(|| DISK_FULL.to_owned());
        let problem = problem.or(disk_problem);
        let facts = NodeFacts {
            runtime: Some(self.runtime),
            labels: self.labels.clone(),
            free_disk: self.free_disk,
            disk_size: self.disk_size,
            problem,
            arch: Some(cpu_arch()).filter(|name| *name != DEFAULT_ARCH).map(str::to_owned),
            memory: self.memory.or(recorded_facts.memory),
            unreachable_peers: self.unreachable_peers.clone(),
            public_ips: self.public_ips.clone(),
        };
        // A change of the disk size alone triggers no report, because the size of some file systems changes
        // constantly.
        let is_unchanged = NodeFacts {
            free_disk: recorded_facts.free_disk,
            disk_size: recorded_facts.disk_size,
            ..facts.clone()
        } == *recorded_facts
            && !is_significant_change(recorded_facts, &facts);
        (!is_unchanged).then_some(facts)
    }
}

fn is_significant_change(recorded_facts: &NodeFacts, facts: &NodeFacts) -> bool {
    match (recorded_facts.free_disk, facts.free_disk) {
        (Some(recorded_bytes), Some(free_bytes)) => {
            let min_change =
                DISK_REPORT_DELTA_BYTES.min(recorded_bytes.max(free_bytes) / 2).max(2 * DISK_ROUNDING_BYTES);
            recorded_bytes.abs_diff(free_bytes) >= min_change
                || disk::is_low(recorded_facts) != disk::is_low(facts)
        }
        // Without a measurement, keep the recorded value.
        (Some(_) | None, None) => false,
        (None, Some(_)) => true,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::{Duration, Instant};

    use temps_core::model::{NodeFacts, RuntimeKind};

    use super::{MIB, NodeCondition};

    fn labels() -> BTreeMap<String, String> {
        BTreeMap::from([("disk".to_owned(), "ssd".to_owned())])
    }

    fn recorded_facts(free_mib: u64) -> NodeFacts {
        let runtime = Some(RuntimeKind::Process);
        NodeFacts { runtime, labels: labels(), free_disk: Some(free_mib * MIB), ..NodeFacts::default() }
    }

    fn condition_with_free_disk(free_mib: u64) -> NodeCondition {
        let mut condition = NodeCondition::new(RuntimeKind::Process, labels());
        condition.set_disk(Some(super::DiskSpace { free: free_mib * MIB, size: 40_000 * MIB }));
        condition
    }

    #[test]
    fn reports_runtime_and_labels_immediately() {
        let now = Instant::now();
        let unmeasured_condition = NodeCondition::new(RuntimeKind::Process, labels());
        let update = unmeasured_condition.pending_update(&NodeFacts::default(), now).expect("an update");
        assert_eq!((update.runtime, update.labels), (Some(RuntimeKind::Process), labels()));
        assert_eq!(
            unmeasured_condition.pending_update(&recorded_facts(4096), now),
            None,
            "missing measurements are not reported"
        );
        let mut different_facts = recorded_facts(4096);
        different_facts.labels.clear();
        assert!(condition_with_free_disk(4096).pending_update(&different_facts, now).is_some());
        different_facts = recorded_facts(4096);
        different_facts.runtime = Some(RuntimeKind::Docker);
        assert!(condition_with_free_disk(4096).pending_update(&different_facts, now).is_some());
    }

    #[test]
    fn reports_a_disk_with_less_than_a_tenth_free() {
        let condition = condition_with_free_disk(3_968);
        let facts = condition.pending_update(&recorded_facts(4_032), Instant::now());
        assert!(facts.as_ref().is_some_and(super::disk::is_low), "{facts:?}");
    }

    #[test]
    fn reports_free_space_on_large_change_or_when_low() {
        let now = Instant::now();
        let cases = [
            (4096, 4096, None),
            (4096, 4096 + 255, None),
            (4096, 4096 + 256, Some(4352)),
            (4096, 4096 - 193, Some(3840)),
            (4096, 4096 - 192, None),
            (1024, 1023, Some(960)),
            (960, 1000, None),
            (960, 1024, Some(1024)),
            (320, 100, Some(64)),
            (320, 256, None),
        ];
        for (recorded_mib, free_mib, expected) in cases {
            let mut condition = condition_with_free_disk(free_mib);
            // Without a size, only the amount of free space decides whether it is low.
            condition.disk_size = None;
            let reported_bytes = condition
                .pending_update(&recorded_facts(recorded_mib), now)
                .and_then(|facts| facts.free_disk);
            assert_eq!(reported_bytes, expected.map(|mib: u64| mib * MIB), "{recorded_mib} -> {free_mib}");
        }
    }

    #[test]
    fn full_disk_is_a_problem_until_enough_space_is_free() {
        let now = Instant::now();
        let reported_facts =
            condition_with_free_disk(63).pending_update(&recorded_facts(100), now).expect("the disk is full");
        assert!(
            reported_facts.problem.as_ref().is_some_and(|reason| reason.starts_with("its disk is full")),
            "{reported_facts:?}"
        );
        assert_eq!(condition_with_free_disk(100).pending_update(&reported_facts, now), None);
        assert_eq!(
            condition_with_free_disk(128)
                .pending_update(&reported_facts, now)
                .expect("there is space")
                .problem,
            None
        );
    }

    #[test]
    fn reports_memory_and_reachability() {
        use temps_core::model::NodeId;
        use temps_core::routing::table::EdgeReport;

        let (now, n3) = (Instant::now(), NodeId(3));
        let mut condition = condition_with_free_disk(4096);
        condition.set_memory(Some((1000, 40)));
        condition.set_reachability(
            &EdgeReport { index: 9, unreachable_peers: [n3].into(), ..EdgeReport::default() },
            &recorded_facts(4096),
        );
        let reported_facts = condition.pending_update(&recorded_facts(4096), now).expect("an update");
        assert!(
            reported_facts.unreachable_peers.contains(&n3)
                && reported_facts.memory.is_some_and(|memory| memory.low)
        );

        condition.set_memory(Some((1000, 90)));
        condition.set_reachability(
            &EdgeReport { index: 9, suspect_peers: [n3].into(), ..EdgeReport::default() },
            &reported_facts,
        );
        assert_eq!(
            condition.pending_update(&reported_facts, now),
            None,
            "n3 stays unreachable until the new edge has determined its status"
        );
        condition.set_memory(Some((1000, 100)));
        condition.set_reachability(&EdgeReport { index: 9, ..EdgeReport::default() }, &reported_facts);
        let recovered_facts = condition.pending_update(&reported_facts, now).expect("an update");
        assert!(
            recovered_facts.unreachable_peers.is_empty()
                && recovered_facts.memory.is_some_and(|memory| !memory.low)
        );
    }

    #[test]
    fn reports_problem_after_delay_and_recovery_immediately() {
        let start = Instant::now();
        let problem = || Some("the engine does not answer".to_owned());
        let mut condition = condition_with_free_disk(4096);
        condition.set_problem(problem(), start);
        assert_eq!(condition.pending_update(&recorded_facts(4096), start + Duration::from_secs(2)), None);
        condition.set_problem(problem(), start + Duration::from_secs(2));
        let reported_facts = condition
            .pending_update(&recorded_facts(4096), start + Duration::from_secs(3))
            .expect("the problem persists");
        assert_eq!(reported_facts.problem, problem());
        assert_eq!(condition.pending_update(&reported_facts, start + Duration::from_secs(9)), None);

        condition.set_problem(None, start + Duration::from_secs(10));
        let reported_facts = condition
            .pending_update(&reported_facts, start + Duration::from_secs(10))
            .expect("the problem has cleared");
        assert_eq!(reported_facts.problem, None);
        // A new problem restarts the timer.
        condition.set_problem(problem(), start + Duration::from_secs(11));
        assert_eq!(condition.pending_update(&reported_facts, start + Duration::from_secs(13)), None);
    }
}
