//! Tests the recorder task with the real clock and an edge restart.

#![allow(clippy::unwrap_used, missing_docs)]

use std::sync::Arc;
use std::time::Duration;

use temps_core::history::{Resolution, Span};
use temps_core::model::{EnvironmentId, ReleaseId, Traffic, TrafficStats};
use temps_core::routing::table::EdgeReport;
use temps_history::History;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const E1: EnvironmentId = EnvironmentId(1);
const R3: ReleaseId = ReleaseId(3);
/// Only guards against a hang, so it is far longer than any wait on a busy machine.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

fn report(counter_epoch: u64, requests: u64) -> EdgeReport {
    let traffic = Traffic { requests, ..Traffic::default() };
    let traffic = [(E1, TrafficStats { traffic, ..TrafficStats::default() })].into();
    EdgeReport { pid: 1, counter_epoch, traffic, ..EdgeReport::default() }
}

fn in_flight_report(n: u64) -> EdgeReport {
    EdgeReport { in_flight_by_release: [(E1, [(R3, n)].into())].into(), ..report(7, 0) }
}

fn total_requests(history: &History) -> u64 {
    let span = Span { from: 0, to: u64::MAX, step: Resolution::Second };
    history.query_environment(E1, span).traffic.iter().map(|point| point.value.requests).sum()
}

/// Waits until the recorded total equals `requests`.
async fn wait_for_total(history: &History, requests: u64) {
    let poll_future = async {
        while total_requests(history) != requests {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let result = tokio::time::timeout(HANG_TIMEOUT, poll_future).await;
    assert!(result.is_ok(), "{} requests, expected {requests}", total_requests(history));
}

#[tokio::test]
async fn records_counts_of_two_edges_across_restart() {
    let dir = tempfile::tempdir().unwrap();
    let history = Arc::new(History::open(dir.path().to_owned()).unwrap());
    let (report_tx, reports) = watch::channel(EdgeReport::default());
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(Arc::clone(&history).run(reports, Result::unwrap, shutdown.clone()));
    // These requests predate the first report.
    report_tx.send_replace(report(7, 1_000));
    let wait_for_series = async {
        // The series exists once its first report has been recorded.
        while history
            .query_environment(E1, Span { from: 0, to: u64::MAX, step: Resolution::FiveMinutes })
            .traffic
            .is_empty()
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(HANG_TIMEOUT, wait_for_series).await.unwrap();
    assert_eq!(total_requests(&history), 0);
    report_tx.send_replace(report(7, 1_030));
    wait_for_total(&history, 30).await;
    // A new edge process starts, whose count already exceeds that of the old one.
    report_tx.send_replace(report(8, 2_000));
    wait_for_total(&history, 2_030).await;
    shutdown.cancel();
    task.await.unwrap();
    assert_eq!(total_requests(&History::open(dir.path().to_owned()).unwrap()), 2_030);
}

#[tokio::test]
async fn captures_sub_second_in_flight_peaks() {
    let dir = tempfile::tempdir().unwrap();
    let history = Arc::new(History::open(dir.path().to_owned()).unwrap());
    let (report_tx, reports) = watch::channel(EdgeReport::default());
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(Arc::clone(&history).run(reports, Result::unwrap, shutdown.clone()));
    let peak = || {
        let history_data =
            history.query_environment(E1, Span { from: 0, to: u64::MAX, step: Resolution::FiveMinutes });
        history_data.in_flight.get(&R3).into_iter().flatten().map(|point| point.value.0).max()
    };
    // The edge reports several times per second. The count is mostly 2, with brief spikes to 7.
    for n in [2, 2, 7].into_iter().cycle().take(3_000) {
        report_tx.send_replace(in_flight_report(n));
        tokio::time::sleep(Duration::from_millis(10)).await;
        if peak() == Some(7) {
            break;
        }
    }
    assert_eq!(peak(), Some(7));
    drop(report_tx);
    shutdown.cancel();
    task.await.unwrap();
}
