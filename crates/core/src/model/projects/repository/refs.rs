//! Tracks which commits of a repository have been processed. Recent refs have a full record, and archived refs only a
//! fingerprint.

use sha2::{Digest, Sha256};

use super::Repository;

impl Repository {
    /// Maximum number of branches and tags in a repository. Above this limit, new ones are ignored.
    pub const MAX_LISTED_REFS: usize = 100_000;

    /// Returns the fingerprint of a ref's name or a commit's hash. It has only 48 bits, so that a JSON number
    /// can hold it without rounding.
    #[must_use]
    pub fn fingerprint(text: &str) -> u64 {
        Sha256::digest(text).iter().take(6).fold(0, |number, byte| (number << 8) | u64::from(*byte))
    }

    /// Returns whether `commit` is the ref's last processed commit. Returns `None` if no commit of the ref
    /// has been processed.
    #[must_use]
    pub fn is_last_processed(&self, reference: &str, commit: &str) -> Option<bool> {
        match self.processed_commits.get(reference) {
            Some(record) => (!record.commit.is_empty()).then(|| record.commit == commit),
            None => {
                Some(*self.archived_refs.get(&Self::fingerprint(reference))? == Self::fingerprint(commit))
            }
        }
    }

    /// Returns whether the repository's refs have never been listed. The first listing deploys only the
    /// default branch, because the refs that it finds existed before the repository was connected.
    #[must_use]
    pub fn awaits_first_listing(&self) -> bool {
        !self.refs_listed && (self.previous_url.is_some() || self.processed_commits.is_empty())
    }
}
