//! Rollout analysis: releases that pass health checks but fail real requests.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::Deployment;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, faults, wait};

/// How long the previous release serves traffic to establish a baseline.
const BASELINE_PERIOD: Duration = Duration::from_secs(8);

/// Time needed to collect enough requests to show that a release is bad.
const SAMPLE_PERIOD: Duration = Duration::from_secs(3);

/// Maximum delay between a release becoming clearly bad and its rollback.
pub(crate) const MAX_ROLLBACK_DELAY: Duration = Duration::from_secs(10);

/// How long after its watch period a slow release may still recover.
const RECOVERY_TIME: Duration = Duration::from_secs(12);

/// Long enough for the analysis to reach a verdict.
const WATCH_PERIOD: Duration = Duration::from_secs(30);

fn watched_app(version: &str) -> Result<App> {
    App::quick(version)?.set("rollback.watch", format!("{}s", WATCH_PERIOD.as_secs()))
}

fn deployment_metrics(cluster: &Cluster, deployment: &Deployment) -> Result<Value> {
    cluster.cli().json(&["deployments", "metrics", &deployment.number.to_string()])
}

/// Returns the integer at a JSON pointer, or `u64::MAX` if there is none.
fn u64_at(value: &Value, pointer: &str) -> u64 {
    value.pointer(pointer).and_then(Value::as_u64).unwrap_or(u64::MAX)
}

/// Healthy releases with failing or slow requests are rolled back, with metrics that show why. The platform
/// itself causes no errors.
#[test]
#[ignore = "timed"]
fn rolls_back_when_error_rate_or_latency_rises_timed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        for (version, name, value, reason) in [
            ("errs", "ERROR_FRACTION", "30", "error rate"),
            ("breaks", "RESET_FRACTION", "40", "were reset"),
            ("slow", "ANSWER_MS", "2500", "took longer than"),
        ] {
            cluster.deploy_ok(&App::quick(&format!("before-{version}"))?)?;
            let load = Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost"));
            wait::sleep(BASELINE_PERIOD)?;
            let number = cluster.deploy_detached(&watched_app(version)?.env(name, value)?)?;
            let await_event = |kind: &str| {
                cluster.await_deployment(number, kind, DEPLOY_TIMEOUT, |d| d.has_event(kind) || d.ended)
            };
            // Latency is judged at the end of the watch period, when the instances are warm.
            let (first_event, patience) = if version == "slow" {
                ("watching", WATCH_PERIOD + RECOVERY_TIME)
            } else {
                ("admitted", SAMPLE_PERIOD)
            };
            await_event(first_event)?;
            let start = Instant::now();
            await_event("reverting")?;
            let elapsed = start.elapsed();
            let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
            check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
            check!(elapsed < patience + MAX_ROLLBACK_DELAY, "{elapsed:?}\n{}", deployment.timeline());
            check!(deployment.reason.contains(reason), "{}", deployment.reason);
            check!(deployment.reason.contains("previously"), "{}", deployment.reason);
            check_eq!(deployment.count_events("reverting"), 1, "{}", deployment.timeline());
            cluster.await_settled("hello", 3, &format!("before-{version}"))?;
            load.stop()?;
            let metrics = deployment_metrics(cluster, &deployment)?;
            check_eq!(u64_at(&metrics, "/receipt/platform_caused"), 0, "{metrics:#}");
            // Older releases may also have served a few requests in the same window.
            let baseline = metrics["before"].as_array().into_iter().flatten();
            let max_requests = baseline.filter_map(|release| release["requests"].as_u64()).max();
            check!(max_requests > Some(100), "{metrics:#}");
            let failed_requests =
                u64_at(&metrics, "/receipt/app_errors") + u64_at(&metrics, "/receipt/reset");
            check!(version == "slow" || failed_requests > 9, "{metrics:#}");
        }
        Ok(())
    })
}

/// One error in two requests is inconclusive, and client disconnects do not count as errors.
#[test]
#[ignore = "slow"]
fn low_traffic_and_client_aborts_cause_no_rollback() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let app = watched_app("v2")?.set("rollback.watch", "15s")?.env("ERROR_FRACTION", "50")?;
        let number = cluster.deploy_detached(&app)?;
        cluster.await_deployment(number, "to be watched", DEPLOY_TIMEOUT, |d| d.has_event("watching"))?;
        let edge = cluster.nodes[0].config.edge_addr;
        for _ in 0..2 {
            http_client::get(edge, "hello.localhost", "/")?;
        }
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        let verdict = deployment.events.iter().find(|e| e.kind == "judged").map(|e| e.text.clone());
        check!(
            verdict
                .is_some_and(|text| text
                    .starts_with("Too few requests to analyze the new release (20 needed, 2 received")),
            "{}",
            deployment.timeline()
        );

        let number = cluster.deploy_detached(&watched_app("v3")?.set("rollback.watch", "30s")?)?;
        cluster.await_deployment(number, "to be watched", DEPLOY_TIMEOUT, |d| d.has_event("watching"))?;
        for _ in 0..40 {
            let mut client = TcpStream::connect(edge)?;
            client.write_all(b"GET /slow?ms=2000 HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")?;
            wait::sleep(Duration::from_millis(50))?;
            drop(client);
            http_client::get(edge, "hello.localhost", "/")?;
        }
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        let metrics = deployment_metrics(cluster, &deployment)?;
        let aborted_requests = u64_at(&metrics, "/after/0/aborted_by_client");
        check!((20..=40).contains(&aborted_requests), "{aborted_requests} aborted requests: {metrics:#}");
        check_eq!(u64_at(&metrics, "/after/0/failed"), 0, "{metrics:#}");
        Ok(())
    })
}

/// An instance that hangs after becoming healthy triggers a rollback.
#[test]
#[ignore = "timed"]
fn rolls_back_when_instance_hangs_timed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let app = watched_app("v2")?.set("health.timeout", "500ms")?.set("health.start_period", "1s")?;
        let number = cluster.deploy_detached(&app)?;
        cluster.await_deployment(number, "to be watched", DEPLOY_TIMEOUT, |d| d.has_event("watching"))?;
        let hung_instance = cluster.instances("hello")?.first().map(|i| i.id.clone()).unwrap_or_default();
        let pid = cluster.app_pid(&hung_instance)?;
        faults::freeze(pid)?;
        let start = Instant::now();
        let revert_result = cluster
            .await_deployment(number, "reverting", DEPLOY_TIMEOUT, |d| d.has_event("reverting") || d.ended);
        let elapsed = start.elapsed();
        let finish_result = cluster.await_finished(number, DEPLOY_TIMEOUT);
        faults::thaw(pid)?;
        let deployment = revert_result.and(finish_result)?;
        // Allow for three health check timeouts.
        check!(
            elapsed < Duration::from_secs(3) + MAX_ROLLBACK_DELAY,
            "{elapsed:?}\n{}",
            deployment.timeline()
        );
        check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
        check!(
            deployment.reason.contains(&format!("health check of {hung_instance}")),
            "{}",
            deployment.reason
        );
        cluster.await_settled("hello", 3, "v1")
    })
}

/// Rolling back to a release whose instances were kept running (`rollback.warm`) starts no new instances.
#[test]
#[ignore = "slow"]
fn warm_rollback_starts_no_instances() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost"));
        wait::sleep(BASELINE_PERIOD)?;
        let app = watched_app("v2")?.set("rollback.warm", true)?.env("ERROR_FRACTION", "60")?;
        let (output, deployment) = cluster.deploy(&app)?;
        check_eq!(output.code, 3, "{}", deployment.timeline());
        check_eq!(
            deployment.count_events("starting"),
            3,
            "only the new instances start\n{}",
            deployment.timeline()
        );
        let rollback_index = deployment.events.iter().position(|e| e.kind == "reverting").unwrap_or_default();
        check!(
            deployment.events[rollback_index..].iter().all(|e| e.kind != "starting"),
            "{}",
            deployment.timeline()
        );
        load.stop()?;
        cluster.await_settled("hello", 3, "v1")
    })
}
