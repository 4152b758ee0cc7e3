//! Tests with a container engine that hangs, loses containers, or is shared with other clients.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use temps_core::model::{DesiredState, Exit, Health, ObservedState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

use super::{Harness, I7, worker_task};
use crate::local::LifecycleStage;
use crate::runtime::{RunState, StartError};
use crate::testing::fakes::run_info;
use crate::testing::{WAIT_TIMEOUT, instance_task};

/// Spawns a server that responds 200 to every request, and returns its address.
async fn spawn_app() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("local address").to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = [0; 1024];
            let _ = stream.read(&mut head).await;
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
        }
    });
    address
}

/// Returns an address that refuses connections for as long as the socket exists.
fn refusing_address() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = socket.local_addr().expect("local address").to_string();
    (socket, address)
}

#[tokio::test]
async fn hung_engine_does_not_change_instance_state() {
    let mut harness = Harness::with_running_instance(
        worker_task(DesiredState::Run, ObservedState::Ready),
        run_info("first", None),
    )
    .await;
    harness.runtime.is_hung.store(true, Ordering::SeqCst);
    for _ in 0..5 {
        harness.runtime.notify_changed();
        harness.run_for(Duration::from_millis(200)).await;
    }
    assert!(matches!(
        harness.local_instance().expect("the instance is tracked").stage,
        LifecycleStage::Up(..)
    ));
    assert!(harness.view.borrow().down.is_empty() && harness.view.borrow().unready.is_empty());
    assert_eq!(harness.last_report(), None);
    harness.runtime.is_hung.store(false, Ordering::SeqCst);
    harness.runtime.mark_exited(I7, Exit { code: Some(3), ..Exit::default() });
    harness.run_until("instance exited", |h| h.exit().is_some_and(|e| e.code == Some(3))).await;
}

#[tokio::test]
async fn does_not_report_or_start_instances_before_first_listing() {
    let mut harness = Harness::new();
    harness.runtime.is_hung.store(true, Ordering::SeqCst);
    harness.assign(worker_task(DesiredState::Run, ObservedState::Ready));
    harness.reconciler.initialize();
    harness.run_until("the node reports its own status", |h| !h.ledger.observations().is_empty()).await;
    harness.run_for(Duration::from_millis(300)).await;
    assert_eq!(harness.last_report(), None);
    assert!(!harness.view.borrow().is_initialized);
    harness.assign(worker_task(DesiredState::Run, ObservedState::Pending));
    harness.run_for(Duration::from_millis(300)).await;
    assert_eq!(harness.runtime.calls(), [] as [&str; 0]);
    harness.runtime.is_hung.store(false, Ordering::SeqCst);
    harness.run_until("instance started", |h| h.runtime.call_count("start i7") == 1).await;
}

#[tokio::test]
async fn new_address_is_routed_to_and_checked_immediately() {
    check_new_address(WAIT_TIMEOUT).await;
}

#[tokio::test]
#[ignore = "timed"]
async fn new_address_is_routed_to_and_checked_immediately_timed() {
    check_new_address(Duration::from_secs(2)).await;
}

async fn check_new_address(time_limit: Duration) {
    let (_socket, dead_address) = refusing_address();
    let mut task = instance_task(DesiredState::Run, ObservedState::Starting);
    task.health = Some(Health { interval: 50, timeout: 60_000, ..Health::default() });
    let mut harness = Harness::with_running_instance(task, run_info("first", Some(&dead_address))).await;
    harness
        .run_until("a failed check", |h| h.local_instance().is_some_and(|l| l.health.last_check.is_some()))
        .await;
    assert_eq!(harness.view.borrow().endpoints[&I7].address, dead_address);

    let address = spawn_app().await;
    harness.runtime.set_state(I7, RunState::Running(run_info("first", Some(&address))));
    harness.runtime.notify_changed();
    let started_at = Instant::now();
    harness.run_until("new address published", |h| h.view.borrow().endpoints[&I7].address == address).await;
    assert!(started_at.elapsed() < time_limit, "{:?}", started_at.elapsed());
    harness
        .run_until("instance ready", |h| {
            h.local_instance().is_some_and(|l| l.health.observed == ObservedState::Ready)
        })
        .await;
    assert_eq!(harness.runtime.call_count("stop i7"), 0);
    harness
        .run_until("readiness reported", |h| h.last_report().is_some_and(|t| t.0 == ObservedState::Ready))
        .await;
}

#[tokio::test]
async fn instance_without_address_is_down_until_it_gets_one() {
    let address = spawn_app().await;
    let mut task = instance_task(DesiredState::Run, ObservedState::Ready);
    task.instance.endpoint = run_info("first", Some(&address)).endpoint;
    let mut harness = Harness::with_running_instance(task, run_info("first", Some(&address))).await;
    harness.runtime.set_state(I7, RunState::Running(run_info("first", None)));
    harness.runtime.notify_changed();
    harness.run_until("instance marked down", |h| h.view.borrow().down.contains(&I7)).await;
    harness.runtime.set_state(I7, RunState::Running(run_info("first", Some(&address))));
    harness.runtime.notify_changed();
    harness.run_until("endpoint restored", |h| h.view.borrow().endpoints.contains_key(&I7)).await;
    assert!(harness.view.borrow().down.is_empty());
}

#[tokio::test]
async fn externally_restarted_instance_is_stopped_and_not_counted_as_crash() {
    let mut harness = Harness::with_running_instance(
        worker_task(DesiredState::Run, ObservedState::Ready),
        run_info("first", None),
    )
    .await;
    harness.runtime.set_state(I7, RunState::Running(run_info("second", None)));
    harness.runtime.notify_changed();
    harness.run_until("instance marked down", |h| h.view.borrow().down.contains(&I7)).await;
    harness.run_until("instance exited", |h| h.exit().is_some()).await;
    assert_eq!(harness.runtime.call_count("stop i7"), 1);
    let exit = harness.exit().expect("instance exited");
    assert!(exit.external_cause && !exit.requested && exit.error.is_some(), "{exit:?}");
    harness
        .run_until("exit reported", |h| h.last_report().is_some_and(|t| t.0 == ObservedState::Exited))
        .await;
    assert_eq!(harness.runtime.call_count("start i7"), 0);
}

#[tokio::test]
async fn reported_exit_survives_external_restart() {
    let mut harness = Harness::with_running_instance(
        worker_task(DesiredState::Run, ObservedState::Ready),
        run_info("first", None),
    )
    .await;
    harness.runtime.mark_exited(I7, Exit { code: Some(3), ..Exit::default() });
    harness.run_until("instance exited", |h| h.exit().is_some()).await;
    harness.runtime.set_state(I7, RunState::Running(run_info("second", None)));
    harness.runtime.notify_changed();
    harness.run_until("instance stopped", |h| h.runtime.call_count("stop i7") == 1).await;
    harness.run_until("instance exited", |h| h.exit().is_some()).await;
    assert_eq!(harness.exit().map(|e| (e.code, e.external_cause)), Some((Some(3), false)));
    assert!(
        !harness
            .ledger
            .observations()
            .iter()
            .any(|observation| format!("{observation:?}").contains("second"))
    );
}

#[tokio::test]
async fn stops_incarnation_unknown_to_the_cluster() {
    let (_socket, dead_address) = refusing_address();
    let mut task = instance_task(DesiredState::Run, ObservedState::Ready);
    task.instance.endpoint = run_info("first", Some(&dead_address)).endpoint;
    let mut harness = Harness::new();
    harness.runtime.set_state(I7, RunState::Running(run_info("second", Some(&dead_address))));
    harness.assign(task);
    harness.reconciler.initialize();
    harness.run_until("instance exited", |h| h.exit().is_some_and(|e| e.external_cause)).await;
    assert_eq!(harness.runtime.call_count("stop i7"), 1);
}

#[tokio::test]
async fn externally_removed_instance_is_not_counted_as_crash() {
    let mut harness = Harness::with_running_instance(
        worker_task(DesiredState::Run, ObservedState::Ready),
        run_info("first", None),
    )
    .await;
    harness.runtime.remove_from_listing(I7);
    harness.runtime.notify_changed();
    harness.run_until("instance exited", |h| h.exit().is_some()).await;
    let exit = harness.exit().expect("instance exited");
    assert!(exit.external_cause && !exit.requested && exit.error.is_some(), "{exit:?}");
    harness
        .run_until("exit reported", |h| h.last_report().is_some_and(|t| t.0 == ObservedState::Exited))
        .await;
}

#[tokio::test]
async fn reports_exit_status_of_instance_missing_from_listing() {
    let mut harness = Harness::with_running_instance(
        worker_task(DesiredState::Run, ObservedState::Ready),
        run_info("first", None),
    )
    .await;
    harness.runtime.remove_from_listing(I7);
    harness.runtime.notify_changed();
    harness
        .run_until("instance missing from listing", |h| {
            h.local_instance().is_some_and(|l| l.missing_from_listing)
        })
        .await;
    harness.runtime.mark_exited(I7, Exit { code: Some(3), ..Exit::default() });
    harness.run_until("instance exited", |h| h.exit().is_some()).await;
    assert_eq!(harness.exit().map(|e| (e.code, e.external_cause)), Some((Some(3), false)));
}

#[tokio::test]
async fn exited_instance_is_down_before_its_status_is_known() {
    let mut harness = Harness::with_running_instance(
        worker_task(DesiredState::Run, ObservedState::Ready),
        run_info("first", None),
    )
    .await;
    harness.runtime.mark_stopped(I7);
    harness.run_until("instance marked down", |h| h.view.borrow().down.contains(&I7)).await;
    assert_eq!((harness.exit(), harness.last_report()), (None, None));
    harness.runtime.mark_exited(I7, Exit { code: Some(3), ..Exit::default() });
    harness.run_until("instance exited", |h| h.exit().is_some_and(|e| e.code == Some(3))).await;
}

#[tokio::test]
async fn retries_transient_start_error_and_reports_reason() {
    check_transient_start_error(WAIT_TIMEOUT).await;
}

#[tokio::test]
#[ignore = "timed"]
async fn retries_transient_start_error_and_reports_reason_timed() {
    check_transient_start_error(Duration::from_secs(4)).await;
}

async fn check_transient_start_error(time_limit: Duration) {
    let mut harness = Harness::new();
    for _ in 0..2 {
        let error = StartError::Unavailable("the engine does not answer".to_owned());
        harness.runtime.start_errors.lock().push_back(error);
    }
    harness.assign(worker_task(DesiredState::Run, ObservedState::Pending));
    harness.reconciler.initialize();
    harness.run_until("wait reason reported", |h| h.last_report().is_some()).await;
    let expected = (ObservedState::Pending, Some("waiting: the engine does not answer".to_owned()), None);
    assert_eq!(harness.last_report(), Some(expected));
    let started_at = Instant::now();
    harness
        .run_until("instance started", |h| matches!(h.local_instance(), Some(l) if l.running().is_some()))
        .await;
    assert!(started_at.elapsed() < time_limit, "{:?}", started_at.elapsed());
    harness
        .run_until("readiness reported", |h| h.last_report().is_some_and(|t| t.0 == ObservedState::Ready))
        .await;
    assert_eq!(harness.runtime.call_count("start i7"), 3);
}

#[tokio::test]
async fn removes_instance_stopped_during_start_backoff() {
    let mut harness = Harness::new();
    for _ in 0..100 {
        let error = StartError::Unavailable("the engine does not answer".to_owned());
        harness.runtime.start_errors.lock().push_back(error);
    }
    harness.assign(worker_task(DesiredState::Run, ObservedState::Pending));
    harness.reconciler.initialize();
    harness.run_until("first start attempt", |h| h.runtime.call_count("start i7") == 1).await;
    harness.assign(worker_task(DesiredState::Stop, ObservedState::Pending));
    harness
        .run_until("removal reported", |h| h.last_report().is_some_and(|t| t.0 == ObservedState::Gone))
        .await;
    assert_eq!(harness.runtime.call_count("remove i7"), 1);
}

#[tokio::test]
async fn reports_real_exit_when_start_response_was_lost() {
    let mut harness = Harness::new();
    // The response to the first start request never arrived, and the instance exited before the second
    // request.
    let errors = [StartError::Unavailable("no answer".to_owned()), StartError::AlreadyExited];
    harness.runtime.start_errors.lock().extend(errors);
    harness.assign(worker_task(DesiredState::Run, ObservedState::Pending));
    harness.reconciler.initialize();
    harness.run_until("first start attempt", |h| h.runtime.call_count("start i7") == 1).await;
    harness.runtime.set_state(I7, RunState::Exited(Exit { code: Some(3), ..Exit::default() }));
    harness.run_until("instance exited", |h| h.exit().is_some()).await;
    assert_eq!(harness.exit().map(|e| (e.code, e.error)), Some((Some(3), None)));
}

#[tokio::test]
async fn one_off_instance_skips_health_checks_and_reports_exit() {
    let mut task = worker_task(DesiredState::Run, ObservedState::Pending);
    task.run_once = true;
    let mut harness = Harness::new();
    harness.assign(task);
    harness.reconciler.initialize();
    harness.run_until("start reported", |h| h.last_report().is_some()).await;
    harness.run_for(Duration::from_millis(300)).await;
    assert_eq!(harness.last_report().map(|t| t.0), Some(ObservedState::Starting));
    let exit = Exit { code: Some(0), log_tail: vec!["migrated".to_owned()], ..Exit::default() };
    harness.runtime.mark_exited(I7, exit.clone());
    harness
        .run_until("exit reported", |h| h.last_report().is_some_and(|t| t.0 == ObservedState::Exited))
        .await;
    assert_eq!(harness.last_report().and_then(|t| t.2), Some(exit));
    assert_eq!(harness.runtime.call_count("start i7"), 1);
}

#[tokio::test]
async fn check_command_decides_readiness_unless_engine_hangs() {
    let mut task = worker_task(DesiredState::Run, ObservedState::Starting);
    task.process.check = Some("am-i-well".to_owned());
    let health = Health { interval: 50, timeout: 60_000, start_period: 0, ..Health::default() };
    task.health = Some(Health { unhealthy_threshold: 2, ..health });
    let mut harness = Harness::with_running_instance(task, run_info("first", None)).await;
    harness
        .run_until("instance ready", |h| {
            h.local_instance().is_some_and(|l| l.health.observed == ObservedState::Ready)
        })
        .await;
    assert!(harness.runtime.call_count("check i7 am-i-well") >= 2);
    let fail_checks = |harness: &Harness, times: usize| {
        let mut check_errors = harness.runtime.check_errors.lock();
        check_errors.extend(std::iter::repeat_n("no queue".to_owned(), times));
    };
    *harness.runtime.problem.lock() = Some("it hangs".to_owned());
    fail_checks(&harness, 5);
    let initial_call_count = harness.runtime.calls().len();
    harness.run_until("five checks failed", |h| h.runtime.calls().len() >= initial_call_count + 5).await;
    assert_eq!(harness.local_instance().map(|l| l.health.observed), Some(ObservedState::Ready));
    *harness.runtime.problem.lock() = None;
    fail_checks(&harness, 1_000);
    harness.run_until("instance marked unready", |h| h.view.borrow().unready.contains(&I7)).await;
    assert_eq!(
        harness.local_instance().and_then(|l| l.health.last_check.clone()).as_deref(),
        Some("no queue")
    );
}
