//! Deploys real workers and servers while they are busy.

use temps_tests::error::Result;

use crate::driver::{check_listed, dictionary_keys, run};

#[test]
#[ignore = "slow"]
fn workers_local() -> Result {
    run("traffic/run", &["workers-local"])
}

#[test]
#[ignore = "needs Docker"]
fn workers_containers() -> Result {
    run("traffic/run", &["workers-containers"])
}

#[test]
#[ignore = "slow"]
fn grpc() -> Result {
    run("traffic/run", &["grpc"])
}

#[test]
#[ignore = "slow"]
fn uploads() -> Result {
    run("traffic/run", &["uploads"])
}

#[test]
#[ignore = "timed"]
fn streams_timed() -> Result {
    run("traffic/run", &["streams"])
}

#[test]
#[ignore = "slow"]
fn slow_report() -> Result {
    run("traffic/run", &["slow-report"])
}

#[test]
#[ignore = "slow"]
fn failing_jobs() -> Result {
    run("traffic/run", &["failing-jobs"])
}

#[test]
fn every_scenario_has_a_test() -> Result {
    check_listed(include_str!("traffic.rs"), &dictionary_keys("traffic/main.py", "SCENARIOS")?)
}
