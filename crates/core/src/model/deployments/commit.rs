//! The git commit that a release was built from.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// Full hash in lowercase hex.
    pub hash: String,
    /// First line of the commit message.
    pub subject: String,
    pub author: String,
    /// Branch or tag, such as `main`. Empty if unknown.
    pub reference: String,
    /// Whether the deployed source had uncommitted changes.
    #[serde(rename = "changed", default, skip_serializing_if = "std::ops::Not::not")]
    pub dirty: bool,
    /// The committer's time in Unix seconds, which even a clone of depth 1 has. If a later commit with the same
    /// content was deployed, this is that commit's time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<u64>,
    /// Abbreviated hashes of the nearest ancestors. They order commits whose times are equal or wrong.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<String>,
    /// Abbreviated hashes of other commits that were deployed without changing the release, the newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unchanged_in: Vec<String>,
}

/// Abbreviates a commit hash to seven characters.
#[must_use]
pub fn short_hash(hash: &str) -> &str {
    hash.get(..7).unwrap_or(hash)
}

impl Commit {
    pub const MAX_ANCESTORS: usize = 16;
    pub const MAX_UNCHANGED: usize = 100;
    /// Length of the hashes in `ancestors` and `unchanged_in`.
    pub const ANCESTOR_LEN: usize = 12;

    /// Whether this commit is known to come before `other`.
    #[must_use]
    pub fn is_older_than(&self, other: &Self) -> bool {
        let is_earlier = self.time.zip(other.time).is_some_and(|(own, other)| own < other);
        self.hash != other.hash && (other.follows(self) || is_earlier && !self.follows(other))
    }

    /// Whether this commit is known to continue the history of `other` without it, as after an amendment.
    pub(crate) fn diverges_from(&self, other: &Self) -> bool {
        self.hash != other.hash
            && !self.follows(other)
            && self.ancestors.iter().any(|ancestor| other.ancestors.contains(ancestor))
    }

    pub(crate) fn follows(&self, other: &Self) -> bool {
        self.ancestors.iter().any(|prefix| other.hash.starts_with(prefix))
    }

    /// Returns the commit, with the note that `other` has the same content. If `other` is later, the commits between
    /// the two then count as older.
    pub(crate) fn joined_by(&self, other: &Self) -> Self {
        let mut joined =
            Self { dirty: self.dirty && (other.dirty || other.hash != self.hash), ..self.clone() };
        if self.is_older_than(other) {
            (joined.time, joined.ancestors) = (other.time, other.ancestors.clone());
        }
        let hash = other.hash.get(..Self::ANCESTOR_LEN).filter(|_| !other.dirty);
        for hash in hash.into_iter().chain(other.unchanged_in.iter().map(String::as_str)) {
            if !self.hash.starts_with(hash) && !joined.unchanged_in.iter().any(|known| known == hash) {
                joined.unchanged_in.push(hash.to_owned());
            }
        }
        joined.unchanged_in.drain(..joined.unchanged_in.len().saturating_sub(Self::MAX_UNCHANGED));
        joined
    }

    /// Returns the commit as log formats before 23 store it.
    #[must_use]
    pub fn without_order(self) -> Self {
        Self { time: None, ancestors: Vec::new(), unchanged_in: Vec::new(), ..self }
    }

    #[must_use]
    pub fn short_hash(&self) -> &str {
        short_hash(&self.hash)
    }

    /// Returns a one-line summary, such as `1a2b3c4 Fix the login (Ann)`.
    #[must_use]
    pub fn summary(&self) -> String {
        let dirty_suffix = if self.dirty { " with changes" } else { "" };
        format!("{}{dirty_suffix} {} ({})", self.short_hash(), self.subject, self.author)
    }
}
