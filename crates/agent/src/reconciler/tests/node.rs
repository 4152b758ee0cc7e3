//! Tests of node-level work: fetching artifacts, building images, reporting the node's status and renewing
//! the lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use temps_core::command::Observation;
use temps_core::model::{
    Artifact, Deployment, DeploymentId, DeploymentKind, DesiredState, EnvironmentId, Exit, NodeFacts, NodeId,
    ObservedState, Phase, Records, ReleaseId, RuntimeKind, Source,
};
use temps_core::nodes::assignment::{ArtifactTask, Assignment, BuildTask};
use temps_core::version::FORMAT_0_18;

use super::{Harness, I7, worker_task};
use crate::build::BuildError;
use crate::health::HealthStatus;
use crate::runtime::{RunState, StartError};
use crate::store::InsufficientSpace;
use crate::testing::fakes::run_info;
use crate::testing::{WAIT_TIMEOUT, digest};

const D1: DeploymentId = DeploymentId(1);
const D2: DeploymentId = DeploymentId(2);

fn artifact(name: &str) -> Artifact {
    Artifact { digest: digest(name), bytes: 1, ..Artifact::default() }
}

fn build_task(context: &str) -> BuildTask {
    let source = Source::Build {
        context: artifact(context),
        dockerfile: "Dockerfile".to_owned(),
        timeout: 3_600_000,
        options: Default::default(),
    };
    BuildTask {
        secrets: Default::default(),
        cache_scope: String::new(),
        key_scope: String::new(),
        is_preview: false,
        release: ReleaseId(1),
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        source,
    }
}

fn deployments<'a>(ids: impl Iterator<Item = &'a DeploymentId>) -> Records<Deployment> {
    ids.map(|id| (*id, Deployment::new(*id, EnvironmentId(1), DeploymentKind::Deploy, ReleaseId(1))))
        .collect()
}

impl Harness {
    fn assign_builds(&mut self, builds: &[(DeploymentId, BuildTask)]) {
        let builds: BTreeMap<_, _> = builds.iter().cloned().collect();
        let known_deployments = deployments(builds.keys());
        self.reconciler.assignment = Assignment { builds, known_deployments, ..self.empty_assignment() };
    }

    fn build_results(&self) -> Vec<Observation> {
        let is_build_result =
            |o: &Observation| matches!(o, Observation::Built { .. } | Observation::BuildFailed { .. });
        self.ledger.observations().into_iter().filter(is_build_result).collect()
    }

    fn reported_facts(&self) -> Option<NodeFacts> {
        self.ledger.observations().into_iter().rev().find_map(|observation| match observation {
            Observation::Facts(facts) => Some(facts),
            _ => None,
        })
    }
}

#[tokio::test]
async fn builds_after_source_is_stored_and_reports_result() {
    let mut harness = Harness::new();
    harness.builder.push_result(Ok(artifact("a")));
    harness.assign_builds(&[(D1, build_task("b"))]);
    harness.reconciler.initialize();
    harness.run_for(Duration::from_millis(200)).await;
    assert_eq!(harness.builder.started_builds(), []);
    harness.assign_builds(&[(D1, build_task("a"))]);
    let build_observation = Observation::Built { deployment: D1, image: artifact("a") };
    harness.run_until("build reported", |h| h.build_results() == [build_observation.clone()]).await;
    harness.run_for(Duration::from_millis(200)).await;
    assert_eq!(harness.builder.started_builds(), [D1]);
    // Simulate a dropped acknowledgement. The result is reported again, but the image is not rebuilt.
    harness.reconciler.outbox.on_failure(std::time::Instant::now() - Duration::from_secs(60));
    harness.reconciler.outbox = crate::reconciler::outbox::Outbox::new(NodeId(1), 2);
    harness.run_until("build reported again", |h| h.build_results().len() == 2).await;
    assert_eq!(harness.builder.started_builds(), [D1]);
    assert!(harness.reconciler.builds.images().any(|image| *image == artifact("a")));
    harness.assign_builds(&[]);
    harness.run_until("build result dropped", |h| h.reconciler.builds.images().next().is_none()).await;
}

#[tokio::test]
async fn builds_one_image_at_a_time_and_cancels_unassigned_builds() {
    let mut harness = Harness::new();
    harness.assign_builds(&[(D1, build_task("a")), (D2, build_task("a"))]);
    harness.reconciler.initialize();
    harness.run_until("first build started", |h| h.builder.active_builds.load(Ordering::SeqCst) == 1).await;
    harness.run_for(Duration::from_millis(200)).await;
    assert_eq!(harness.builder.started_builds(), [D1]);
    harness.assign_builds(&[(D2, build_task("a"))]);
    harness.run_until("second build started", |h| h.builder.started_builds() == [D1, D2]).await;
    harness.run_until("one build running", |h| h.builder.active_builds.load(Ordering::SeqCst) == 1).await;
    harness.assign_builds(&[]);
    harness.run_until("no build running", |h| h.builder.active_builds.load(Ordering::SeqCst) == 0).await;
    assert_eq!(harness.build_results(), []);
}

#[tokio::test]
async fn reports_lack_of_memory() {
    let mut harness = Harness::new();
    let error = BuildError::Failed { reason: "killed".to_owned(), log_tail: Vec::new(), out_of_memory: true };
    harness.builder.push_result(Err(error));
    harness.assign_builds(&[(D1, build_task("a"))]);
    harness.reconciler.initialize();
    harness.run_until("failure reported", |h| !h.build_results().is_empty()).await;
    assert!(matches!(&harness.build_results()[0], Observation::BuildFailed { out_of_memory: true, .. }));
}

#[tokio::test]
async fn reports_failed_build_with_log_tail_and_does_not_retry() {
    let mut harness = Harness::new();
    let lines: Vec<String> = (0..30).map(|n| format!("line {n}")).collect();
    harness.builder.push_result(Err(BuildError::Failed {
        reason: "step 3 ended with 1".to_owned(),
        log_tail: lines,
        out_of_memory: false,
    }));
    harness.assign_builds(&[(D1, build_task("a"))]);
    harness.reconciler.initialize();
    harness.run_until("failure reported", |h| !h.build_results().is_empty()).await;
    let [Observation::BuildFailed { deployment: D1, reason, log_tail, .. }] = &harness.build_results()[..]
    else {
        unreachable!("{:?}", harness.build_results())
    };
    assert_eq!((reason.as_str(), log_tail.len()), ("step 3 ended with 1", 20));
    assert_eq!(log_tail.last().map(String::as_str), Some("line 29"));
    harness.run_for(Duration::from_millis(300)).await;
    assert_eq!(harness.builder.started_builds(), [D1]);
}

#[tokio::test]
async fn retries_when_builder_is_unavailable() {
    let mut harness = Harness::new();
    harness.builder.push_result(Err(BuildError::Transient("the engine does not answer".to_owned())));
    harness.builder.push_result(Ok(artifact("a")));
    harness.assign_builds(&[(D1, build_task("a"))]);
    harness.reconciler.initialize();
    harness.run_until("build reported", |h| !h.build_results().is_empty()).await;
    assert_eq!(harness.builder.started_builds(), [D1, D1]);
    assert!(matches!(harness.build_results()[..], [Observation::Built { .. }]));
}

#[tokio::test]
async fn build_fails_on_node_without_builder() {
    let mut harness = Harness::new();
    harness.reconciler.builder = None;
    harness.assign_builds(&[(D1, build_task("a"))]);
    harness.reconciler.initialize();
    harness.run_until("failure reported", |h| !h.build_results().is_empty()).await;
    assert!(
        matches!(&harness.build_results()[..], [Observation::BuildFailed { reason, .. }] if reason.contains("cannot build images"))
    );
}

#[tokio::test]
async fn prunes_build_logs_with_their_deployments() {
    let mut harness = Harness::new();
    let set_deployments = |harness: &mut Harness, ids: &[DeploymentId]| {
        let known_deployments = deployments(ids.iter());
        harness.reconciler.assignment = Assignment { known_deployments, ..harness.empty_assignment() };
    };
    set_deployments(&mut harness, &[D1]);
    harness.reconciler.initialize();
    harness.run_until("initial pruning", |h| h.builder.prune_calls().len() == 1).await;
    set_deployments(&mut harness, &[D1, D2]);
    harness.run_for(Duration::from_millis(100)).await;
    set_deployments(&mut harness, &[D2]);
    harness.run_until("second pruning", |h| h.builder.prune_calls().len() == 2).await;
    assert_eq!(harness.builder.prune_calls(), [BTreeSet::from([D1]), BTreeSet::from([D2])]);
}

#[tokio::test]
async fn fetches_two_artifacts_at_a_time_and_cancels_unneeded_ones() {
    let mut harness = Harness::new();
    let artifact_tasks = |names: &[&str]| -> BTreeMap<String, ArtifactTask> {
        let task = |name: &&str| ArtifactTask {
            artifact: artifact(name),
            source_nodes: vec![NodeId(2)],
            ..ArtifactTask::default()
        };
        names.iter().map(|name| (digest(name), task(name))).collect()
    };
    harness.reconciler.assignment =
        Assignment { artifacts: artifact_tasks(&["b", "c", "d", "e"]), ..harness.empty_assignment() };
    harness.reconciler.initialize();
    harness.run_until("two fetches started", |h| h.peers.requests.load(Ordering::SeqCst) == 2).await;
    harness.run_for(Duration::from_millis(200)).await;
    assert_eq!(harness.peers.requests.load(Ordering::SeqCst), 2);
    // Stalled fetches that are no longer needed release their permits.
    harness.reconciler.assignment =
        Assignment { artifacts: artifact_tasks(&["d", "e"]), ..harness.empty_assignment() };
    harness.run_until("remaining fetches started", |h| h.peers.requests.load(Ordering::SeqCst) == 4).await;
}

#[tokio::test]
async fn reports_node_facts_and_runtime_problems() {
    check_node_reports(WAIT_TIMEOUT).await;
}

#[tokio::test]
#[ignore = "timed"]
async fn reports_node_facts_and_runtime_problems_timed() {
    check_node_reports(Duration::from_secs(9)).await;
}

async fn check_node_reports(time_limit: Duration) {
    let mut harness = Harness::new();
    harness.reconciler.assignment = harness.empty_assignment();
    harness.reconciler.initialize();
    harness.run_until("facts reported", |h| h.reported_facts().is_some()).await;
    let facts = harness.reported_facts().expect("facts were reported");
    assert_eq!(facts.runtime, Some(RuntimeKind::Docker));
    assert_eq!(facts.labels, BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]));
    harness
        .run_until("free disk space reported", |h| h.reported_facts().is_some_and(|f| f.free_disk.is_some()))
        .await;
    let free_bytes =
        harness.reported_facts().and_then(|f| f.free_disk).expect("free disk space was reported");
    assert_eq!(free_bytes % (64 << 20), 0);
    harness.reconciler.assignment.facts = harness.reported_facts().expect("facts were reported");

    let problem = "the engine does not answer".to_owned();
    *harness.runtime.problem.lock() = Some(problem.clone());
    let started_at = std::time::Instant::now();
    harness.run_until("problem reported", |h| h.reported_facts().is_some_and(|f| f.problem.is_some())).await;
    assert!(
        (Duration::from_secs(3)..time_limit).contains(&started_at.elapsed()),
        "{:?}",
        started_at.elapsed()
    );
    harness.reconciler.assignment.facts = harness.reported_facts().expect("facts were reported");
    assert_eq!(harness.reconciler.assignment.facts.problem, Some(problem));
    *harness.runtime.problem.lock() = None;
    harness.run_until("problem cleared", |h| h.reported_facts().is_some_and(|f| f.problem.is_none())).await;
}

#[tokio::test]
#[ignore = "timed"]
async fn stops_exclusive_instance_when_lease_expires_timed() {
    let lease = Duration::from_millis(1_500);
    let mut harness = Harness::with_lease(lease);
    let mut exclusive_task = worker_task(DesiredState::Run, ObservedState::Pending);
    exclusive_task.process.exclusive = true;
    harness.assign(exclusive_task.clone());
    harness.reconciler.initialize();
    harness
        .run_until("readiness reported", |h| h.last_report().is_some_and(|t| t.0 == ObservedState::Ready))
        .await;
    exclusive_task.instance.observed = ObservedState::Ready;
    harness.assign(exclusive_task);
    // With a quorum, the instance keeps running beyond the lease duration.
    harness.run_for(lease * 2).await;
    assert_eq!(harness.runtime.call_count("stop i7"), 0);
    assert!(harness.dir.path().join("quorum.json").exists());

    harness.ledger.has_quorum.store(false, Ordering::SeqCst);
    let started_at = std::time::Instant::now();
    harness.run_until("instance stopped", |h| h.runtime.call_count("stop i7") == 1).await;
    assert!(started_at.elapsed() <= lease + Duration::from_millis(500), "{:?}", started_at.elapsed());
    assert!(harness.view.borrow().down.contains(&I7));
    harness.run_until("instance exited", |h| h.exit().is_some()).await;
    harness.ledger.has_quorum.store(true, Ordering::SeqCst);
    harness
        .run_until("exit reported", |h| h.last_report().is_some_and(|t| t.0 == ObservedState::Exited))
        .await;
    let exit = harness.last_report().and_then(|t| t.2).expect("the exit was reported");
    assert!(exit.external_cause && !exit.requested, "{exit:?}");
    assert_eq!(exit.describe(), "stopped: the instance's node had no quorum for 1.5s");
    harness.run_for(Duration::from_millis(300)).await;
    assert_eq!(harness.runtime.call_count("start i7"), 1);
}

#[tokio::test]
async fn restarted_server_without_quorum_stops_only_exclusive_instances() {
    let mut harness = Harness::with_lease(Duration::from_millis(500));
    let mut exclusive_task = worker_task(DesiredState::Run, ObservedState::Ready);
    exclusive_task.process.exclusive = true;
    let mut shared_task = worker_task(DesiredState::Run, ObservedState::Ready);
    shared_task.instance.id = temps_core::model::InstanceId(8);
    // An instance with volumes cannot be started on another node, so it keeps running.
    let mut database_task = exclusive_task.clone();
    database_task.instance.id = temps_core::model::InstanceId(9);
    database_task.volumes.insert("data".to_owned(), "/data".to_owned());
    for id in [exclusive_task.instance.id, shared_task.instance.id, database_task.instance.id] {
        harness.runtime.set_state(id, RunState::Running(run_info("first", None)));
    }
    let instances = [exclusive_task, shared_task, database_task]
        .into_iter()
        .map(|task| (task.instance.id, task))
        .collect();
    harness.reconciler.assignment = Assignment { instances, ..harness.empty_assignment() };
    harness.ledger.has_quorum.store(false, Ordering::SeqCst);
    harness.reconciler.initialize();
    harness.run_until("instance exited", |h| h.exit().is_some()).await;
    harness.run_for(Duration::from_millis(500)).await;
    assert_eq!(harness.runtime.calls(), ["stop i7"]);
}

impl Harness {
    /// Returns a harness that is assigned a deployment's new instance, in a cluster whose other node has free space.
    fn in_rollout(is_disk_full: bool) -> Self {
        let mut harness = Self::new();
        // This file system has no free blocks.
        harness.reconciler.node_monitor.disk_paths = vec![if is_disk_full { "/proc" } else { "/" }.into()];
        let mut state = super::delta_bases::state_after([super::delta_bases::deploy(("shop", "a"))]);
        let mut peer = state.nodes[&NodeId(1)].clone();
        (peer.id, peer.facts.free_disk) = (NodeId(2), Some(u64::MAX));
        state.nodes.insert(peer.id, peer);
        *harness.ledger.state.lock() = state.into();
        let mut task = worker_task(DesiredState::Run, ObservedState::Pending);
        task.instance.deployment = Some(D1);
        harness.assign(task);
        let assignment = &mut harness.reconciler.assignment;
        (assignment.log_format, assignment.known_deployments) = (FORMAT_0_18, deployments([D1].iter()));
        assignment.known_deployments.get_mut(&D1).expect("the deployment").phase = Phase::Stepping;
        harness
    }

    async fn run_until_started(&mut self) {
        self.reconciler.initialize();
        self.run_until("instance ready", |h| h.last_report().is_some_and(|r| r.0 == ObservedState::Ready))
            .await;
    }

    async fn reported_exit(&mut self) -> Exit {
        let exit = |harness: &Self| harness.last_report().and_then(|report| report.2);
        self.run_until("exit reported", |h| exit(h).is_some()).await;
        exit(self).expect("an exit")
    }
}

#[tokio::test]
async fn crash_is_attributed_to_the_disk_only_if_that_is_full() {
    for (is_full, log_format, expected) in
        [(true, FORMAT_0_18, true), (false, FORMAT_0_18, false), (true, FORMAT_0_18 - 1, false)]
    {
        let mut harness = Harness::in_rollout(is_full);
        harness.reconciler.assignment.log_format = log_format;
        harness.run_until_started().await;
        let log_tail = vec!["No space left on device".to_owned()];
        harness.runtime.mark_exited(I7, Exit { code: Some(1), log_tail, ..Exit::default() });
        let exit = harness.reported_exit().await;
        assert_eq!(exit.disk_full, expected, "{exit:?}");
    }
}

#[tokio::test]
async fn new_instance_that_never_gets_healthy_on_a_full_disk_is_stopped() {
    for (is_full, last_health, is_excused) in [
        (true, ObservedState::Starting, true),
        (false, ObservedState::Starting, false),
        (true, ObservedState::Ready, false),
    ] {
        let mut harness = Harness::in_rollout(is_full);
        harness.run_until_started().await;
        harness.reconciler.local_instances.get_mut(&I7).expect("the instance").health.observed = last_health;
        let health =
            HealthStatus { last_check: Some("500".to_owned()), ..HealthStatus::new(ObservedState::Unready) };
        harness.reconciler.on_health_checked(I7, health);
        let is_judged = |h: &Harness| h.last_report().is_some_and(|report| report.0 > ObservedState::Ready);
        harness.run_until("failure reported", is_judged).await;
        let exit = harness.last_report().and_then(|report| report.2);
        assert_eq!(exit.map(|exit| exit.disk_full), is_excused.then_some(true));
    }
}

#[tokio::test]
async fn instance_without_space_is_given_up_unless_it_cannot_move() {
    let no_space = || StartError::Io(std::io::ErrorKind::StorageFull.into());
    let mut harness = Harness::in_rollout(false);
    harness.runtime.start_errors.lock().push_back(no_space());
    harness.reconciler.initialize();
    assert!(harness.reported_exit().await.disk_full);

    let mut harness = Harness::in_rollout(false);
    let task = harness.reconciler.assignment.instances.get_mut(&I7).expect("the task");
    task.volumes.insert("data".to_owned(), "/data".to_owned());
    harness.runtime.start_errors.lock().push_back(no_space());
    harness.run_until_started().await;
    assert_eq!(harness.runtime.call_count("start i7"), 2);

    let mut harness = Harness::in_rollout(false);
    let mut state = (**harness.ledger.state.lock()).clone();
    state.nodes.get_mut(&NodeId(2)).expect("the peer").facts.runtime =
        Some(temps_core::model::RuntimeKind::Process);
    *harness.ledger.state.lock() = state.into();
    harness.runtime.start_errors.lock().push_back(no_space());
    harness.run_until_started().await;
}

#[tokio::test]
async fn instance_whose_artifact_does_not_fit_is_given_up() {
    let mut harness = Harness::in_rollout(false);
    harness.reconciler.assignment.instances.get_mut(&I7).expect("the task").artifact = artifact("b");
    harness.reconciler.initialize();
    harness.reconciler.on_fetched(&digest("b"), Err(InsufficientSpace { free: 1, needed: 2 }.into()));
    let exit = harness.reported_exit().await;
    assert!(exit.disk_full && exit.describe().starts_with("no space on this node"), "{exit:?}");
}

#[tokio::test]
async fn build_that_fails_on_a_full_disk_is_not_reported_as_failed() {
    for is_full in [true, false] {
        let mut harness = Harness::in_rollout(is_full);
        let error =
            BuildError::Failed { reason: "failed".to_owned(), log_tail: Vec::new(), out_of_memory: false };
        harness.builder.push_result(Err(error));
        harness.builder.push_result(Ok(artifact("a")));
        harness.assign_builds(&[(D1, build_task("a"))]);
        harness.reconciler.initialize();
        harness.run_until("build reported", |h| !h.build_results().is_empty()).await;
        assert_eq!(matches!(harness.build_results()[0], Observation::Built { .. }), is_full);
    }
}
