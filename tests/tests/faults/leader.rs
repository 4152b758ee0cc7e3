//! The leader is not a single point of failure.

use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, deployment_number};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, faults, wait};

/// How long a killed server stays down.
const DOWNTIME: Duration = Duration::from_secs(2);

/// Kills the leader's server once the deployment has an event of `kind`, then restarts it.
fn kill_leader_at_event(cluster: &mut Cluster, number: u64, kind: &str) -> Result {
    cluster.await_deployment(number, &format!("to be {kind}"), DEPLOY_TIMEOUT, |d| {
        d.has_event(kind) || d.ended
    })?;
    let leader = cluster.leader()?;
    cluster.nodes[leader].kill()?;
    wait::sleep(DOWNTIME)?;
    cluster.nodes[leader].restart()
}

#[test]
#[ignore = "slow"]
fn rollout_survives_leader_crash_in_every_phase() -> Result {
    with_cluster(Backend::Processes, rollout_survives_leader_crash)
}

#[test]
#[ignore = "needs Docker"]
fn rollout_survives_leader_crash_in_every_phase_on_containers() -> Result {
    with_cluster(Backend::Docker, rollout_survives_leader_crash)
}

/// The next leader resumes the rollout from any phase, without repeating or skipping a step.
fn rollout_survives_leader_crash(cluster: &mut Cluster) -> Result {
    cluster.deploy_ok(&App::quick("v0")?)?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    for kind in ["accepted", "starting", "healthy", "admitted", "draining", "drained", "removed", "watching"]
    {
        let version = format!("at-{kind}");
        // Add a watch period so that the leader can also be killed during it.
        let app = App::quick(&version)?.set("rollback.watch", "1s")?;
        let number = cluster.deploy_detached(&app)?;
        kill_leader_at_event(cluster, number, kind)?;
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "killed at {kind}\n{}", deployment.timeline());
        for event_kind in ["starting", "admitted", "draining", "drained", "removed", "ended"] {
            let expected = if event_kind == "ended" { 1 } else { 3 };
            check_eq!(
                deployment.count_events(event_kind),
                expected,
                "{event_kind}, killed at {kind}\n{}",
                deployment.timeline()
            );
        }
        check_eq!(deployment.instances_started_twice(), Vec::<String>::new(), "killed at {kind}");
        cluster.heal()?;
        cluster.await_settled("hello", 3, &version)?;
    }
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    Ok(())
}

/// The next leader also resumes a rollback.
#[test]
fn rollback_survives_leader_crash() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let first_deployment = cluster.deploy_ok(&App::quick("v1")?)?;
        cluster.deploy_ok(&App::quick("v2")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let target = first_deployment.number.to_string();
        let rollback_args = ["deployments", "rollback", "-p", "hello", "--to", &target, "-y", "--detach"];
        let number = deployment_number(&cluster.cli().json(&rollback_args)?)?;
        kill_leader_at_event(cluster, number, "draining")?;
        let deployment: Deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        cluster.heal()?;
        cluster.await_settled("hello", 3, "v1")?;

        // The next leader also rolls back a failing release.
        let number = cluster.deploy_detached(&App::quick("v3")?.env("NEVER_HEALTHY", "1")?)?;
        kill_leader_at_event(cluster, number, "starting")?;
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
        cluster.heal()?;
        cluster.await_settled("hello", 3, "v1")?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    })
}

/// A stalled deployment fails at its deadline with a reason, even though two leaders die meanwhile. Every
/// node reports the same timeline.
#[test]
#[ignore = "slow"]
fn next_leader_enforces_deployment_deadline() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let app = App::quick("v2")?
            .set("health.unhealthy_threshold", 1_000)?
            .set("deploy.deadline", "8s")?
            .env("NEVER_HEALTHY", "1")?;
        let start = Instant::now();
        let number = cluster.deploy_detached(&app)?;
        kill_leader_at_event(cluster, number, "starting")?;
        kill_leader_at_event(cluster, number, "starting")?;
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
        check!(
            deployment.reason.contains("no new instance became healthy within 8s"),
            "{}",
            deployment.reason
        );
        // Deadlines are paused while there is no leader.
        check!(start.elapsed() < Duration::from_secs(30), "the deployment took {:?}", start.elapsed());
        cluster.heal()?;
        cluster.await_settled("hello", 3, "v1")?;
        let number = number.to_string();
        let timeline_on = |node| cluster.cli_at(&[node]).text(&["deployments", "timeline", &number]);
        let first_timeline = timeline_on(0)?;
        check!(first_timeline.lines().count() > 4, "{first_timeline}");
        for node in 1..cluster.nodes.len() {
            check_eq!(timeline_on(node)?, first_timeline, "the timeline on {}", cluster.nodes[node].name);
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
        let election_result = wait::find("another leader", Duration::from_secs(10), || {
            cluster.leader_seen_by(&followers).filter(|i| *i != leader)
        });
        let sleep_result = wait::sleep(Duration::from_secs(5));
        faults::thaw(pid)?;
        election_result?;
        sleep_result?;
        wait::until("the old leader to become a follower", Duration::from_secs(20), || {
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
