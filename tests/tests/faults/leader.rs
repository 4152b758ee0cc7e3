//! The leader is not a single point of failure.

use std::io::{self, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, deployment_number};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Context, Result};
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, faults, wait};

/// The events of one step of a rollout, in order.
const STEP: [&str; 6] = ["starting", "healthy", "admitted", "draining", "drained", "removed"];

/// The leader dies after the first instance is replaced, while the second awaits its health check.
#[test]
fn rollout_survives_leader_crash() -> Result {
    with_cluster(Backend::Processes, |cluster| crash_in_phases(cluster, &["removed"]))
}

#[test]
#[ignore = "slow"]
fn rollout_survives_leader_crash_in_every_phase() -> Result {
    with_cluster(Backend::Processes, crash_in_every_phase)
}

fn crash_in_every_phase(cluster: &mut Cluster) -> Result {
    crash_in_phases(cluster, &[&["accepted"][..], &STEP, &["watching"]].concat())
}

/// The next leader resumes the rollout after each kind of event, without repeating or skipping a step.
pub(crate) fn crash_in_phases(cluster: &mut Cluster, kinds: &[&str]) -> Result {
    let gate = Gate::start(cluster)?;
    let mut live_version = "v0";
    cluster.deploy_ok(&gate.app(live_version)?)?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    for kind in kinds {
        crash_after(cluster, &gate, live_version, kind).context(format!("killed at {kind}"))?;
        live_version = kind;
    }
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    Ok(())
}

/// Deploys a version named `kind`, holds the rollout between that event and the next, and kills the leader there.
fn crash_after(cluster: &mut Cluster, gate: &Gate, live_version: &str, kind: &str) -> Result {
    let (mut app, mut requests) = (gate.app(kind)?, Vec::new());
    // The next event, and how often it has occurred before.
    let (next_kind, count) = match kind {
        "accepted" => {
            app = app.set("release.command", "./hello migrate")?;
            gate.hold(kind, Point::Command);
            ("starting", 0)
        }
        "starting" => {
            gate.hold(kind, Point::Health);
            ("healthy", 0)
        }
        "healthy" => {
            app = app.set("smoke_test.command", "./hello migrate")?.set("smoke_test.timeout", "10m")?;
            gate.hold(kind, Point::Command);
            ("admitted", 0)
        }
        "admitted" => {
            // Use a canary, because no other strategy waits between these two events.
            let step: toml::Table = "weight = 30\nhold = '10m'".parse()?;
            app = app.set("deploy.strategy", "canary")?.set("deploy.canary.steps", vec![step])?;
            ("draining", 0)
        }
        "draining" => {
            requests = hold_requests(cluster, gate, live_version)?;
            ("drained", 0)
        }
        "drained" => {
            gate.hold(live_version, Point::Stop);
            ("removed", 0)
        }
        "removed" => {
            gate.hold(kind, Point::Health);
            gate.pass_one();
            ("healthy", 1)
        }
        _ => {
            app = app.set("rollback.watch", "20s")?;
            ("ended", 0)
        }
    };
    let number = cluster.deploy_detached(&app)?;
    if !matches!(kind, "admitted" | "watching") {
        gate.await_held()?;
    }
    kill_leader_while(cluster, number, |d| d.has_event(kind) && d.count_events(next_kind) == count)?;
    gate.release();
    if kind == "admitted" {
        cluster.cli().text(&["deployments", "promote", &number.to_string(), "--all"])?;
    }
    check_responses(requests)?;
    check_replaces_each_instance_once(cluster, number, kind)
}

/// Kills the leader's server while the deployment is in a phase, and checks that the next leader finds it there.
fn kill_leader_while(
    cluster: &mut Cluster,
    number: u64,
    is_in_phase: impl Fn(&Deployment) -> bool,
) -> Result {
    cluster.await_deployment(number, "to reach the phase", DEPLOY_TIMEOUT, &is_in_phase)?;
    let leader = cluster.leader()?;
    cluster.nodes[leader].kill()?;
    wait::until("another leader", DEPLOY_TIMEOUT, || {
        cluster.leader_seen_by(&[(leader + 1) % 3, (leader + 2) % 3]).is_some_and(|node| node != leader)
    })?;
    let deployment = cluster.deployment(number)?;
    check!(
        is_in_phase(&deployment) && !deployment.ended,
        "the crash missed its phase\n{}",
        deployment.timeline()
    );
    Ok(())
}

/// Opens requests until each of the three instances has one, which keeps it from draining.
fn hold_requests(cluster: &Cluster, gate: &Gate, version: &str) -> Result<Vec<TcpStream>> {
    gate.hold(version, Point::Request);
    let open = |node: usize| -> Result<TcpStream> {
        let mut stream = TcpStream::connect(cluster.nodes[node].config.edge_addr)?;
        stream.set_read_timeout(Some(DEPLOY_TIMEOUT))?;
        stream.write_all(b"GET /held HTTP/1.1\r\nHost: hello.localhost\r\nConnection: close\r\n\r\n")?;
        Ok(stream)
    };
    let mut requests = Vec::new();
    wait::until("a request on each instance", DEPLOY_TIMEOUT, || {
        requests.push(open(requests.len() % 3));
        gate.held_instances() == 3
    })?;
    requests.into_iter().collect()
}

fn check_responses(requests: Vec<TcpStream>) -> Result {
    for request in requests {
        let response = io::read_to_string(request)?;
        check!(response.starts_with("HTTP/1.1 200"), "a held request failed: {response}");
    }
    Ok(())
}

/// Restarts the killed server, and waits for the deployment to succeed.
fn check_replaces_each_instance_once(cluster: &mut Cluster, number: u64, version: &str) -> Result {
    cluster.heal()?;
    let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
    check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
    check_eq!(STEP.map(|kind| deployment.count_events(kind)), [3; 6], "{STEP:?}\n{}", deployment.timeline());
    check_eq!(deployment.count_events("ended"), 1, "{}", deployment.timeline());
    check_eq!(deployment.instances_started_twice(), Vec::<String>::new(), "{}", deployment.timeline());
    cluster.await_settled("hello", 3, version)
}

/// The leader dies while the instances of the rejected release drain.
#[test]
fn rollback_survives_leader_crash() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let gate = Gate::start(cluster)?;
        let target = cluster.deploy_ok(&gate.app("v1")?)?.number.to_string();
        cluster.deploy_ok(&gate.app("v2")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let requests = hold_requests(cluster, &gate, "v2")?;
        let rollback_args = ["deployments", "rollback", "-p", "hello", "--to", &target, "-y", "--detach"];
        let number = deployment_number(&cluster.cli().json(&rollback_args)?)?;
        kill_leader_while(cluster, number, |d| d.has_event("draining") && !d.has_event("drained"))?;
        gate.release();
        check_responses(requests)?;
        check_replaces_each_instance_once(cluster, number, "v1")?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    })
}

/// One leader dies before the new release fails its health check, and another while that release is rolled back.
#[test]
fn automatic_rollback_survives_leader_crash() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let gate = Gate::start(cluster)?;
        cluster.deploy_ok(&App::quick("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        gate.hold("v2", Point::Health);
        let number = cluster.deploy_detached(&gate.app("v2")?.env("NEVER_HEALTHY", "1")?)?;
        gate.await_held()?;
        kill_leader_while(cluster, number, |d| d.has_event("starting") && !d.has_event("reverting"))?;
        gate.hold("v2", Point::Stop);
        cluster.heal()?;
        gate.await_held()?;
        kill_leader_while(cluster, number, |d| d.has_event("reverting") && !d.has_event("removed"))?;
        gate.release();
        cluster.heal()?;
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
        cluster.await_settled("hello", 3, "v1")?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    })
}

/// A stalled deployment fails at its deadline with a reason, even though two leaders die meanwhile. Every
/// node reports the same timeline.
#[test]
#[ignore = "timed"]
fn next_leader_enforces_deployment_deadline_timed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let app = App::quick("v2")?
            .set("health.unhealthy_threshold", 1_000)?
            .set("deploy.deadline", "8s")?
            .env("NEVER_HEALTHY", "1")?;
        let start = Instant::now();
        let number = cluster.deploy_detached(&app)?;
        for _ in 0..2 {
            kill_leader_while(cluster, number, |d| d.has_event("starting") && !d.has_event("reverting"))?;
            cluster.heal()?;
        }
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
        check!(
            deployment.reason.contains("no new instance became healthy within 8s"),
            "{}",
            deployment.reason
        );
        // Deadlines are paused while there is no leader.
        check!(start.elapsed() < Duration::from_secs(30), "the deployment took {:?}", start.elapsed());
        cluster.await_settled("hello", 3, "v1")?;
        let number = number.to_string();
        let timeline_on = |node| cluster.cli_at(&[node]).text(&["deployments", "timeline", &number]);
        let first_timeline = timeline_on(0)?;
        check!(first_timeline.lines().count() > 4, "{first_timeline}");
        for (index, node) in cluster.nodes.iter().enumerate().skip(1) {
            check_eq!(timeline_on(index)?, first_timeline, "the timeline on {}", node.name);
        }
        cluster.deploy_ok(&App::quick("v3")?).map(drop)
    })
}

/// Freezing the leader temporarily does not stop, start or move any instance, even after the leader resumes.
#[test]
#[ignore = "slow"]
fn frozen_leader_causes_no_rescheduling() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let instances_before = cluster.instances("hello")?;
        let pids = cluster.app_pids("hello");
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let leader = cluster.leader()?;
        let pid = cluster.nodes[leader].server_pid().unwrap_or_default();
        faults::freeze(pid)?;
        let followers: Vec<usize> = (0..cluster.nodes.len()).filter(|i| *i != leader).collect();
        let election_result = wait::find("another leader", DEPLOY_TIMEOUT, || {
            cluster.leader_seen_by(&followers).filter(|i| *i != leader)
        });
        let sleep_result = wait::sleep(Duration::from_secs(5));
        faults::thaw(pid)?;
        election_result?;
        sleep_result?;
        wait::until("the old leader to become a follower", DEPLOY_TIMEOUT, || {
            cluster.leader_seen_by(&[leader]).is_some_and(|i| i != leader)
        })?;
        wait::sleep(Duration::from_secs(2))?;
        check_eq!(cluster.instances("hello")?, instances_before, "instances");
        check_eq!(cluster.app_pids("hello"), pids, "processes");
        cluster.deploy_ok(&App::quick("v2")?)?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    })
}
