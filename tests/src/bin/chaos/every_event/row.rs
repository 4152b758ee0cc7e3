//! Injects one kind of fault at every event of one kind of deployment, producing one row of the report.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::console::Console;
use temps_tests::error::{Result, TestError};
use temps_tests::load::{Load, Report, RequestMix};
use temps_tests::wait;

use super::mode::{FaultMode, PreparedFault};
use super::scenario::{Scenario, ScenarioRun};
use super::verify::{Partition, RoundResult, Violation};

/// Names of the per-row counters that the report sums over all rows.
pub(super) const COUNTER_NAMES: [&str; 11] = [
    "points",
    "rounds",
    "failed",
    "stuck",
    "wrong_end",
    "doubled",
    "false_rollbacks",
    "cut_by_hand",
    "requests",
    "websockets_cut",
    "nodes_lost",
];

/// The results for one fault mode and scenario.
pub(super) struct ResultRow {
    mode: FaultMode,
    scenario: Scenario,
    /// The kinds of events at which the fault was injected.
    injection_points: Vec<String>,
    rounds: u64,
    stuck_rounds: u64,
    wrong_outcomes: u64,
    duplicates: u64,
    false_rollbacks: u64,
    nodes_lost: u64,
    seconds: f64,
    pub(super) report: Report,
    pub(super) failures: Vec<String>,
}

impl ResultRow {
    /// Runs all rounds while sending load to every edge. Stops early if a deployment gets stuck.
    pub(super) fn run(
        console: Console,
        cluster: &mut Cluster,
        (seed, event_stride): (u64, usize),
        (mode, scenario): (FaultMode, Scenario),
        timelines: &mut BTreeMap<Scenario, Vec<String>>,
    ) -> Result<Self> {
        let started = Instant::now();
        let mut run = ScenarioRun::prepare(scenario, cluster)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost").at_half_rate());
        let event_kinds = match timelines.entry(scenario) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(run_without_faults(cluster, &mut run)?),
        };
        let injection_points =
            event_kinds.iter().enumerate().map(|(index, kind)| (index + 1, kind)).step_by(event_stride);
        let mut row = Self {
            mode,
            scenario,
            injection_points: injection_points.clone().map(|(_, kind)| kind.clone()).collect(),
            rounds: 0,
            stuck_rounds: 0,
            wrong_outcomes: 0,
            duplicates: 0,
            false_rollbacks: 0,
            nodes_lost: 0,
            seconds: 0.0,
            report: Report::default(),
            failures: Vec::new(),
        };
        for (point, kind) in injection_points {
            // Each injection point has its own seed, so its fault does not depend on which other points run.
            let point_seed = seed ^ ((mode as u64) << 32 | (scenario as u64) << 24 | point as u64);
            let label = format!(
                "{} at {kind} ({point} of {}) during {}",
                mode.as_str(),
                event_kinds.len(),
                row.scenario_name()
            );
            let mut rng = StdRng::seed_from_u64(point_seed);
            let result = row.run_round(console, cluster, &mut run, &load, (point, &label), &mut rng);
            if let Err(error) = result {
                // A round counts as stuck if the fault cannot be injected or the cluster does not recover.
                if wait::is_interrupted() {
                    return Err(error);
                }
                row.stuck_rounds += 1;
                row.failures.push(format!("{label}: {error}"));
            }
            if row.stuck_rounds > 0 {
                break;
            }
        }
        wait::sleep(Duration::from_secs(1))?;
        row.report = load.stop()?;
        let failed_count = row.report.failed + row.report.websockets_cut;
        if failed_count > 0 {
            let scenario_name = row.scenario_name();
            row.failures.push(format!(
                "{} during {scenario_name}: {failed_count} requests failed or were cut",
                mode.as_str()
            ));
        }
        row.seconds = started.elapsed().as_secs_f64();
        Ok(row)
    }

    fn scenario_name(&self) -> &'static str {
        self.scenario.as_str()
    }

    fn run_round(
        &mut self,
        console: Console,
        cluster: &mut Cluster,
        run: &mut ScenarioRun,
        load: &Load,
        (point, label): (usize, &str),
        rng: &mut StdRng,
    ) -> Result {
        let started = Instant::now();
        let leader = cluster.leader()?;
        let instances_before = cluster.instances("hello")?;
        let fault = PreparedFault::prepare(self.mode, cluster, leader, rng)?;
        let mut watcher = run.start(cluster, &nodes_with_leader_first(cluster, leader))?;
        watcher.await_events(point, DEPLOY_TIMEOUT)?;
        let last_event = watcher.events.last().cloned();
        let description = fault.inject(cluster, load, last_event.as_ref())?;
        let label = format!("{label}: {description}");
        self.rounds += 1;
        let exit = watcher.await_exit(DEPLOY_TIMEOUT);
        cluster.heal()?;
        let number = watcher.number.ok_or_else(|| {
            TestError::new(format!("{label}: no deployment was created; CLI exit: {exit:?}"))
        })?;
        let deployment = cluster.deployment(number)?;
        let timeline = deployment.timeline();
        let exit = match exit {
            Ok(exit) if deployment.ended => exit,
            exit => {
                self.stuck_rounds += 1;
                console.print(&format!("{label}: STUCK"));
                self.failures
                    .push(format!("{label}: the deployment is stuck; CLI exit: {exit:?}\n{timeline}"));
                return Ok(());
            }
        };
        self.nodes_lost += deployment.count_events("node_lost") as u64;
        let result = RoundResult {
            cluster,
            run,
            instances_before: &instances_before,
            may_lose_node: fault.may_lose_node(),
            partition: fault.partitioned_node(cluster).map(|node| Partition { node, events_before: point }),
            deployment: &deployment,
            watched_events: &watcher.events,
            exit,
        };
        let Some(violation) = result.find_violation() else {
            let elapsed = started.elapsed();
            console.print(&format!("{label}: {} in {elapsed:.1?}", deployment.phase));
            return run.record_deployment(cluster, &deployment);
        };
        let (count, message) = match violation {
            Violation::FalseRollback(message) => (&mut self.false_rollbacks, message),
            Violation::Duplicate(message) => (&mut self.duplicates, message),
            Violation::WrongOutcome(message) => (&mut self.wrong_outcomes, message),
        };
        *count += 1;
        console.print(&format!("{label}: WRONG: {message}"));
        self.failures.push(format!("{label}: {message}\n{timeline}"));
        run.record_deployment(cluster, &deployment)
    }

    pub(super) fn counters(&self) -> Value {
        json!({
            "points": self.injection_points.len(),
            "rounds": self.rounds,
            "failed": self.report.failed + self.report.websockets_cut,
            "stuck": self.stuck_rounds,
            "wrong_end": self.wrong_outcomes,
            "doubled": self.duplicates,
            "false_rollbacks": self.false_rollbacks,
            "cut_by_hand": self.report.excused_failures,
            "requests": self.report.requests,
            "websockets_cut": self.report.websockets_cut,
            "nodes_lost": self.nodes_lost,
        })
    }

    pub(super) fn to_json(&self) -> Value {
        let mut json = self.counters();
        json["mode"] = self.mode.as_str().into();
        json["of"] = self.scenario_name().into();
        json["at"] = self.injection_points.clone().into();
        json["seconds"] = self.seconds.round().into();
        json
    }

    pub(super) fn format_table(&self) -> String {
        let (mode, scenario, points, seconds) =
            (self.mode.as_str(), self.scenario_name(), self.injection_points.len(), self.seconds);
        let summary =
            format!("{mode} during {scenario}: {} rounds at {points} points in {seconds:.0} s", self.rounds);
        format!("{summary}\n{}", self.report.table())
    }
}

/// Runs the deployment without faults and returns its event kinds in order.
fn run_without_faults(cluster: &Cluster, run: &mut ScenarioRun) -> Result<Vec<String>> {
    let mut watcher = run.start(cluster, &nodes_with_leader_first(cluster, cluster.leader()?))?;
    let exit = watcher.await_exit(DEPLOY_TIMEOUT)?;
    let number = watcher
        .number
        .ok_or_else(|| TestError::new(format!("no deployment was created; CLI exit: {exit:?}")))?;
    let deployment = cluster.deployment(number)?;
    if !run.expected_phases(&[]).contains(&deployment.phase.as_str()) {
        return Err(TestError::new(format!(
            "unexpected outcome in the run without faults: {}",
            deployment.timeline()
        )));
    }
    run.record_deployment(cluster, &deployment)?;
    Ok(deployment.events.into_iter().map(|event| event.kind).collect())
}

/// Returns the node indices with the leader first, because the leader sees events first.
fn nodes_with_leader_first(cluster: &Cluster, leader: usize) -> Vec<usize> {
    let followers = (0..cluster.nodes.len()).filter(|node| *node != leader);
    std::iter::once(leader).chain(followers).collect()
}
