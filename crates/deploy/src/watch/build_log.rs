//! Streams a build log from any reachable node.
//!
//! If the connection breaks, streaming resumes from another node without repeating any line.

use std::time::{Duration, Instant};

use temps_wire::client::{Client, ClientError};
use temps_wire::proto::{BuildLogRequest, LogLine};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::connection::is_outage;

/// Delay before reopening a broken stream, or before polling again for a log that does not exist yet.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// How long to keep trying to reopen a broken stream.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const READ_AHEAD_LINES: usize = 256;

#[derive(Clone, Copy, Debug)]
pub struct BuildLogQuery {
    pub deployment: u64,
    pub follow: bool,
    /// Number of lines to read from the end of the log; 0 for all.
    pub tail: u32,
    /// Whether to wait for a log that does not exist yet.
    pub wait_for_start: bool,
}

/// A stream of build log lines. If the stream fails, the last item is the error.
#[derive(Debug)]
pub struct BuildLog {
    lines: mpsc::Receiver<Result<LogLine, ClientError>>,
    reader_task: JoinHandle<()>,
    pub(super) is_finished: bool,
}

impl BuildLog {
    pub fn open(client: &Client, query: BuildLogQuery) -> Self {
        let (sender, lines) = mpsc::channel(READ_AHEAD_LINES);
        let reader_task = tokio::spawn(read_log(client.clone(), query, sender));
        Self { lines, reader_task, is_finished: false }
    }

    /// Returns the next line. This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<LogLine, ClientError>> {
        let line = self.lines.recv().await;
        self.is_finished = line.is_none();
        line
    }
}

impl Drop for BuildLog {
    fn drop(&mut self) {
        self.reader_task.abort();
    }
}

/// Position of the last line returned from a log.
#[derive(Clone, Debug, Default)]
struct Cursor {
    node: String,
    /// Timestamp of the last returned line. Timestamps are not unique, so `count_at_time` counts the returned
    /// lines with this timestamp.
    wall_ms: u64,
    count_at_time: usize,
}

impl Cursor {
    fn advance(&mut self, line: &LogLine) {
        let is_same_time = line.wall_ms == self.wall_ms;
        self.count_at_time = if is_same_time { self.count_at_time + 1 } else { 1 };
        self.wall_ms = line.wall_ms;
        self.node.clone_from(&line.node);
    }

    /// Returns whether the next line of a reopened log is before this position. Call it on a copy, because it counts
    /// the position's lines down.
    fn is_duplicate(&mut self, line: &LogLine) -> bool {
        // If the build restarted on another node, its log is new, so nothing needs to be skipped.
        if line.node != self.node || line.wall_ms > self.wall_ms {
            *self = Self::default();
            return false;
        }
        if line.wall_ms < self.wall_ms {
            return true;
        }
        let is_duplicate = self.count_at_time > 0;
        self.count_at_time = self.count_at_time.saturating_sub(1);
        is_duplicate
    }
}

async fn read_log(client: Client, query: BuildLogQuery, sender: mpsc::Sender<Result<LogLine, ClientError>>) {
    let mut cursor: Option<Cursor> = None;
    let mut failing_since: Option<Instant> = None;
    loop {
        let request = BuildLogRequest {
            deployment: query.deployment,
            follow: query.follow,
            // After a reconnect, read the log from its start, so that lines that were already returned can be
            // counted and skipped.
            tail: if cursor.is_some() { 0 } else { query.tail },
        };
        let error = match client.call(|mut api| async move { api.build_log(request).await }).await {
            Ok(mut lines) => {
                let mut filter = cursor.clone();
                loop {
                    match lines.message().await {
                        Ok(Some(line)) => {
                            failing_since = None;
                            if filter.as_mut().is_some_and(|filter| filter.is_duplicate(&line)) {
                                continue;
                            }
                            cursor.get_or_insert_default().advance(&line);
                            if sender.send(Ok(line)).await.is_err() {
                                return;
                            }
                        }
                        Ok(None) => return,
                        Err(status) => break ClientError::from(status),
                    }
                }
            }
            Err(error) => error,
        };
        let outage_start = *failing_since.get_or_insert_with(Instant::now);
        let should_retry = match &error {
            error if is_outage(error) => outage_start.elapsed() < RECONNECT_TIMEOUT,
            ClientError::NotFound { .. } => query.wait_for_start,
            _ => false,
        };
        if !should_retry {
            // Sending fails only if the receiver was dropped.
            let _ = sender.send(Err(error)).await;
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::LogLine;

    use super::Cursor;

    fn line(node: &str, wall_ms: u64) -> LogLine {
        LogLine { node: node.to_owned(), wall_ms, ..LogLine::default() }
    }

    #[test]
    fn reopened_log_resumes_after_last_line() {
        let mut cursor = Cursor::default();
        for wall_ms in [1, 2, 2] {
            cursor.advance(&line("n1", wall_ms));
        }
        let mut same_node_filter = cursor.clone();
        let duplicate_flags: Vec<bool> =
            [1, 2, 2, 2, 3].iter().map(|ms| same_node_filter.is_duplicate(&line("n1", *ms))).collect();
        assert_eq!(duplicate_flags, [true, true, true, false, false]);
        let mut other_node_filter = cursor;
        assert!(
            !other_node_filter.is_duplicate(&line("n2", 1))
                && !other_node_filter.is_duplicate(&line("n2", 1))
        );
    }
}
