//! Agent restarts and quorum loss.

use std::time::Duration;

use nix::sys::signal::Signal;
use temps_agent::runtime::Runtime;
use temps_core::model::{DesiredState, InstanceId, ObservedState, Phase, Spec};

use crate::cluster::Cluster;
use crate::support::{SERVE_COMMAND, incarnation, is_alive, kill, spec, wait_until, wait_until_true};

/// Waits until another instance has replaced `id`.
async fn wait_until_replaced(cluster: &Cluster, id: InstanceId) {
    wait_until("another instance serves", || {
        let is_replaced = cluster.serving_instances().first().is_some_and(|i| i.id != id);
        std::future::ready(if is_replaced { Ok(()) } else { Err(cluster.instances()) })
    })
    .await;
}

async fn cluster_with_one_instance() -> (Cluster, InstanceId) {
    cluster_with(spec(SERVE_COMMAND, 1, &[])).await
}

async fn cluster_with(spec: Spec) -> (Cluster, InstanceId) {
    let cluster = Cluster::new().await;
    let id = cluster.deploy("one", spec).await;
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Succeeded, "{:?}", cluster.timeline(id));
    let instance = cluster.serving_instances()[0].id;
    (cluster, instance)
}

#[tokio::test]
async fn instances_survive_agent_restart_without_flapping() {
    let (mut cluster, id) = cluster_with_one_instance().await;
    let original_instance = cluster.serving_instances()[0].clone();
    for round in 0..2 {
        if round == 0 {
            cluster.kill_agent().await;
        } else {
            cluster.shut_down_agent().await;
        }
        assert!(is_alive(cluster.fixture.pids(id).0));
        let event_count = cluster.state().events.len();
        cluster.start_agent();
        wait_until_true("the agent finds the instance", || cluster.view.borrow().endpoints.contains_key(&id))
            .await;
        // Wait long enough for several health checks.
        tokio::time::sleep(Duration::from_millis(600)).await;
        assert_eq!(cluster.serving_instances(), std::slice::from_ref(&original_instance));
        assert_eq!(cluster.state().events.len(), event_count);
        assert!(cluster.view.borrow().unready.is_empty());
    }
}

#[tokio::test]
async fn reports_exit_that_happened_while_agent_was_down() {
    let (mut cluster, id) = cluster_with_one_instance().await;
    cluster.kill_agent().await;
    kill(cluster.fixture.pids(id).0, Signal::SIGKILL);
    cluster.start_agent();
    wait_until_replaced(&cluster, id).await;
    let exit = cluster.state().instances[&id].exit.clone().expect("an exit");
    assert_eq!((exit.signal, exit.requested), (Some(9), false));
}

#[tokio::test]
async fn restarted_agent_applies_pending_assignment() {
    let (mut cluster, old_instance) = cluster_with_one_instance().await;
    cluster.kill_agent().await;
    let deployment_id = cluster.deploy("two", spec(SERVE_COMMAND, 1, &[])).await;
    wait_until_true("an instance is pending", || {
        cluster.instances().iter().any(|i| i.observed == ObservedState::Pending)
    })
    .await;
    cluster.start_agent();
    assert_eq!(
        cluster.wait_until_finished(deployment_id).await.phase,
        Phase::Succeeded,
        "{:?}",
        cluster.timeline(deployment_id)
    );
    assert!(!cluster.fixture.instance_dir(old_instance).exists());
}

#[tokio::test]
async fn removes_orphan_only_with_quorum() {
    let mut cluster = Cluster::without_agent().await;
    let orphan_id = InstanceId(999);
    let runtime = cluster.fixture.runtime();
    runtime.start(&cluster.fixture.job(999, "exec sleep 1000")).await.expect("started");
    let (app, _) = cluster.fixture.pids(orphan_id);
    cluster.ledger.set_quorum(false);
    cluster.start_agent();
    wait_until_true("the agent finds the instance", || {
        cluster.view.borrow().endpoints.contains_key(&orphan_id)
    })
    .await;
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert!(incarnation(&runtime, orphan_id).await.is_some());

    cluster.ledger.set_quorum(true);
    wait_until_true("the instance is removed", || !cluster.fixture.instance_dir(orphan_id).exists()).await;
    assert!(!is_alive(app));
}

#[tokio::test]
async fn exit_without_quorum_is_seen_locally_and_reported_later() {
    let (cluster, id) = cluster_with_one_instance().await;
    cluster.ledger.set_quorum(false);
    kill(cluster.fixture.pids(id).0, Signal::SIGKILL);
    wait_until_true("the instance is down in the local view", || cluster.view.borrow().down.contains(&id))
        .await;
    assert_eq!(cluster.state().instances[&id].observed, ObservedState::Ready);
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert!(cluster.fixture.instance_dir(id).exists());
    cluster.ledger.set_quorum(true);
    wait_until_true("the exit is reported", || {
        cluster.state().instances[&id].observed >= ObservedState::Exited
    })
    .await;
    wait_until_replaced(&cluster, id).await;
    wait_until_true("the instance is removed", || !cluster.fixture.instance_dir(id).exists()).await;
}

#[tokio::test]
async fn missing_instance_directory_is_reported_as_exit() {
    let (mut cluster, id) = cluster_with_one_instance().await;
    let (app, supervisor) = cluster.fixture.pids(id);
    cluster.kill_agent().await;
    kill(supervisor, Signal::SIGKILL);
    kill(app, Signal::SIGKILL);
    std::fs::remove_dir_all(cluster.fixture.instance_dir(id)).expect("removed");
    cluster.start_agent();
    wait_until_replaced(&cluster, id).await;
    let instance = cluster.state().instances[&id].clone();
    assert!(instance.exit.is_some_and(|e| e.error.is_some()));
    assert_eq!(instance.desired, DesiredState::Gone);
}

#[tokio::test]
async fn hung_application_is_seen_locally_without_quorum() {
    let mut impatient_spec = spec(SERVE_COMMAND, 1, &[]);
    impatient_spec.health.timeout = 1_000;
    let (cluster, id) = cluster_with(impatient_spec).await;
    cluster.ledger.set_quorum(false);
    let (app, _) = cluster.fixture.pids(id);
    kill(app, Signal::SIGSTOP);
    wait_until_true("the instance is unready in the local view", || {
        cluster.view.borrow().unready.contains(&id)
    })
    .await;
    assert!(!cluster.view.borrow().down.contains(&id));
    kill(app, Signal::SIGCONT);
    wait_until_true("the instance is ready again", || cluster.view.borrow().unready.is_empty()).await;
}
