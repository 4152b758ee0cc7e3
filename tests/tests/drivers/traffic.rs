//! Deploys real workers and servers while they are busy.

use temps_tests::error::Result;

use crate::driver::{check_listed, dictionary_keys, run};

#[test]
#[ignore = "timed"]
fn workers_local_timed() -> Result {
    run("traffic/run", &["workers-local"])
}

#[test]
#[ignore = "timed"]
fn workers_containers_timed() -> Result {
    run("traffic/run", &["workers-containers"])
}

#[test]
#[ignore = "timed"]
fn grpc_timed() -> Result {
    run("traffic/run", &["grpc"])
}

#[test]
#[ignore = "timed"]
fn uploads_timed() -> Result {
    run("traffic/run", &["uploads"])
}

#[test]
#[ignore = "timed"]
fn streams_timed() -> Result {
    run("traffic/run", &["streams"])
}

#[test]
#[ignore = "timed"]
fn slow_report_timed() -> Result {
    run("traffic/run", &["slow-report"])
}

#[test]
#[ignore = "timed"]
fn failing_jobs_timed() -> Result {
    run("traffic/run", &["failing-jobs"])
}

#[test]
fn every_scenario_has_a_test() -> Result {
    check_listed(include_str!("traffic.rs"), &dictionary_keys("traffic/main.py", "SCENARIOS")?)
}
