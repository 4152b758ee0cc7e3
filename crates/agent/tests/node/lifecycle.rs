//! The lifecycle of deployments on one node, from the first health check to cleanup.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use temps_core::command::Command;
use temps_core::model::{Cause, DesiredState, Instance, ObservedState, Phase};

use crate::cluster::Cluster;
use crate::support::{HOUR_MS, NODE, SERVE_COMMAND, artifact, bundle, spec, wait_until, wait_until_true};

fn http_get(instance: &Instance) -> String {
    let address = &instance.endpoint.as_ref().expect("an address").address;
    let mut stream = TcpStream::connect(address).expect("the instance listens");
    stream.write_all(b"GET / HTTP/1.1\r\nhost: shop.localhost\r\n\r\n").expect("written");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("valid UTF-8");
    response
}

#[tokio::test]
async fn release_goes_live_and_is_replaced_by_next() {
    let cluster = Cluster::new().await;
    let first_deployment =
        cluster.deploy("one", spec(SERVE_COMMAND, 2, &[("ONLY_HOST", "shop.localhost")])).await;
    assert_eq!(
        cluster.wait_until_finished(first_deployment).await.phase,
        Phase::Succeeded,
        "{:?}",
        cluster.timeline(first_deployment)
    );
    let old_instances = cluster.serving_instances();
    assert_eq!(old_instances.len(), 2);
    for instance in &old_instances {
        assert!(http_get(instance).ends_with(&instance.id.to_string()));
        // Assert only a minimum, because any number of checks may have run before the application was
        // listening.
        assert!(instance.attempts >= 2, "{instance:?}");
    }
    // Keep one request in flight on each old instance until the test resets the counts.
    cluster.edge.send_modify(|e| e.in_flight = old_instances.iter().map(|i| (i.id, 1)).collect());
    let second_deployment = cluster.deploy("two", spec(SERVE_COMMAND, 2, &[])).await;
    wait_until_true("an instance is draining", || {
        cluster.instances().iter().any(|i| i.desired == DesiredState::Drain)
    })
    .await;
    let is_draining_line = |line: &String| line == "Old container draining (1 active connections)";
    wait_until_true("the timeline shows the drain", || {
        cluster.timeline(second_deployment).iter().any(is_draining_line)
    })
    .await;
    assert!(cluster.instances().iter().all(|i| !i.drained && i.desired < DesiredState::Stop));
    for instance in &old_instances {
        assert_eq!(
            cluster.state().instances[&instance.id].attempts,
            instance.attempts,
            "checks of a ready instance do not count"
        );
    }
    cluster.edge.send_modify(|e| e.in_flight.clear());

    let deployment = cluster.wait_until_finished(second_deployment).await;
    assert_eq!(deployment.phase, Phase::Succeeded, "{:?}", cluster.timeline(second_deployment));
    let lines = cluster.timeline(second_deployment);
    let count_lines = |text: &str| lines.iter().filter(|l| l.starts_with(text)).count();
    assert_eq!(count_lines("Old container draining ("), 2, "{lines:?}");
    assert_eq!(count_lines("All connections drained"), 2, "{lines:?}");
    assert_eq!(count_lines("Old container removed"), 2, "{lines:?}");
    for instance in &old_instances {
        assert!(!cluster.fixture.instance_dir(instance.id).exists());
    }
    let view = cluster.view.borrow().clone();
    let serving_instances = cluster.serving_instances();
    assert_eq!(view.endpoints.len(), 2);
    assert!(serving_instances.iter().all(|i| view.endpoints.get(&i.id) == i.endpoint.as_ref()), "{view:?}");
}

#[tokio::test]
async fn instance_with_unexpected_status_gets_no_traffic() {
    let redirect_target = TcpListener::bind("127.0.0.1:0").expect("a free port");
    redirect_target.set_nonblocking(true).expect("non-blocking mode is set");
    let location = format!("http://{}/ok", redirect_target.local_addr().expect("bound"));
    let cluster = Cluster::new().await;
    // Pause the planner until the application listens, which may take longer than the short start period.
    cluster.ledger.holds_planner.get_or_init(|| {
        |instance| instance.last_check.as_ref().is_some_and(|text| text.starts_with("connection refused"))
    });
    for status in ["204", "301", "302", "307", "401", "404", "500"] {
        let mut spec = spec(SERVE_COMMAND, 1, &[("STATUS", status), ("LOCATION", &location)]);
        spec.health.start_period = 300;
        let id = cluster.deploy("one", spec).await;
        let deployment = cluster.wait_until_finished(id).await;
        assert_eq!(deployment.phase, Phase::Failed, "{status}");
        let cause = deployment.cause.expect("a cause").describe();
        let expected = format!("answered {status} to {location}, expected 200");
        assert!(cause.contains(&expected), "{cause}");
    }
    assert!(cluster.instances().iter().all(|i| !i.was_ready && i.admitted.is_none()));
    assert!(redirect_target.accept().is_err(), "the health check must not connect to another address");
}

#[tokio::test]
async fn exit_before_first_passing_check_fails_immediately() {
    let cluster = Cluster::new().await;
    let failing_spec = spec("echo no database >&2; exit 1", 1, &[]);
    let id = cluster.deploy("one", failing_spec).await;
    let deployment = cluster.wait_until_finished(id).await;
    assert_eq!(deployment.phase, Phase::Failed);
    let Some(Cause::Exited { exit_reason, log_tail, .. }) = deployment.cause.as_deref() else {
        unreachable!("{:?}", deployment.cause)
    };
    assert_eq!((exit_reason.as_str(), log_tail.as_slice()), ("exit code 1", &["no database".to_owned()][..]));
    wait_until_true("all instances are removed", || {
        cluster.instances().iter().all(|i| i.desired == DesiredState::Gone)
    })
    .await;
}

#[tokio::test]
async fn waits_for_slow_start() {
    let cluster = Cluster::new().await;
    let id = cluster.deploy("one", spec(SERVE_COMMAND, 1, &[("START_MS", "1000")])).await;
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Succeeded, "{:?}", cluster.timeline(id));
    let instance = &cluster.serving_instances()[0];
    // The number of attempts depends on the machine's load.
    assert!(instance.attempts > 1, "{instance:?}");
}

#[tokio::test]
async fn crash_after_ready_is_seen_locally_and_fails_deployment() {
    let cluster = Cluster::new().await;
    let exit_file = cluster.fixture.dir.path().join("exit");
    let mut crashing_spec = spec(SERVE_COMMAND, 1, &[("EXIT_FILE", &exit_file.to_string_lossy())]);
    crashing_spec.rollback.watch = HOUR_MS / 2;
    let id = cluster.deploy("one", crashing_spec).await;
    wait_until_true("ready", || cluster.instances().iter().any(|i| i.observed == ObservedState::Ready)).await;
    let instance_id = cluster.instances()[0].id;
    // Simulate quorum loss. Otherwise, the instance could be replaced and removed from the cluster state
    // before the test inspects it.
    cluster.ledger.set_quorum(false);
    std::fs::write(&exit_file, b"").expect("written");
    wait_until_true("the local view shows the instance as down", || {
        cluster.view.borrow().down.contains(&instance_id)
    })
    .await;
    cluster.ledger.set_quorum(true);
    let crashed_instance = wait_until("a crash", || {
        let instance = cluster.instances()[0].clone();
        std::future::ready(if instance.exit.is_some() { Ok(instance) } else { Err(instance) })
    })
    .await;
    let exit = crashed_instance.exit.expect("the instance has exited");
    assert_eq!((exit.code, exit.requested), (Some(3), false));
    assert_eq!(exit.log_tail, ["giving up"]);
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Failed);
}

#[tokio::test]
async fn worker_becomes_ready_after_min_uptime() {
    let cluster = Cluster::new().await;
    let mut worker_spec = spec("exec sleep 1000", 1, &[]);
    worker_spec.processes.get_mut("web").expect("the web process exists").http = false;
    let id = cluster.deploy("one", worker_spec).await;
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Succeeded, "{:?}", cluster.timeline(id));
    assert_eq!(cluster.serving_instances()[0].endpoint, None);
}

#[tokio::test]
async fn drain_timeout_cuts_and_counts_connections() {
    let cluster = Cluster::new().await;
    let mut short_drain_spec = spec(SERVE_COMMAND, 1, &[]);
    short_drain_spec.deploy.drain_timeout = 500;
    let first_deployment = cluster.deploy("one", short_drain_spec.clone()).await;
    cluster.wait_until_finished(first_deployment).await;
    let old_instance = cluster.serving_instances()[0].id;
    cluster.edge.send_modify(|e| e.in_flight = [(old_instance, 3)].into());
    let second_deployment = cluster.deploy("two", short_drain_spec).await;
    assert_eq!(cluster.wait_until_finished(second_deployment).await.phase, Phase::Succeeded);
    let lines = cluster.timeline(second_deployment);
    assert!(
        lines.iter().any(|l| l.starts_with("Drain timeout expired with 3 connections still open; ")),
        "{lines:?}"
    );
    assert!(!lines.iter().any(|l| l.starts_with("All connections drained")), "{lines:?}");
}

#[tokio::test]
async fn fetches_artifact_from_peer() {
    let mut cluster = Cluster::without_agent().await;
    let bytes = bundle("elsewhere");
    let bundle_artifact = artifact(&bytes);
    cluster.peer_artifact = bytes;
    let ttl = 60_000;
    cluster.propose(Command::CreateJoinToken { hash: "join".to_owned(), ttl, uses: 1 }).await;
    cluster.add_node("n2", Some("join".to_owned())).await;
    let observation =
        temps_core::command::Observation::Artifact { digest: bundle_artifact.digest.clone(), stored: true };
    let second_node = temps_core::model::NodeId(2);
    cluster
        .propose(Command::Report { node: second_node, boot: 1, seq: 1, observations: vec![observation] })
        .await;
    cluster.propose(Command::Liveness { lost: vec![second_node], returned: vec![] }).await;
    cluster.start_agent();
    let id = cluster.deploy_artifact(bundle_artifact.clone(), spec(SERVE_COMMAND, 1, &[])).await;
    assert_eq!(cluster.wait_until_finished(id).await.phase, Phase::Succeeded, "{:?}", cluster.timeline(id));
    assert!(cluster.store.has(&bundle_artifact.digest));
    wait_until_true("the node reports the artifact", || {
        cluster.state().nodes[&NODE].artifacts.contains(&bundle_artifact.digest)
    })
    .await;
}
