//! How a member learns of commits. openraft sends a message for each, which doubles the messages of a client that writes one
//! entry after another. In a busy log the next entries bring that news instead. Otherwise it goes out at once.

use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout_at};

use crate::types::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// How long the news of a commit waits for entries.
pub(crate) const SOON: Duration = Duration::from_millis(1);

/// The log is busy once entries came soon after so many commits in a row. A client that writes through a follower waits for
/// the news of its commit before it writes again, and is held up once in so many writes at most.
const BUSY: u64 = 16;

/// The requests to send. In a busy log, one without entries is left out where another follows within `soon`.
///
/// openraft matches answers with requests by their last entry, so it misses no answer.
pub(crate) fn piggybacked(
    requests: impl Stream<Item = Request> + Send + Unpin,
    soon: Duration,
) -> impl Stream<Item = Request> + Send {
    let commits = Commits { requests: requests.fuse(), soon, committed: None, in_a_row: 0 };
    futures_util::stream::unfold(commits, |mut commits| async move { Some((commits.next().await?, commits)) })
}

struct Commits<S> {
    requests: Fuse<S>,
    soon: Duration,
    /// When there was a commit that no entries have followed yet.
    committed: Option<Instant>,
    /// After how many commits in a row entries came soon.
    in_a_row: u64,
}

impl<S: Stream<Item = Request> + Unpin> Commits<S> {
    async fn next(&mut self) -> Option<Request> {
        let mut request = self.requests.next().await?;
        while request.entries.is_empty() {
            let until = *self.committed.get_or_insert_with(Instant::now) + self.soon;
            if self.in_a_row < BUSY {
                return Some(request);
            }
            match timeout_at(until, self.requests.next()).await {
                Ok(Some(newer)) => request = newer,
                Ok(None) | Err(_) => self.in_a_row = 0,
            }
        }
        if let Some(committed) = self.committed.take() {
            self.in_a_row = if committed.elapsed() < self.soon { self.in_a_row + 1 } else { 0 };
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

    use super::{BUSY, Request, SOON, piggybacked};
    use crate::types::{LogEntry, LogId, TypeConfig, Vote};

    const LONG: Duration = Duration::from_secs(60);

    fn id(index: u64) -> LogId {
        LogId::new(LeaderIdOf::<TypeConfig> { term: 1, node_id: 1 }, index)
    }

    /// What openraft sends for writes that come one after another: the entry, and then its commit.
    fn writes(count: u64) -> stream::Iter<std::vec::IntoIter<Request>> {
        let request = |committed, entries| Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(committed)),
            entries,
            leader_commit: Some(id(committed)),
        };
        let write = |n| [request(n - 1, vec![LogEntry::new_blank(id(n))]), request(n, Vec::new())];
        stream::iter((1..=count).flat_map(write).collect::<Vec<_>>())
    }

    #[tokio::test]
    async fn the_commits_of_a_few_writes_are_told_at_once() {
        let sent = piggybacked(writes(3).chain(stream::pending()), LONG);
        assert_eq!(sent.take(6).count().now_or_never(), Some(6));
    }

    #[tokio::test]
    async fn a_busy_log_sends_every_entry_and_few_other_messages() {
        let sent: Vec<_> = piggybacked(writes(100), LONG).collect().await;
        assert!(sent.iter().flat_map(|request| &request.entries).map(|entry| entry.log_id.index).eq(1..=100));
        assert_eq!(sent.len() as u64, 100 + BUSY + 1);
        assert_eq!(sent.last().unwrap().leader_commit, Some(id(100)));
    }

    #[tokio::test]
    async fn the_last_commit_is_told_although_nothing_follows() {
        let sent = piggybacked(writes(100).chain(stream::pending()), SOON);
        let told = sent.any(|request| std::future::ready(request.leader_commit == Some(id(100))));
        assert_eq!(tokio::time::timeout(LONG, told).await, Ok(true));
    }
}
