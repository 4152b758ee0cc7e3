//! The result of a search: the newest matches, and where the earlier ones begin.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use temps_core::model::NodeId;
use temps_core::text::log_level::LogLevel;
use temps_core::text::log_stream::LogStream;

use crate::group::Origin;
use crate::line::Nanos;

/// A page ends early once its lines have this size.
const MAX_PAGE_BYTES: usize = 8 << 20;
/// The memory that a line needs besides its text.
const LINE_OVERHEAD_BYTES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    pub at: Nanos,
    pub stream: LogStream,
    pub level: LogLevel,
    #[serde(with = "serde_bytes")]
    pub text: Vec<u8>,
}

/// A matching entry with its context, or a notice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hit {
    /// The time of the entry's first line.
    pub at: Nanos,
    /// Set by the node that merges the pages.
    pub node: NodeId,
    pub origin: Origin,
    pub lines: Vec<Line>,
}

impl Hit {
    #[must_use]
    pub fn notice(at: Nanos, origin: Origin, text: &str) -> Self {
        let text = format!("temps: {text}").into_bytes();
        let lines = vec![Line { at, stream: LogStream::Notice, level: LogLevel::Other, text }];
        Self { at, node: NodeId::default(), origin, lines }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.lines.iter().map(|line| LINE_OVERHEAD_BYTES + line.text.len()).sum()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub hits: Vec<Hit>,
    /// What is missing, and why. Notices do not count towards the limit.
    pub notices: Vec<Hit>,
    /// If earlier matches may exist, the page has only those from this time on.
    pub start: Option<Nanos>,
}

impl Page {
    /// Adds the page of another node. Call [`Page::keep_newest`] afterwards.
    pub fn merge(&mut self, node: NodeId, other: Self) {
        self.hits.extend(other.hits.into_iter().map(|hit| Hit { node, ..hit }));
        self.notices.extend(other.notices.into_iter().map(|hit| Hit { node, ..hit }));
        self.start = self.start.max(other.start);
    }

    /// Keeps the newest `limit` hits, and those with the same time as the oldest of them, which the next page
    /// would not have.
    pub fn keep_newest(&mut self, limit: usize) {
        let start = self.start.unwrap_or_default();
        self.hits.retain(|hit| hit.at >= start);
        self.hits.sort_by_key(|hit| Reverse(hit.at));
        let mut bytes = 0;
        let fits = |hit: &&Hit| {
            let fits = bytes < MAX_PAGE_BYTES;
            bytes += hit.bytes();
            fits
        };
        let oldest_kept =
            self.hits.iter().take(limit).take_while(fits).last().map_or(Nanos::MAX, |hit| hit.at);
        if self.hits.last().is_some_and(|oldest| oldest.at < oldest_kept) {
            self.hits.retain(|hit| hit.at >= oldest_kept);
            self.start = Some(oldest_kept);
        }
    }

    /// Whether it is time for [`Page::keep_newest`]. `added_bytes` is the size of the hits since the last call.
    pub(crate) fn is_overfull(&self, limit: usize, added_bytes: usize) -> bool {
        self.hits.len() > 2 * limit || added_bytes > MAX_PAGE_BYTES
    }
}
