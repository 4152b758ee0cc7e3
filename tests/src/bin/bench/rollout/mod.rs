//! How long a rolling update takes beside the least that its limits allow.

mod by_hand;
mod instance;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use serde_json::json;
use temps_tests::app::App;
use temps_tests::cluster::{Cluster, DEPLOYMENT};
use temps_tests::deployment::{Deployment, Event};
use temps_tests::ground::Ground;
use temps_tests::stage::{Stage, Verdict};
use temps_tests::trouble::{Result, Trouble};

use crate::usage;

/// What is replaced, and within which limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    /// Instances before and after.
    pub(super) instances: usize,
    /// How many more may run meanwhile.
    pub(super) surge: usize,
}

const CASES: [Case; 2] = [Case { instances: 3, surge: 1 }, Case { instances: 50, surge: 10 }];

/// Time between two health checks. Two have to pass.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);
pub(super) const CHECKS: usize = 2;

/// From one event of an instance to the next: what is waited for meanwhile.
const PARTS: [(&str, &str); 5] = [
    ("starting", "healthy"),
    ("healthy", "admitted"),
    ("draining", "drained"),
    ("drained", "removed"),
    ("draining", "removed"),
];

/// Updates each case so many times.
pub(super) fn run(stage: Stage, ground: Ground, rounds: usize) -> Result<Verdict> {
    ground.possible()?;
    let cluster = Cluster::start_with_default_timings(ground, 3)?;
    let hosts = instance::Hosts::of(&cluster)?;
    // Building an image is no part of the update.
    let first = if ground == Ground::Docker { "starting" } else { "accepted" };
    let mut rows = Vec::new();
    for case in CASES {
        let Case { instances, surge } = case;
        let app = |version: usize| {
            app(case, version)?
                .set("health.interval", format!("{}ms", INTERVAL.as_millis()))?
                .set("health.healthy_threshold", i64::try_from(CHECKS)?)
        };
        cluster.deploy_well(&app(0)?)?;
        let (mut ours, mut least) = (Vec::new(), Vec::new());
        let mut parts = BTreeMap::<_, Vec<f64>>::new();
        for round in 1..=rounds {
            least.push(by_hand::update(&hosts, case)?.as_secs_f64());
            let number = cluster.deploy_detached(&app(round)?)?;
            let ended = cluster.await_end(number, DEPLOYMENT)?;
            if ended.phase != "succeeded" {
                return Err(Trouble::new(ended.story()));
            }
            ours.push(between(&ended, first, "watching")?);
            for part in PARTS {
                parts.entry(part).or_default().extend(of_instances(&ended, part)?);
            }
            stage.say(&format!(
                "{instances} instances, {surge} more at once: {:.2} s, by hand {:.2} s",
                ours[round - 1],
                least[round - 1]
            ));
        }
        let (ours, least) = (median(ours), median(least));
        let parts = parts.into_iter().map(|((from, to), times)| (format!("{from} to {to}"), median(times)));
        rows.push(json!({
            "instances": instances,
            "surge": surge,
            "seconds": ours,
            "by_hand_seconds": least,
            "ratio": ours / least,
            "median_seconds_of_an_instance": parts.collect::<BTreeMap<_, _>>(),
        }));
    }
    for case in CASES {
        // Health is checked as often as it is unless somebody says otherwise.
        cluster.deploy_well(&app(case, 0)?.without("health"))?;
    }
    let idle = usage::of_idle_cluster(&cluster)?;
    cluster.close()?;
    let object =
        json!({ "runtime": ground.word(), "rounds": rounds, "rows": rows, "idle_percent_of_a_core": idle });
    stage.say(&format!("{object:#}"));
    Ok(Verdict { object, complaints: Vec::new() })
}

/// A version of what is replaced.
fn app(Case { instances, surge }: Case, version: usize) -> Result<App> {
    App::named(&format!("rollout{instances}"), &format!("v{version}"))?
        .set("processes.web.instances", i64::try_from(instances)?)?
        .set("deploy.max_surge", i64::try_from(surge)?)?
        .set("deploy.deadline", "5m")
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Seconds from the first event of one kind to the first of another.
fn between(deployment: &Deployment, from: &str, to: &str) -> Result<f64> {
    let first = |kind: &str| {
        let event = deployment.events.iter().find(|event| event.kind == kind);
        event.ok_or_else(|| Trouble::new(format!("no {kind} in\n{}", deployment.story())))
    };
    seconds(first(from)?, first(to)?)
}

/// The same for each instance that has both.
fn of_instances(deployment: &Deployment, (from, to): (&str, &str)) -> Result<Vec<f64>> {
    let begins = deployment.events.iter().filter(|event| event.kind == from);
    let pairs = begins.filter_map(|begin| {
        let end = |event: &&Event| event.kind == to && event.instance == begin.instance;
        Some((begin, deployment.events.iter().find(end)?))
    });
    pairs.map(|(begin, end)| seconds(begin, end)).collect()
}

fn seconds(from: &Event, to: &Event) -> Result<f64> {
    let time = |event: &Event| event.time.parse::<Timestamp>().map(SystemTime::from);
    Ok(time(to)?.duration_since(time(from)?).unwrap_or_default().as_secs_f64())
}
