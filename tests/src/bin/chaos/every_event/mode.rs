//! The faults that are injected at a timeline event.

use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;
use temps_tests::clients::http_client;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::Event;
use temps_tests::error::{Result, TestError};
use temps_tests::load::{FaultTarget, Load};
use temps_tests::{faults, wait};

use super::LEASE;

/// Maximum duration of a normal outage, in milliseconds.
const MAX_DOWNTIME_MS: u64 = 3_000;

/// Duration of a long outage, which exceeds a leader election plus a node lease.
const LONG_DOWNTIME: Duration = Duration::from_millis(5_500);

/// One in this many faults is a long outage.
const LONG_DOWNTIME_ONE_IN: u32 = 6;

/// How long a killed edge may take to respond again.
const EDGE_RESTART_TIMEOUT: Duration = Duration::from_secs(20);

/// The kind of fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultMode {
    /// The leader's server is killed and later restarted.
    Leader,
    /// The server of the node named in the latest event is killed and later restarted.
    Agent,
    /// A node's edge is killed, and its server restarts it.
    Edge,
    /// A node is temporarily partitioned from the others.
    Link,
}

/// A fault that is ready to inject. All slow lookups are done in advance.
pub(crate) struct PreparedFault {
    mode: FaultMode,
    leader: usize,
    /// The node to inject the fault into, unless the latest event names another node.
    victim: usize,
    edge_pid: u32,
    downtime: Duration,
}

impl FaultMode {
    pub(crate) const ALL: [Self; 4] = [FaultMode::Leader, FaultMode::Agent, FaultMode::Edge, FaultMode::Link];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            FaultMode::Leader => "leader",
            FaultMode::Agent => "agent",
            FaultMode::Edge => "edge",
            FaultMode::Link => "link",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.as_str() == name)
    }

    /// Starts a cluster that supports this fault.
    pub(super) fn start_cluster(self, backend: Backend) -> Result<Cluster> {
        match self {
            FaultMode::Link => Cluster::start_partitionable(backend, LEASE),
            FaultMode::Leader | FaultMode::Agent | FaultMode::Edge => Cluster::start_with(backend, 3, LEASE),
        }
    }
}

impl PreparedFault {
    pub(super) fn prepare(
        mode: FaultMode,
        cluster: &Cluster,
        leader: usize,
        rng: &mut StdRng,
    ) -> Result<Self> {
        let followers: Vec<usize> = (0..cluster.nodes.len()).filter(|node| *node != leader).collect();
        let (follower, any_node) =
            (rng.random_range(0..followers.len()), rng.random_range(0..cluster.nodes.len()));
        let normal_downtime = Duration::from_millis(rng.random_range(0..MAX_DOWNTIME_MS));
        let downtime =
            if rng.random_ratio(1, LONG_DOWNTIME_ONE_IN) { LONG_DOWNTIME } else { normal_downtime };
        let victim = match mode {
            FaultMode::Leader => leader,
            FaultMode::Agent => followers[follower],
            FaultMode::Edge | FaultMode::Link => any_node,
        };
        let node = &cluster.nodes[victim];
        let edge_pid = node.edge_pid().filter(|pid| faults::is_running(*pid));
        let edge_pid =
            edge_pid.ok_or_else(|| TestError::new(format!("the edge of {} is not running", node.name)))?;
        Ok(Self { mode, leader, victim, edge_pid, downtime })
    }

    /// Returns whether the fault lasts long enough for the cluster to mark a node as lost.
    pub(super) fn may_lose_node(&self) -> bool {
        self.mode != FaultMode::Edge && self.downtime >= LONG_DOWNTIME
    }

    pub(super) fn partitioned_node<'a>(&self, cluster: &'a Cluster) -> Option<&'a str> {
        (self.mode == FaultMode::Link).then(|| cluster.nodes[self.victim].name.as_str())
    }

    /// Injects the fault and returns a description of its target and duration.
    pub(super) fn inject(
        &self,
        cluster: &mut Cluster,
        load: &Load,
        last_event: Option<&Event>,
    ) -> Result<String> {
        let event_node_index = last_event.and_then(|event| cluster.node_index(event_node_name(event)).ok());
        let victim = event_node_index.filter(|_| self.mode == FaultMode::Agent).unwrap_or(self.victim);
        let started = Instant::now();
        match self.mode {
            FaultMode::Leader | FaultMode::Agent => {
                cluster.nodes[victim].kill()?;
                wait::sleep(self.downtime)?;
                cluster.nodes[victim].restart()?;
            }
            FaultMode::Edge => self.kill_edge(cluster, load)?,
            FaultMode::Link => {
                load.inject_fault(FaultTarget::Links, || {
                    cluster.partition(victim)?;
                    let sleep_result = wait::sleep(self.downtime);
                    cluster.rejoin(victim)?;
                    sleep_result.map(|()| None)
                })?;
            }
        }
        let leader_suffix = if victim == self.leader { " (leader)" } else { "" };
        Ok(format!("{}{leader_suffix}, for {:.1?}", cluster.nodes[victim].name, started.elapsed()))
    }

    fn kill_edge(&self, cluster: &Cluster, load: &Load) -> Result {
        let node = &cluster.nodes[self.victim];
        load.inject_fault(FaultTarget::Edge(node.name.clone()), || {
            faults::sigkill(self.edge_pid)?;
            let deadline = Instant::now() + EDGE_RESTART_TIMEOUT;
            let poll_interval = Duration::from_millis(2);
            while faults::is_running(self.edge_pid) {
                std::thread::sleep(poll_interval);
            }
            let exited_at = Instant::now();
            while http_client::get(node.config.edge_addr, "hello.localhost", "/").is_err() {
                if Instant::now() > deadline {
                    return Err(TestError::new(format!("the edge of {} did not restart in time", node.name)));
                }
                std::thread::sleep(poll_interval);
            }
            Ok(Some(exited_at))
        })
    }
}

/// Returns the node on which an event happened, or an empty string if it names none.
fn event_node_name(event: &Event) -> &str {
    let build_node = event.text.strip_prefix("Build started on ");
    build_node.unwrap_or(&event.node)
}
