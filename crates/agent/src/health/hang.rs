//! Detects hung instances. An instance is hung if it responds to none of its pending requests and a health
//! check also times out.
//!
//! An application that is only slow on some requests still passes its health check. Hang detection does not
//! affect readiness.

use std::net::SocketAddr;
use std::time::Duration;

use temps_core::nodes::assignment::InstanceTask;
use temps_core::routing::table::EdgeReport;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::probe;
use crate::runtime::Runtime;

/// Minimum interval between the extra health checks that detect a hang.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Calls `report` whenever an instance hangs or recovers. Never returns.
pub(crate) async fn watch_for_hang(
    task: &InstanceTask,
    address: Option<SocketAddr>,
    mut edge_reports: watch::Receiver<EdgeReport>,
    runtime: &dyn Runtime,
    report: impl Fn(bool),
) {
    let (Some(health), Some(address)) = (&task.health, address) else { return std::future::pending().await };
    let is_stalled = |edge_report: &EdgeReport| edge_report.stalled_instances.contains(&task.instance.id);
    let mut is_hung = task.instance.hung;
    while is_hung || edge_reports.wait_for(is_stalled).await.is_ok() {
        let started_at = Instant::now();
        let result = probe::check(address, None, &task.host, health, task.process.protocol).await;
        let timed_out = !result.passed && started_at.elapsed() >= Duration::from_millis(health.timeout);
        let was_paused = runtime.was_paused_since(task.instance.environment, started_at.into_std());
        let is_busy = edge_reports.borrow().busy_instances.contains(&task.instance.id);
        let is_hung_now =
            timed_out && !was_paused && !is_busy && (is_hung || is_stalled(&edge_reports.borrow()));
        if is_hung_now != is_hung {
            is_hung = is_hung_now;
            report(is_hung);
        }
        sleep_until(started_at + MIN_CHECK_INTERVAL).await;
    }
    std::future::pending().await
}
