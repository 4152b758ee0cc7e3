//! Counts requests by path in bounded memory. When the table is full, the less important half of the paths is added
//! to [`OTHER`]. The totals stay exact, and a path that is frequent, slow or failing keeps its own row.

use foldhash::HashMap;
use serde::{Deserialize, Serialize};
use temps_core::model::ReleaseId;

use super::OTHER;

/// What a request, a failure and a millisecond add to the importance of a path.
const REQUEST_SCORE: u64 = 16;
const FAILURE_SCORE: u64 = 1_024;
/// Each [`PathTable::drain`] takes this part of a score away.
const DECAY_DIVISOR: u64 = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathCounts {
    pub requests: u64,
    pub failed: u64,
    /// The total time until the responses began, in microseconds.
    pub micros: u64,
}

impl PathCounts {
    pub fn add(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.failed = self.failed.saturating_add(other.failed);
        self.micros = self.micros.saturating_add(other.micros);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathRow {
    pub path: String,
    /// `None` for requests that Temps could not deliver.
    pub release: Option<ReleaseId>,
    pub counts: PathCounts,
}

#[derive(Debug)]
pub struct PathTable {
    capacity: usize,
    paths: HashMap<Box<str>, Entry>,
}

#[derive(Debug, Default)]
struct Entry {
    score: u64,
    releases: Vec<(Option<ReleaseId>, PathCounts)>,
}

impl Entry {
    fn rank(&self) -> (bool, u64) {
        (self.releases.iter().any(|(_, counts)| counts.failed > 0), self.score)
    }

    fn add(&mut self, release: Option<ReleaseId>, counts: PathCounts) {
        let score = counts.requests.saturating_mul(REQUEST_SCORE).saturating_add(counts.micros / 1_000);
        self.score =
            self.score.saturating_add(score).saturating_add(counts.failed.saturating_mul(FAILURE_SCORE));
        match self.releases.iter_mut().rfind(|(known, _)| *known == release) {
            Some((_, sum)) => sum.add(counts),
            None => self.releases.push((release, counts)),
        }
    }
}

impl PathTable {
    /// Creates a table that holds at most `capacity` paths.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { capacity, paths: HashMap::default() }
    }

    pub fn add(&mut self, path: &str, release: Option<ReleaseId>, counts: PathCounts) {
        match self.paths.get_mut(path) {
            Some(entry) => entry.add(release, counts),
            None => self.insert(path).add(release, counts),
        }
    }

    /// Returns the counts since the last drain.
    pub fn rows(&self) -> impl Iterator<Item = PathRow> {
        self.paths.iter().flat_map(|(path, entry)| {
            entry.releases.iter().map(|&(release, counts)| PathRow {
                path: path.to_string(),
                release,
                counts,
            })
        })
    }

    /// Takes the counts out. The table remembers for a while which paths were important.
    pub fn drain(&mut self) -> Vec<PathRow> {
        let rows = self.rows().collect();
        self.paths.retain(|_, entry| {
            entry.releases.clear();
            entry.score -= entry.score.div_ceil(DECAY_DIVISOR);
            entry.score > 0
        });
        if self.paths.is_empty() {
            self.paths.shrink_to_fit();
        }
        rows
    }

    #[cold]
    fn insert(&mut self, path: &str) -> &mut Entry {
        if self.paths.len() >= self.capacity {
            let mut scores = Vec::from_iter(self.paths.values().map(Entry::rank));
            let half = scores.len() / 2;
            let (lower, &mut median, _) = scores.select_nth_unstable(half);
            // Many paths can have the median's score. Remove only as many of them as needed.
            let mut ties = 1 + lower.iter().filter(|score| **score == median).count();
            let mut is_minor = |entry: &Entry| {
                let is_tie = entry.rank() == median && ties > 0;
                ties -= usize::from(is_tie);
                entry.rank() < median || is_tie
            };
            let removed = Vec::from_iter(
                self.paths.extract_if(|_, entry| is_minor(entry)).flat_map(|(_, entry)| entry.releases),
            );
            let other = self.paths.entry(OTHER.into()).or_default();
            removed.into_iter().for_each(|(release, counts)| other.add(release, counts));
        }
        self.paths.entry(path.into()).or_default()
    }
}
