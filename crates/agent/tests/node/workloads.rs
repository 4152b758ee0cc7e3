//! Tests of workers without HTTP, release commands, exclusive processes, and node status reports.

use std::path::Path;
use std::time::Duration;

use temps_core::model::{
    Cause, DesiredState, InstanceId, ObservedState, Order, Phase, ProcessSpec, RELEASE_PROCESS,
    ReleaseCommand, RuntimeKind, Spec,
};

use crate::cluster::Cluster;
use crate::support::{HOUR_MS, NODE, SERVE_COMMAND, is_alive, spec, wait_until, wait_until_true};

fn worker_spec(command: &str) -> Spec {
    let mut spec = spec(command, 1, &[]);
    spec.processes.get_mut("web").expect("the web process exists").http = false;
    spec
}

fn edit_web_process(spec: &mut Spec, edit: impl FnOnce(&mut ProcessSpec)) {
    edit(spec.processes.get_mut("web").expect("the web process exists"));
}

fn command_that_appends(word: &str, file: &Path) -> String {
    format!("echo {word} >>{}", file.display())
}

#[tokio::test]
async fn worker_becomes_ready_when_check_passes() {
    let cluster = Cluster::new().await;
    let flag_file = cluster.fixture.dir.path().join("flag");
    let mut spec_with_check = worker_spec("exec sleep 1000");
    edit_web_process(&mut spec_with_check, |p| {
        p.check = Some(format!("echo not yet; test -e {}", flag_file.display()))
    });
    let id = cluster.deploy("one", spec_with_check).await;
    let last_check = wait_until("the check reports a result", || {
        let last_check = cluster.instances().first().and_then(|i| i.last_check.clone());
        std::future::ready(last_check.ok_or("nothing"))
    })
    .await;
    assert_eq!(last_check, "the check failed with exit code 1: not yet");
    assert!(cluster.serving_instances().is_empty());
    std::fs::write(&flag_file, b"").expect("written");
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Succeeded, "{:?}", cluster.timeline(id));
    let instance = &cluster.serving_instances()[0];
    assert_eq!(instance.endpoint, None);
    assert!(instance.attempts >= 3, "{instance:?}");

    std::fs::remove_file(&flag_file).expect("removed");
    wait_until_true("the instance is unready", || cluster.view.borrow().unready.contains(&instance.id)).await;
}

#[tokio::test]
async fn worker_with_failing_check_fails_deployment() {
    let cluster = Cluster::new().await;
    let mut spec_with_check = worker_spec("exec sleep 1000");
    edit_web_process(&mut spec_with_check, |p| p.check = Some("echo no queue; exit 1".to_owned()));
    spec_with_check.health.start_period = 300;
    let id = cluster.deploy("one", spec_with_check).await;
    let deployment = cluster.wait_until_finished(id).await;
    assert_eq!(deployment.phase, Phase::Failed);
    let cause = deployment.cause.expect("a cause").describe();
    assert!(cause.contains("exit code 1: no queue"), "{cause}");
}

#[tokio::test]
async fn release_command_runs_once_before_first_instance() {
    let cluster = Cluster::new().await;
    let order_file = cluster.fixture.dir.path().join("order");
    let mut spec_with_migration =
        spec(&format!("{}; {SERVE_COMMAND}", command_that_appends("serve", &order_file)), 2, &[]);
    spec_with_migration.release = Some(ReleaseCommand {
        command: format!("sleep 0.3; {}", command_that_appends("migrate", &order_file)),
        timeout: HOUR_MS / 2,
        ..ReleaseCommand::default()
    });
    let id = cluster.deploy("one", spec_with_migration).await;
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Succeeded, "{:?}", cluster.timeline(id));
    let text = std::fs::read_to_string(&order_file).expect("written");
    assert_eq!(text, "migrate\nserve\nserve\n");
    wait_until_true("the release command is cleaned up", || {
        let release_instances = cluster.instances().into_iter().filter(|i| i.process == RELEASE_PROCESS);
        release_instances.into_iter().all(|i| i.desired == DesiredState::Gone)
    })
    .await;
}

#[tokio::test]
async fn failed_release_command_changes_nothing_and_reports_reason() {
    let cluster = Cluster::new().await;
    let first_deployment = cluster.deploy("one", spec(SERVE_COMMAND, 1, &[])).await;
    assert_eq!(cluster.wait_until_finished(first_deployment).await.phase, Phase::Succeeded);
    let original_instances = cluster.serving_instances();
    let mut spec_with_migration = spec(SERVE_COMMAND, 1, &[]);
    spec_with_migration.release = Some(ReleaseCommand {
        command: "echo no such table; exit 4".to_owned(),
        timeout: HOUR_MS / 2,
        ..ReleaseCommand::default()
    });
    let second_deployment = cluster.deploy("two", spec_with_migration).await;
    let deployment = cluster.wait_until_finished(second_deployment).await;
    assert!(deployment.phase.is_terminal() && deployment.phase != Phase::Succeeded);
    let Some(Cause::ReleaseCommand { reason, log_tail, .. }) = deployment.cause.as_deref() else {
        unreachable!("{:?}", deployment.cause)
    };
    assert!(reason.contains("exit code 4"), "{reason}");
    assert_eq!(*log_tail, ["no such table"]);
    assert_eq!(cluster.serving_instances(), original_instances);
}

#[tokio::test]
async fn release_command_survives_server_restart() {
    let mut cluster = Cluster::new().await;
    let order_file = cluster.fixture.dir.path().join("order");
    let flag_file = cluster.fixture.dir.path().join("flag");
    let mut spec_with_migration = spec(SERVE_COMMAND, 1, &[]);
    let command = format!(
        "{}; until test -e {}; do sleep 0.05; done; {}",
        command_that_appends("begin", &order_file),
        flag_file.display(),
        command_that_appends("end", &order_file)
    );
    spec_with_migration.release =
        Some(ReleaseCommand { command, timeout: HOUR_MS / 2, ..ReleaseCommand::default() });
    let id = cluster.deploy("one", spec_with_migration).await;
    wait_until_true("the release command starts", || order_file.exists()).await;
    cluster.kill_agent().await;
    cluster.start_agent();
    wait_until_true("the agent finds the command", || cluster.view.borrow().is_initialized).await;
    std::fs::write(&flag_file, b"").expect("written");
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Succeeded, "{:?}", cluster.timeline(id));
    assert_eq!(std::fs::read_to_string(&order_file).expect("written"), "begin\nend\n");
}

fn exclusive_spec(command: &str) -> Spec {
    let mut spec = worker_spec(command);
    edit_web_process(&mut spec, |p| (p.exclusive, p.order) = (true, Order::StopFirst));
    spec
}

async fn cluster_with_lease(lease: Duration, spec: Spec) -> (Cluster, InstanceId) {
    let mut cluster = Cluster::without_agent().await;
    cluster.lease = lease;
    cluster.start_agent();
    let id = cluster.deploy("one", spec).await;
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Succeeded, "{:?}", cluster.timeline(id));
    let instance = cluster.serving_instances()[0].id;
    (cluster, instance)
}

#[tokio::test]
#[ignore = "timed"]
async fn only_exclusive_instances_stop_without_quorum_timed() {
    let lease = Duration::from_secs(2);
    let (cluster, id) = cluster_with_lease(lease, exclusive_spec("exec sleep 1000")).await;
    let (app, _) = cluster.fixture.pids(id);
    tokio::time::sleep(lease * 2).await;
    assert!(is_alive(app), "the instance should keep running while there is a quorum");
    cluster.ledger.set_quorum(false);
    wait_until_true("the instance exits", || !is_alive(app)).await;
    assert_eq!(cluster.state().instances[&id].observed, ObservedState::Ready);
    cluster.ledger.set_quorum(true);
    wait_until("a replacement is serving", || {
        let is_replaced = cluster.serving_instances().first().is_some_and(|i| i.id != id);
        std::future::ready(if is_replaced { Ok(()) } else { Err(cluster.instances()) })
    })
    .await;
    let exit = cluster.state().instances[&id].exit.clone().expect("the exit is reported");
    assert_eq!(exit.describe(), "stopped: the instance's node had no quorum for 2s");
    assert!(!exit.is_crash());

    let (other_cluster, id) = cluster_with_lease(lease, worker_spec("exec sleep 1000")).await;
    other_cluster.ledger.set_quorum(false);
    tokio::time::sleep(lease * 2).await;
    assert!(is_alive(other_cluster.fixture.pids(id).0));
}

#[tokio::test]
async fn server_restarted_without_quorum_stops_exclusive_instances() {
    let (mut cluster, id) =
        cluster_with_lease(Duration::from_millis(HOUR_MS), exclusive_spec("exec sleep 1000")).await;
    let (app, _) = cluster.fixture.pids(id);
    cluster.kill_agent().await;
    cluster.ledger.set_quorum(false);
    cluster.lease = Duration::from_secs(2);
    tokio::time::sleep(cluster.lease).await;
    assert!(is_alive(app));
    cluster.start_agent();
    wait_until_true("the instance exits", || !is_alive(app)).await;
}

#[tokio::test]
async fn node_reports_runtime_labels_and_free_space() {
    let cluster = Cluster::new().await;
    wait_until_true("the node reports its free space", || {
        cluster.state().nodes[&NODE].facts.free_disk.is_some()
    })
    .await;
    let facts = cluster.state().nodes[&NODE].facts.clone();
    assert_eq!(facts.runtime, Some(RuntimeKind::Process));
    assert_eq!(facts.labels.get("disk").map(String::as_str), Some("ssd"));
    assert_eq!(facts.problem, None);
    let free_bytes = facts.free_disk.expect("the free space is reported");
    assert!(free_bytes > 0 && free_bytes % (64 << 20) == 0, "{free_bytes}");
    let index = cluster.state().index;
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert_eq!(cluster.state().index, index, "unchanged facts are not reported again");
}

#[tokio::test]
async fn repeated_server_kills_leave_no_leftovers_or_duplicate_starts() {
    let mut cluster = Cluster::new().await;
    let start_log_file = cluster.fixture.dir.path().join("starts");
    let command = format!("echo $TEMPS_INSTANCE >>{}; {SERVE_COMMAND}", start_log_file.display());
    for round in 0..8_u64 {
        let id = cluster.deploy(&format!("{round}"), spec(&command, 2, &[])).await;
        // Kill the agent at varying points in the deployment.
        for i in 0..6 {
            tokio::time::sleep(Duration::from_millis(7 * (round + 1) + 23 * i)).await;
            cluster.kill_agent().await;
            cluster.start_agent();
        }
        assert_eq!(
            cluster.wait_until_finished(id).await.phase,
            Phase::Succeeded,
            "{:?}",
            cluster.timeline(id)
        );
    }
    let list_instance_dirs = || {
        let entries = std::fs::read_dir(cluster.fixture.data_dir().join("instances")).expect("listed");
        entries.flatten().map(|e| e.file_name().to_string_lossy().into_owned()).collect::<Vec<_>>()
    };
    let serving_instance_ids = |cluster: &Cluster| {
        let mut names: Vec<_> = cluster.serving_instances().iter().map(|i| i.id.to_string()).collect();
        names.sort();
        names
    };
    wait_until("only serving instances remain", || {
        let mut dir_names = list_instance_dirs();
        dir_names.sort();
        std::future::ready(if dir_names == serving_instance_ids(&cluster) { Ok(()) } else { Err(dir_names) })
    })
    .await;
    let text = std::fs::read_to_string(&start_log_file).expect("written");
    let mut started_ids: Vec<&str> = text.lines().collect();
    let start_count = started_ids.len();
    started_ids.sort_unstable();
    started_ids.dedup();
    assert_eq!(started_ids.len(), start_count, "{text}");
}
