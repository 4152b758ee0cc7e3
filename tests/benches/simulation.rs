//! Simulates a deployment's watch period with the real state machine and planner. Traffic is generated
//! randomly instead of coming from edges.

use rand::RngExt;
use rand::rngs::StdRng;
use temps_core::apply::apply;
use temps_core::command::{Command, Entry, LOG_FORMAT, NewNode, Observation};
use temps_core::model::{
    Artifact, BaselineTraffic, Cause, ClusterState, DeploymentId, EnvironmentId, Millis, NodeId, Phase,
    ProcessSpec, ReleaseCounts, ReleaseId, Source, Spec, TrafficStats, latency_bucket,
};
use temps_core::plan::plan;
use temps_core::rollout::dry_run::simulated_report;
use temps_tests::error::{Result, TestError};

const NODE: NodeId = NodeId(1);
const WATCHED_DEPLOYMENT: DeploymentId = DeploymentId(2);
const OLD_RELEASE: ReleaseId = ReleaseId(1);
const NEW_RELEASE: ReleaseId = ReleaseId(2);
/// Seconds of traffic history for the previous release.
const HISTORY_SECONDS: u64 = 300;

/// The request rate and failure ratios of a release.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrafficProfile {
    /// Requests per second.
    pub(crate) rate: f64,
    /// Fraction of requests that get an error response.
    pub(crate) error_ratio: f64,
    /// Fraction of requests whose connection is refused.
    pub(crate) refused_ratio: f64,
}

impl TrafficProfile {
    /// Draws random request counts for `seconds` of traffic.
    fn sample_counts(self, rng: &mut StdRng, seconds: u64) -> ReleaseCounts {
        let mut counts = ReleaseCounts::default();
        for _ in 0..seconds {
            // Round randomly, so that the average matches the rate.
            let base_count = self.rate.floor();
            let round_up = rng.random_bool((self.rate - base_count).clamp(0.0, 1.0));
            for _ in 0..(base_count as u64 + u64::from(round_up)) {
                counts.requests += 1;
                if rng.random_bool(self.refused_ratio) {
                    counts.refused += 1;
                    continue;
                }
                counts.errors += u64::from(rng.random_bool(self.error_ratio));
                // In every release, 1% of requests are slow.
                let latency_ms = if rng.random_bool(0.01) { 2_500 } else { rng.random_range(2..60) };
                *counts.latency.0.or_default(latency_bucket(latency_ms)) += 1;
            }
        }
        counts
    }
}

/// The outcome of a simulated deployment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    pub(crate) rolled_back: bool,
    pub(crate) seconds: u64,
    /// Requests sent to the new release.
    pub(crate) requests: u64,
    /// Whether a naive rule would have rolled back. That rule compares the error rate with a fixed limit at
    /// every check.
    pub(crate) naive_rollback: bool,
}

/// A cluster state whose second deployment has replaced all instances and is being watched.
#[derive(Clone)]
pub(crate) struct Simulation {
    state: ClusterState,
    now: Millis,
    seq: u64,
}

impl Simulation {
    pub(crate) fn with_watched_deployment() -> Result<Self> {
        let mut simulation = Self { state: ClusterState::default(), now: 1_000, seq: 0 };
        simulation.commit(Command::Init { domain: "localhost".to_owned(), token_hash: "aa".to_owned() });
        simulation.commit(Command::AddNode(NewNode {
            name: "n1".to_owned(),
            control_addr: String::new(),
            edge_peer: String::new(),
            edge_http: String::new(),
            version: String::new(),
            fingerprint: "f".to_owned(),
            token_hash: None,
        }));
        for digest in ['a', 'b'] {
            let web = ProcessSpec {
                command: "./web".to_owned(),
                http: true,
                instances: 1,
                ..ProcessSpec::default()
            };
            simulation.commit(Command::Deploy {
                project: "shop".to_owned(),
                environment: "production".to_owned(),
                source: Source::Bundle { bundle: Artifact::bundle(digest.to_string().repeat(64), 1) },
                spec: Spec { processes: [("web".to_owned(), web)].into(), ..Spec::default() },
                supersede: false,
                upload_time: None,
                build_of: None,
                turn: None,
                no_rollback: false,
                basis: None,
            });
            simulation.run_until_stable();
            if digest == 'a' {
                simulation.now += 120_000;
                simulation.run_until_stable();
            }
        }
        match simulation.phase() {
            Phase::Watching => Ok(simulation),
            other => Err(TestError::new(format!(
                "the second deployment is {} instead of watching",
                other.as_str()
            ))),
        }
    }

    fn phase(&self) -> Phase {
        self.state.deployments.get(&WATCHED_DEPLOYMENT).map_or(Phase::Queued, |d| d.phase)
    }

    fn commit(&mut self, command: Command) {
        let (clock, wall_time) = (self.now, self.now);
        let entry =
            Entry { version: LOG_FORMAT, clock, wall_time, key: None, actor: "bench".to_owned(), command };
        let index = self.state.index + 1;
        apply(&mut self.state, index, &entry);
    }

    fn report(&mut self, observations: Vec<Observation>) {
        self.seq += 1;
        self.commit(Command::Report { node: NODE, boot: 1, seq: self.seq, observations });
    }

    /// Runs the planner and applies its actions until nothing changes.
    fn run_until_stable(&mut self) {
        loop {
            let actions = plan(&self.state, self.now).actions;
            if !actions.is_empty() {
                self.commit(Command::Plan { revision: self.state.revision, actions });
                continue;
            }
            let observations = simulated_report(&self.state, NODE);
            if observations.is_empty() {
                return;
            }
            self.report(observations);
        }
    }

    /// Simulates traffic second by second until the deployment finishes or is rolled back.
    pub(crate) fn run_watch_period(
        mut self,
        rng: &mut StdRng,
        old_profile: TrafficProfile,
        new_profile: TrafficProfile,
    ) -> Outcome {
        let past_stats = TrafficStats {
            releases: [(OLD_RELEASE, old_profile.sample_counts(rng, HISTORY_SECONDS))].into(),
            ..TrafficStats::default()
        };
        let baseline = past_stats.releases.get(&OLD_RELEASE).cloned().unwrap_or_default();
        let error_limit_ppm =
            ((baseline.failed() + 2) * 10_000_000 / (baseline.requests + 40)).clamp(50_000, 1_000_000);
        self.report(vec![Observation::Baseline {
            deployment: WATCHED_DEPLOYMENT,
            baseline: BaselineTraffic { duration: HISTORY_SECONDS * 1_000, stats: past_stats },
        }]);
        let mut total = TrafficStats::default();
        let mut naive_rule_rolled_back = false;
        let traffic_report = |total: &TrafficStats| Observation::Traffic {
            environment: EnvironmentId(1),
            stats: total.clone(),
        };
        self.report(vec![traffic_report(&total)]);
        for second in 1.. {
            self.now += 1_000;
            total.releases.or_default(NEW_RELEASE).add(&new_profile.sample_counts(rng, 1));
            self.report(vec![traffic_report(&total)]);
            let counts = total.releases.get(&NEW_RELEASE).cloned().unwrap_or_default();
            naive_rule_rolled_back |=
                counts.requests >= 20 && counts.failed() * 1_000_000 / counts.requests > error_limit_ppm;
            let actions = plan(&self.state, self.now).actions;
            if !actions.is_empty() {
                self.commit(Command::Plan { revision: self.state.revision, actions });
            }
            let deployment = self.state.deployments.get(&WATCHED_DEPLOYMENT);
            let rolled_back =
                deployment.is_some_and(|d| matches!(d.cause.as_deref(), Some(Cause::Traffic { .. })));
            if rolled_back || self.phase().is_terminal() {
                return Outcome {
                    rolled_back,
                    seconds: second,
                    requests: counts.requests,
                    naive_rollback: naive_rule_rolled_back,
                };
            }
        }
        unreachable!("a watched deployment always finishes")
    }
}
