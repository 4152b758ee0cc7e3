//! Blue-green, canary and recreate strategies, and manual pause, resume and promote.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::clients::http_client::{self, HttpClient};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::Deployment;
use temps_tests::cluster::{DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, wait};
use toml::{Table, Value};

/// Returns the index of the first (or, with `last`, the last) event of `kind` in the timeline.
fn event_index(deployment: &Deployment, kind: &str, last: bool) -> Option<usize> {
    let mut events = deployment.events.iter().enumerate().filter(|(_, event)| event.kind == kind);
    let event = if last { events.next_back() } else { events.next() };
    event.map(|(i, _)| i)
}

/// All new instances are ready before any receives a request. After the switch, no request goes to an old
/// instance.
#[test]
#[ignore = "slow"]
fn blue_green_moves_all_requests_at_once() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |version: &str| App::quick(version)?.set("deploy.strategy", "blue_green");
        cluster.deploy_ok(&app("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let deployment = cluster.deploy_ok(&app("v2")?)?;
        let bad_deployment = cluster.deploy(&app("v3")?.env("NEVER_HEALTHY", "1")?)?.1;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        let timeline = deployment.timeline();
        let switch_index = event_index(&deployment, "share", false);
        check!(
            switch_index.is_some() && switch_index > event_index(&deployment, "healthy", true),
            "{timeline}"
        );
        check!(switch_index < event_index(&deployment, "draining", false), "{timeline}");
        check_eq!(bad_deployment.phase, "rolled_back", "{}", bad_deployment.timeline());
        let versions: BTreeSet<&str> = report.versions_since(0);
        check_eq!(versions.into_iter().collect::<Vec<_>>(), ["v1", "v2"], "versions that users saw");
        cluster.await_settled("hello", 3, "v2")
    })
}

/// A canary receives its share of traffic, keeps each client on one version, and can be promoted and paused.
#[test]
#[ignore = "slow"]
fn canary_gets_weighted_traffic_with_sticky_clients() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let step = |weight: i64| {
            let step = [("weight", Value::Integer(weight)), ("hold", Value::from("10m"))];
            Value::Table(step.into_iter().map(|(name, value)| (name.to_owned(), value)).collect::<Table>())
        };
        let canary_app = App::quick("v2")?
            .set("deploy.strategy", "canary")?
            .set("deploy.canary.steps", vec![step(10), step(50)])?
            .set("deploy.canary.sticky", "client")?;
        cluster.deploy_ok(&App::quick("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let number = cluster.deploy_detached(&canary_app)?;
        let id = number.to_string();
        let await_step = |steps: usize| {
            cluster.await_deployment(number, "to hold", DEPLOY_TIMEOUT, |d| d.count_events("share") == steps)
        };
        await_step(1)?;
        let mut canary_requests = 0;
        for i in 0..300 {
            let edge = cluster.nodes[i % cluster.nodes.len()].config.edge_addr;
            canary_requests += usize::from(http_client::get(edge, "hello.localhost", "/")?.version() == "v2");
        }
        check!(
            (15..=45).contains(&canary_requests),
            "{canary_requests} of 300 requests went to the canary, which gets 10 %"
        );
        let version_for = |edge: usize, client: usize| -> Result<String> {
            let cookie = format!("theme=dark; client=c{client}");
            let edge = cluster.nodes[edge % cluster.nodes.len()].config.edge_addr;
            let page = HttpClient::connect(edge, "hello.localhost")?.send(
                Method::GET,
                "/",
                &[("cookie", &cookie)],
                "",
            )?;
            Ok(page.version().to_owned())
        };
        let canary_clients = || -> Result<BTreeSet<usize>> {
            let mut clients = BTreeSet::new();
            for client in 0..100 {
                let version = version_for(0, client)?;
                for edge in 1..4 {
                    check_eq!(version_for(edge, client)?, version.clone(), "client {client} at edge {edge}");
                }
                if version == "v2" {
                    clients.insert(client);
                }
            }
            Ok(clients)
        };
        let clients_at_10_percent = canary_clients()?;
        check!(
            (2..=22).contains(&clients_at_10_percent.len()),
            "{} of 100 clients went to the canary",
            clients_at_10_percent.len()
        );

        cluster.cli().text(&["deployments", "skip-wait", &id])?;
        await_step(2)?;
        let clients_at_50_percent = canary_clients()?;
        check!(
            (35..=65).contains(&clients_at_50_percent.len()),
            "{} of 100 clients at 50 %",
            clients_at_50_percent.len()
        );
        check!(
            clients_at_10_percent.is_subset(&clients_at_50_percent),
            "{:?} left the canary",
            clients_at_10_percent.difference(&clients_at_50_percent)
        );

        cluster.cli().text(&["deployments", "pause", &id])?;
        let watch_output = cluster.cli().run(&["deployments", "watch", &id])?;
        check_eq!(watch_output.code, 4, "the exit code while it is paused: {}", watch_output.stderr);
        check!(watch_output.stderr.contains("resume"), "{}", watch_output.stderr);
        cluster.cli().text(&["deployments", "promote", &id, "--all"])?;
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        let report = load.stop()?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        check!(report.has_no_failures(), "{}\n{}", report.table(), deployment.timeline());
        let pause_output = cluster.cli().run(&["deployments", "pause", &id])?;
        check_eq!(pause_output.code, 6, "pausing a finished deployment: {}", pause_output.stderr);
        cluster.await_settled("hello", 3, "v2")
    })
}

/// All old instances are removed before the first new one starts. Requests are held in the meantime.
#[test]
fn recreate_never_runs_two_releases_at_once() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |version: &str| App::quick(version)?.set("deploy.strategy", "recreate");
        cluster.deploy_ok(&app("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost"));
        let deployment = cluster.deploy_ok(&app("v2")?)?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}\n{}", report.table(), deployment.timeline());
        let timeline = deployment.timeline();
        check_eq!(deployment.count_events("removed"), 3, "{timeline}");
        check!(
            event_index(&deployment, "removed", true) < event_index(&deployment, "starting", false),
            "{timeline}"
        );
        cluster.await_settled("hello", 3, "v2")
    })
}

/// A deployment paused during a step finishes that step, then waits until it is resumed.
#[test]
fn a_paused_deployment_waits_after_its_step() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost"));
        let gate = Gate::start(cluster)?;
        gate.hold("v2", Point::Health);
        let number = cluster.deploy_detached(&gate.app("v2")?)?;
        let id = number.to_string();
        cluster.await_deployment(number, "to begin", DEPLOY_TIMEOUT, |d| d.has_event("starting"))?;
        cluster.cli().text(&["deployments", "pause", &id])?;
        gate.release();
        let state_at_pause = cluster.await_deployment(number, "to finish its step", DEPLOY_TIMEOUT, |d| {
            d.count_events("removed") == d.count_events("starting") && d.has_event("removed")
        })?;
        wait::sleep(Duration::from_secs(2))?;
        let later_state = cluster.deployment(number)?;
        check_eq!(
            later_state.count_events("starting"),
            state_at_pause.count_events("starting"),
            "{}",
            later_state.timeline()
        );
        check!(
            later_state.count_events("starting") == 1,
            "the deployment continued while paused: {}",
            later_state.timeline()
        );
        cluster.cli().text(&["deployments", "resume", &id])?;
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        cluster.await_settled("hello", 3, "v2")
    })
}
