//! Measures the traffic analysis: how often it rolls back a good release and how quickly it detects a bad
//! one.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use temps_tests::console::{Console, Verdict};
use temps_tests::error::Result;

use crate::simulation::{Outcome, Simulation, TrafficProfile};

/// Number of bad deployments simulated for each kind of regression.
const BAD_DEPLOYMENT_COUNT: u64 = 300;
/// False rollbacks must stay below this many per 10,000 good deployments (0.1%).
const MAX_FALSE_ROLLBACKS_PER_10K: u64 = 10;

const fn profile(rate: f64, error_ratio: f64, refused_ratio: f64) -> TrafficProfile {
    TrafficProfile { rate, error_ratio, refused_ratio }
}

pub(crate) fn run(console: Console, deployment_count: u64) -> Result<Verdict> {
    let simulation = Simulation::with_watched_deployment()?;
    let (mut false_rollbacks, mut naive_rollbacks) = (0, 0);
    let mut rng = StdRng::seed_from_u64(1);
    for number in 0..deployment_count {
        // From 0.5 to 50 requests per second, with realistic error rates.
        let request_rate = [0.5, 2.0, 10.0, 50.0][rng.random_range(0..4)];
        let error_ratio = [0.0, 0.005, 0.02, 0.02, 0.08][rng.random_range(0..5)];
        let good_profile = profile(request_rate, error_ratio, 0.0);
        let outcome = simulation.clone().run_watch_period(&mut rng, good_profile, good_profile);
        false_rollbacks += u64::from(outcome.rolled_back);
        naive_rollbacks += u64::from(outcome.naive_rollback);
        if number % 1_000 == 999 {
            console.print(&format!("{} good deployments, {false_rollbacks} rolled back", number + 1));
        }
    }
    let mut detection_rows = Vec::new();
    let mut missed_detections = Vec::new();
    let noisy_profile = profile(20.0, 0.02, 0.0);
    for (label, old_profile, new_profile, must_detect) in [
        ("errors, 2% to 20%", noisy_profile, profile(20.0, 0.2, 0.0), true),
        ("errors, 0.2% to 10%", profile(20.0, 0.002, 0.0), profile(20.0, 0.1, 0.0), true),
        ("errors, 2% to 6%", noisy_profile, profile(20.0, 0.06, 0.0), false),
        ("half of the connections fail", noisy_profile, profile(20.0, 0.02, 0.5), true),
        ("all connections fail", noisy_profile, profile(20.0, 0.0, 1.0), true),
    ] {
        let outcomes: Vec<Outcome> = (0..BAD_DEPLOYMENT_COUNT)
            .map(|_| simulation.clone().run_watch_period(&mut rng, old_profile, new_profile))
            .collect();
        let row = summarize(label, &outcomes);
        console.print(&format!("{label}: {row}"));
        let detected_count = outcomes.iter().filter(|outcome| outcome.rolled_back).count();
        if must_detect && detected_count < outcomes.len() {
            missed_detections.push(format!("{label}: {detected_count} of {} detected", outcomes.len()));
        }
        detection_rows.push(row);
    }
    let mut failures = missed_detections;
    if false_rollbacks * 10_000 >= MAX_FALSE_ROLLBACKS_PER_10K * deployment_count.max(1) {
        failures.push(format!("{false_rollbacks} of {deployment_count} good deployments were rolled back"));
    }
    let json = json!({
        "good": {
            "deployments": deployment_count,
            "false_rollbacks": false_rollbacks,
            "false_rollback_percent": 100.0 * false_rollbacks as f64 / deployment_count.max(1) as f64,
            "naive_false_rollbacks": naive_rollbacks,
        },
        "detection": detection_rows,
        "requests_per_second": 20,
    });
    Ok(Verdict { json, failures })
}

fn summarize(label: &str, outcomes: &[Outcome]) -> Value {
    let detected_outcomes: Vec<&Outcome> = outcomes.iter().filter(|outcome| outcome.rolled_back).collect();
    let percentile = |metric: fn(&Outcome) -> u64, percent: usize| {
        let mut values: Vec<u64> = detected_outcomes.iter().map(|outcome| metric(outcome)).collect();
        values.sort_unstable();
        values.get((values.len() * percent / 100).min(values.len().saturating_sub(1))).copied()
    };
    json!({
        "what": label,
        "deployments": outcomes.len(),
        "taken_back": detected_outcomes.len(),
        "median_requests": percentile(|outcome| outcome.requests, 50),
        "p95_requests": percentile(|outcome| outcome.requests, 95),
        "median_seconds": percentile(|outcome| outcome.seconds, 50),
        "p95_seconds": percentile(|outcome| outcome.seconds, 95),
    })
}
