//! Ordering of concurrent deployments, cancellation, and deployments that outlive the CLI.

use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{deployment_number, json_list};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Context, Result};
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, parallel, wait};

fn deployment_numbers(cluster: &Cluster) -> Result<Vec<u64>> {
    let listing = cluster.cli().json(&["deployments", "list", "-p", "hello"])?;
    Ok(json_list(&listing, "deployments").iter().filter_map(|d| deployment_number(d).ok()).collect())
}

/// The number of projects and the number of rounds per project. The simulation in `temps-core` tries many more orders.
const PROJECTS_AND_ROUNDS: (usize, usize) = (3, 3);

#[test]
#[ignore = "slow"]
fn the_later_of_two_deployments_wins() -> Result {
    with_cluster(Backend::Processes, later_deployment_wins)
}

/// Repeatedly sends two concurrent commands to two nodes. The command accepted later must win.
fn later_deployment_wins(cluster: &mut Cluster) -> Result {
    let (projects, rounds) = PROJECTS_AND_ROUNDS;
    let cluster = &*cluster;
    parallel::all(projects, |n| race_commands(cluster, &format!("pair{n}"), rounds))
}

/// Races a deployment against a second command, which rotates between deploy, rollback and scale.
fn race_commands(cluster: &Cluster, project: &str, rounds: usize) -> Result {
    let app = |version: &str| {
        App::named(project, version)?.set("processes.web.instances", 1)?.set("rollback.watch", "0s")
    };
    cluster.deploy_ok(&app("first")?)?;
    cluster.deploy_ok(&app("start")?)?;
    let (mut live_version, mut instance_count) = ("start".to_owned(), 1);
    for round in 0..rounds {
        let label = format!("{project}, round {round}");
        // The first deployment starts more slowly than the second.
        let slow_version = format!("slow{round}");
        let slow_bundle = cluster.write_app(&app(&slow_version)?.env("START_DELAY_MS", "400")?)?;
        let fast_version = format!("fast{round}");
        let fast_bundle = cluster.write_app(&app(&fast_version)?)?;
        let new_count = if instance_count == 1 { 2 } else { 1 };
        let scale_arg = format!("web={new_count}");
        let (second_args, second_version): (&[&str], _) = match round % 3 {
            0 => (&["deploy", "-p", project, &fast_bundle, "-y", "--json"], fast_version.as_str()),
            1 => (&["deployments", "rollback", "-p", project, "-y", "--json"], live_version.as_str()),
            _ => (&["scale", "-p", project, &scale_arg, "--json"], slow_version.as_str()),
        };
        let first_args = ["deploy", "-p", project, &slow_bundle, "-y", "--json"];
        // Both commands wait for their operation to finish.
        let (first_output, second_output) = parallel::both(
            || cluster.cli_at(&[round % 3]).run(&first_args)?.json(),
            || cluster.cli_at(&[(round + 1) % 3]).run(second_args)?.json(),
        )?;
        let mut deployments = vec![(deployment_number(&first_output)?, slow_version.as_str())];
        if round % 3 == 2 {
            instance_count = new_count;
        } else {
            deployments.push((deployment_number(&second_output)?, second_version));
        }
        deployments.sort_unstable();
        for (position, (number, _)) in deployments.iter().enumerate() {
            let deployment = cluster.deployment(*number)?;
            let phase = deployment.phase.as_str();
            let is_superseded = position + 1 < deployments.len() && phase == "superseded";
            check!(is_superseded || phase == "succeeded", "{label}\n{}", deployment.timeline());
        }
        let version = deployments.last().map(|(_, version)| (*version).to_owned()).unwrap_or_default();
        cluster.await_settled(project, instance_count, &version).context(&label)?;
        live_version = version;
    }
    Ok(())
}

/// A deployment in its watch period blocks neither the next deployment nor a rollback, and no request fails.
#[test]
#[ignore = "slow"]
fn watch_period_does_not_block_next_deployment() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let watched_app = |version: &str| App::quick(version)?.set("rollback.watch", "15m");
        cluster.deploy_ok(&App::quick("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let v2_number = cluster.deploy_detached(&watched_app("v2")?)?;
        cluster.await_deployment(v2_number, "to be watched", DEPLOY_TIMEOUT, |d| d.has_event("watching"))?;
        let v3_number = cluster.deploy_detached(&watched_app("v3")?)?;
        cluster.await_deployment(v3_number, "to be watched", DEPLOY_TIMEOUT, |d| d.has_event("watching"))?;
        check_eq!(
            cluster.await_finished(v2_number, DEPLOY_TIMEOUT)?.phase,
            "succeeded",
            "the deployment in its watch period"
        );

        let command = ["deployments", "rollback", "-p", "hello", "-y", "--detach"];
        let rollback_number = deployment_number(&cluster.cli().json(&command)?)?;
        let v3_deployment = cluster.await_finished(v3_number, DEPLOY_TIMEOUT)?;
        check_eq!(v3_deployment.phase, "cancelled", "{}", v3_deployment.timeline());
        cluster.await_settled("hello", 3, "v2")?;
        cluster.cli().text(&["deployments", "cancel", &rollback_number.to_string(), "-y"])?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    })
}

#[test]
fn redeploying_same_bundle_changes_nothing() -> Result {
    with_cluster(Backend::Processes, identical_redeploy_is_noop)
}

#[test]
#[ignore = "needs Docker"]
fn redeploying_same_bundle_changes_nothing_on_containers() -> Result {
    with_cluster(Backend::Docker, identical_redeploy_is_noop)
}

/// Redeploying the live release does not restart any instance.
fn identical_redeploy_is_noop(cluster: &mut Cluster) -> Result {
    let app = App::quick("v1")?;
    cluster.deploy_ok(&app)?;
    let instances_before = cluster.instances("hello")?;
    let (output, _) = cluster.deploy(&app)?;
    check_eq!(output.code, 0, "exit code");
    check_eq!(cluster.instances("hello")?, instances_before, "instances");
    Ok(())
}

/// After cancelling mid-rollout, only the previous release is live.
#[test]
fn a_cancelled_deployment_leaves_one_version() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let gate = Gate::start(cluster)?;
        gate.hold("v2", Point::Health);
        gate.pass_one();
        let number = cluster.deploy_detached(&gate.app("v2")?)?;
        cluster.await_deployment(number, "to be mid-rollout", DEPLOY_TIMEOUT, |d| d.has_event("draining"))?;
        cluster.cli().text(&["deployments", "cancel", &number.to_string(), "-y"])?;
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "cancelled", "{}", deployment.timeline());
        check!(!deployment.has_event("watching"), "cancelled after the rollout\n{}", deployment.timeline());
        cluster.await_settled("hello", 3, "v1")?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}\n{}", report.table(), deployment.timeline());
        Ok(())
    })
}

/// Kills the CLI in each phase. The deployment still finishes, and the next one starts normally.
#[test]
#[ignore = "slow"]
fn deployment_continues_after_cli_is_killed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let gate = Gate::start(cluster)?;
        cluster.deploy_ok(&gate.app("v1")?)?;
        for (version, held_version, point, phase, later_phase) in [
            ("v2", "v2", Point::Command, "accepted", "starting"),
            ("v3", "v3", Point::Health, "starting", "healthy"),
            ("v4", "v3", Point::Stop, "draining", "removed"),
        ] {
            gate.hold(held_version, point);
            let bundle = cluster.write_app(&gate.app(version)?.set("release.command", "./hello migrate")?)?;
            let previous_number = deployment_numbers(cluster)?.into_iter().max().unwrap_or(0);
            let mut cli_process = cluster.cli().start(&["deploy", "-p", "hello", &bundle, "-y"])?;
            let number = wait::find("the deployment", DEPLOY_TIMEOUT, || {
                deployment_numbers(cluster).ok()?.into_iter().find(|n| *n > previous_number)
            })?;
            cluster.await_deployment(number, "to reach the phase", DEPLOY_TIMEOUT, |d| d.has_event(phase))?;
            cli_process.kill()?;
            check_eq!(cli_process.wait()?.code(), None, "the CLI exited before it was killed");
            check!(!cluster.deployment(number)?.has_event(later_phase), "the kill came after {phase}");
            gate.release();
            check_eq!(
                cluster.await_finished(number, DEPLOY_TIMEOUT)?.phase,
                "succeeded",
                "killed when {phase}"
            );
            cluster.await_settled("hello", 3, version)?;
        }
        Ok(())
    })
}
