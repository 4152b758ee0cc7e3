use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{FutureExt, StreamExt, stream};
use temps_core::command::{LOG_FORMAT, Observation};
use temps_core::model::{
    DeploymentId, DesiredState, EnvironmentId, ErrorLines, Excuse, ObservedState, Phase, ReleaseId,
};
use tokio::sync::oneshot;

use super::Harness;
use super::delta_bases::{deploy, state_after};
use crate::logs::{LogLine, Source};
use crate::testing::fakes::run_info;
use crate::testing::instance_task;

#[tokio::test]
async fn slow_log_is_read_by_one_count_at_a_time_and_reported_even_after_its_worker_has_left() {
    let mut worker = instance_task(DesiredState::Run, ObservedState::Starting);
    (worker.process.http, worker.health) = (false, None);
    let mut harness = Harness::with_running_instance(worker, run_info("first", None)).await;
    let mut state = state_after([deploy(("shop", "a"))]);
    state.deployments.get_mut(&DeploymentId(1)).unwrap().phase = Phase::Watching;
    *harness.ledger.state.lock() = Arc::new(state);
    harness.reconciler.assignment.log_format = LOG_FORMAT;
    harness.reconciler.assignment.monitored_releases = [(EnvironmentId(1), [ReleaseId(1)].into())].into();
    let (line_tx, line_rx) = oneshot::channel();
    let slow_log = line_rx.map(|line| Ok(line.unwrap())).into_stream().boxed();
    harness.runtime.log_streams.lock().extend([slow_log, stream::pending().boxed()]);

    tokio::time::pause();
    for minutes in 0..3 {
        harness.reconciler.count_error_lines(Instant::now() + Duration::from_secs(60 * minutes));
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
    tokio::time::resume();
    assert_eq!(harness.runtime.log_streams.lock().len(), 1, "only one count has started");

    harness.reconciler.assignment.instances.clear();
    harness.reconciler.count_error_lines(Instant::now());
    let (at, bytes) = (temps_ledger::wall_clock(), "ERROR job failed".into());
    line_tx.send(LogLine { at, source: Source::Err, is_complete: true, bytes }).unwrap();
    let is_count = |o: &Observation| matches!(o, Observation::ErrorLines { lines, .. } if lines.count == 1);
    harness.run_until("the count is reported", |h| h.ledger.observations().iter().any(is_count)).await;
}

#[tokio::test]
async fn lines_of_an_excuse_do_not_hide_later_ones() {
    let mut worker = instance_task(DesiredState::Run, ObservedState::Starting);
    (worker.process.http, worker.health, worker.instance.deployment) = (false, None, Some(DeploymentId(1)));
    let mut harness = Harness::with_running_instance(worker, run_info("first", None)).await;
    let mut state = state_after([deploy(("shop", "a"))]);
    state.deployments.get_mut(&DeploymentId(1)).unwrap().phase = Phase::Watching;
    state.environments.get_mut(&EnvironmentId(1)).unwrap().excuse = Some(Excuse { since: 0, until: 50_000 });
    state.clock = 90_000;
    *harness.ledger.state.lock() = Arc::new(state);
    harness.reconciler.assignment.monitored_releases = [(EnvironmentId(1), [ReleaseId(1)].into())].into();
    let error_line = |age| {
        let (at, bytes) = (temps_ledger::wall_clock() - age, "ERROR job failed".into());
        Ok(LogLine { at, source: Source::Err, is_complete: true, bytes })
    };
    let log = std::iter::repeat_n(60_000, 1_980).chain([0; 20]).map(error_line);
    harness.runtime.log_streams.lock().extend([stream::iter(log).boxed()]);

    harness.reconciler.count_error_lines(Instant::now());
    let expected = ErrorLines { count: 20, duration: 30_000 };
    let is_count = |o: &Observation| matches!(o, Observation::ErrorLines { lines, .. } if *lines == expected);
    harness.run_until("the count is reported", |h| h.ledger.observations().iter().any(is_count)).await;
}
