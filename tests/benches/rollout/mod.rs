//! Compares the duration of a rolling update with the minimum that its health check and surge settings allow.

mod baseline;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use serde_json::json;
use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, Event};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::console::{Console, Verdict};
use temps_tests::error::{Result, TestError};

use crate::instance::HealthCheck;
use crate::{median, usage};

/// The size and surge limit of a rolling update.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    /// Instance count before and after the update.
    pub(super) instances: usize,
    /// Maximum number of extra instances during the update.
    pub(super) surge: usize,
}

const CASES: [Case; 2] = [Case { instances: 3, surge: 1 }, Case { instances: 50, surge: 10 }];

const HEALTH_CHECK: HealthCheck =
    HealthCheck { path: "/up", interval: Duration::from_millis(500), healthy_threshold: 2 };

/// Pairs of instance events whose time difference is reported.
const MEASURED_EVENT_PAIRS: [(&str, &str); 5] = [
    ("starting", "healthy"),
    ("healthy", "admitted"),
    ("draining", "drained"),
    ("drained", "removed"),
    ("draining", "removed"),
];

/// Runs each case `rounds` times.
pub(super) fn run(console: Console, backend: Backend, rounds: usize) -> Result<Verdict> {
    backend.check_supported()?;
    let cluster = Cluster::start_with_default_timings(backend, 3)?;
    let hosts = baseline::InstanceLauncher::new(&cluster)?;
    // The image build does not count as part of the update.
    let start_event = if backend == Backend::Docker { "starting" } else { "accepted" };
    let mut rows = Vec::new();
    for case in CASES {
        let Case { instances, surge } = case;
        let versioned_app = |version: usize| {
            app(case, version)?
                .set("health.interval", format!("{}ms", HEALTH_CHECK.interval.as_millis()))?
                .set("health.healthy_threshold", i64::try_from(HEALTH_CHECK.healthy_threshold)?)
        };
        cluster.deploy_ok(&versioned_app(0)?)?;
        let (mut cluster_times, mut baseline_times) = (Vec::new(), Vec::new());
        let mut spans = BTreeMap::<_, Vec<f64>>::new();
        for round in 1..=rounds {
            baseline_times.push(baseline::measure_update(&hosts, case)?.as_secs_f64());
            let number = cluster.deploy_detached(&versioned_app(round)?)?;
            let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
            if deployment.phase != "succeeded" {
                return Err(TestError::new(deployment.timeline()));
            }
            cluster_times.push(seconds_between(&deployment, start_event, "watching")?);
            for span in MEASURED_EVENT_PAIRS {
                spans.entry(span).or_default().extend(instance_span_seconds(&deployment, span)?);
            }
            console.print(&format!(
                "{instances} instances, surge {surge}: {:.2} s, baseline {:.2} s",
                cluster_times[round - 1],
                baseline_times[round - 1]
            ));
        }
        let (cluster_median, baseline_median) = (median(cluster_times), median(baseline_times));
        let spans = spans.into_iter().map(|((from, to), times)| (format!("{from} to {to}"), median(times)));
        rows.push(json!({
            "instances": instances,
            "surge": surge,
            "seconds": cluster_median,
            "by_hand_seconds": baseline_median,
            "ratio": cluster_median / baseline_median,
            "median_seconds_of_an_instance": spans.collect::<BTreeMap<_, _>>(),
        }));
    }
    for case in CASES {
        // Measure idle CPU use with the default health check interval.
        cluster.deploy_ok(&app(case, 0)?.without_key("health"))?;
    }
    let idle_cpu = usage::idle_cluster_cpu(&cluster)?;
    cluster.close()?;
    let json = json!({ "runtime": backend.as_str(), "rounds": rounds, "rows": rows, "idle_percent_of_a_core": idle_cpu });
    console.print(&format!("{json:#}"));
    Ok(Verdict { json, failures: Vec::new() })
}

/// Returns one version of the application for a case.
fn app(Case { instances, surge }: Case, version: usize) -> Result<App> {
    App::named(&format!("rollout{instances}"), &format!("v{version}"))?
        .set("processes.web.instances", i64::try_from(instances)?)?
        .set("deploy.max_surge", i64::try_from(surge)?)?
        .set("deploy.deadline", "5m")
}

/// Returns the seconds from the first event of kind `from` to the first of kind `to`.
fn seconds_between(deployment: &Deployment, from: &str, to: &str) -> Result<f64> {
    let first_event = |kind: &str| {
        let event = deployment.events.iter().find(|event| event.kind == kind);
        event.ok_or_else(|| {
            TestError::new(format!("no {kind} event in the timeline:\n{}", deployment.timeline()))
        })
    };
    elapsed_seconds(first_event(from)?, first_event(to)?)
}

/// Returns the seconds between the two events for each instance that has both.
fn instance_span_seconds(deployment: &Deployment, (from, to): (&str, &str)) -> Result<Vec<f64>> {
    let start_events = deployment.events.iter().filter(|event| event.kind == from);
    let event_pairs = start_events.filter_map(|start| {
        let is_end = |event: &&Event| event.kind == to && event.instance == start.instance;
        Some((start, deployment.events.iter().find(is_end)?))
    });
    event_pairs.map(|(start, end)| elapsed_seconds(start, end)).collect()
}

fn elapsed_seconds(from: &Event, to: &Event) -> Result<f64> {
    let time = |event: &Event| event.time.parse::<Timestamp>().and_then(SystemTime::try_from);
    Ok(time(to)?.duration_since(time(from)?).unwrap_or_default().as_secs_f64())
}
