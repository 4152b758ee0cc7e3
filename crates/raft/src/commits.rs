//! Piggybacks commit notifications on log entries.
//!
//! openraft sends a message for each commit, which doubles the message count for sequential writes. Under
//! sustained writes, the next append request carries the commit index instead. Otherwise the notification is
//! sent immediately.

use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout_at};

use crate::types::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// How long a commit notification is held back so that it can be sent with the next log entries.
pub(crate) const PIGGYBACK_WINDOW: Duration = Duration::from_millis(1);

/// Piggybacking starts after this many consecutive commits were each promptly followed by new entries.
///
/// A client that writes through a follower waits for each commit notification before its next write. For such
/// a client, at most one in `BUSY_STREAK_THRESHOLD` writes is delayed.
const BUSY_STREAK_THRESHOLD: u64 = 16;

/// Filters outgoing requests. Under sustained writes, drops a commit-only request if another request follows
/// within `window`.
///
/// Dropping is safe, because openraft matches responses to requests by their last log entry.
pub(crate) fn piggyback_commits(
    requests: impl Stream<Item = Request> + Send + Unpin,
    window: Duration,
) -> impl Stream<Item = Request> + Send {
    let filter = CommitFilter { requests: requests.fuse(), window, committed_at: None, streak: 0 };
    futures_util::stream::unfold(filter, |mut filter| async move { Some((filter.next().await?, filter)) })
}

struct CommitFilter<S> {
    requests: Fuse<S>,
    window: Duration,
    /// Time of the first commit notification since log entries were last sent.
    committed_at: Option<Instant>,
    /// Number of consecutive commits that were followed by entries within `window`.
    streak: u64,
}

impl<S: Stream<Item = Request> + Unpin> CommitFilter<S> {
    async fn next(&mut self) -> Option<Request> {
        let mut request = self.requests.next().await?;
        while request.entries.is_empty() {
            let deadline = *self.committed_at.get_or_insert_with(Instant::now) + self.window;
            if self.streak < BUSY_STREAK_THRESHOLD {
                return Some(request);
            }
            match timeout_at(deadline, self.requests.next()).await {
                Ok(Some(newer)) => request = newer,
                Ok(None) | Err(_) => self.streak = 0,
            }
        }
        if let Some(committed_at) = self.committed_at.take() {
            self.streak = if committed_at.elapsed() < self.window { self.streak + 1 } else { 0 };
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::{FutureExt, StreamExt, stream};
    use openraft::alias::LeaderIdOf;
    use openraft::entry::RaftEntry;

    use super::{BUSY_STREAK_THRESHOLD, PIGGYBACK_WINDOW, Request, piggyback_commits};
    use crate::types::{LogEntry, LogId, TypeConfig, Vote};

    const LONG_WAIT: Duration = Duration::from_secs(60);

    fn log_id(index: u64) -> LogId {
        LogId::new(LeaderIdOf::<TypeConfig> { term: 1, node_id: 1 }, index)
    }

    /// Builds the requests that openraft sends for sequential writes: each entry, then its commit.
    fn sequential_writes(count: u64) -> stream::Iter<std::vec::IntoIter<Request>> {
        let request = |commit_index, entries| Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(commit_index)),
            entries,
            leader_commit: Some(log_id(commit_index)),
        };
        let write = |n| [request(n - 1, vec![LogEntry::new_blank(log_id(n))]), request(n, Vec::new())];
        stream::iter((1..=count).flat_map(write).collect::<Vec<_>>())
    }

    #[tokio::test(start_paused = true)]
    async fn sends_commits_immediately_when_not_busy() {
        let requests = piggyback_commits(sequential_writes(3).chain(stream::pending()), LONG_WAIT);
        assert_eq!(requests.take(6).count().now_or_never(), Some(6));
    }

    #[tokio::test(start_paused = true)]
    async fn busy_log_piggybacks_commits_on_entries() {
        let requests: Vec<_> = piggyback_commits(sequential_writes(100), LONG_WAIT).collect().await;
        assert!(
            requests.iter().flat_map(|request| &request.entries).map(|entry| entry.log_id.index).eq(1..=100)
        );
        assert_eq!(requests.len() as u64, 100 + BUSY_STREAK_THRESHOLD + 1);
        assert_eq!(requests.last().unwrap().leader_commit, Some(log_id(100)));
    }

    #[tokio::test(start_paused = true)]
    async fn sends_last_commit_when_no_entries_follow() {
        let requests = piggyback_commits(sequential_writes(100).chain(stream::pending()), PIGGYBACK_WINDOW);
        let last_commit_sent =
            requests.any(|request| std::future::ready(request.leader_commit == Some(log_id(100))));
        assert_eq!(tokio::time::timeout(LONG_WAIT, last_commit_sent).await, Ok(true));
    }
}
