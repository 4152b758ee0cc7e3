//! The task that records edge reports once per second.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use temps_core::routing::table::EdgeReport;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::history::History;

/// Seconds between flushes, which bounds the data lost if this process is killed. A machine crash also loses
/// whatever the kernel has not written to disk, typically half a minute of data.
const FLUSH_INTERVAL_SECS: u64 = 5;

impl History {
    /// Records the edge's latest metrics report at the end of each wall-clock second. On `shutdown`, writes
    /// all series to disk and returns. `on_flush` receives the result of each periodic write.
    ///
    /// The edge reports several times per second. The peak number of in-flight requests is taken from all of
    /// these reports, not only from the last one.
    pub async fn run(
        self: Arc<Self>,
        mut reports: watch::Receiver<EdgeReport>,
        on_flush: impl Fn(io::Result<()>),
        shutdown: CancellationToken,
    ) {
        loop {
            let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            // Recompute the delay from the wall clock each time, because the clock may be adjusted.
            let delay = Duration::from_secs(1) - Duration::from_nanos(since_epoch.subsec_nanos().into());
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                () = self.observe_reports(&mut reports) => {}
                () = shutdown.cancelled() => break,
            }
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            self.record(&reports.borrow(), now);
            // Flush new series immediately, or their start time would be lost in a crash.
            if now.is_multiple_of(FLUSH_INTERVAL_SECS) || self.has_unwritten_series() {
                let error = self.run_blocking(History::flush).await.flatten();
                on_flush(error.map_or(Ok(()), Err));
            }
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        self.record(&reports.borrow(), now);
        self.run_blocking(History::close).await;
    }

    /// Observes every report until the future is dropped.
    async fn observe_reports(&self, reports: &mut watch::Receiver<EdgeReport>) {
        while reports.changed().await.is_ok() {
            self.observe(&reports.borrow_and_update());
        }
        // The sender was dropped, so no more reports will arrive.
        std::future::pending().await
    }

    async fn run_blocking<T: Send + 'static>(self: &Arc<Self>, write: fn(&History) -> T) -> Option<T> {
        let history = Arc::clone(self);
        // This only fails while the runtime shuts down.
        tokio::task::spawn_blocking(move || write(&history)).await.ok()
    }
}
