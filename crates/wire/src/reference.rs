//! The ways in which a person names a deployment or a release.

use std::fmt;
use std::str::FromStr;

use temps_core::model::Phase;

use crate::proto::{Commit, Deployment};

/// The default length of git's abbreviated hashes. No cluster has a deployment with that many digits.
const MIN_HASH_LEN: usize = 7;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reference {
    /// `42` or `#42`.
    Deployment(u64),
    /// `r12`.
    Release(u64),
    /// The start of a hash, in lower case.
    Commit(String),
}

impl Reference {
    /// Like `parse`, for a place where a bare number is a release.
    ///
    /// # Errors
    /// Returns a message with the accepted forms.
    pub fn parse_release(text: &str) -> Result<Self, String> {
        Ok(match text.parse()? {
            Self::Deployment(number) if !text.starts_with('#') => Self::Release(number),
            other => other,
        })
    }

    /// Returns the first of `deployments` that matches. One with uncommitted changes is the last choice for a commit.
    ///
    /// # Errors
    /// Fails if several projects have the commit.
    pub fn find<'a>(
        &self,
        deployments: impl IntoIterator<Item = &'a Deployment>,
    ) -> Result<Option<&'a Deployment>, String> {
        let found: Vec<_> = deployments.into_iter().filter(|d| self.matches(d)).collect();
        let Some(first) = found.first() else { return Ok(None) };
        match found.iter().find(|d| d.project != first.project) {
            Some(other) => Err(format!("both {} and {} have {self}", first.project, other.project)),
            None => Ok(Some(found.iter().find(|d| self.matches_exactly(d)).unwrap_or(first))),
        }
    }

    /// Like [`Self::matches`], but a commit does not name a deployment that has added uncommitted changes to it.
    #[must_use]
    pub fn matches_exactly(&self, deployment: &Deployment) -> bool {
        self.matches_with(deployment, deployment.commit.as_ref().filter(|commit| !commit.changed))
    }

    /// A commit also names a deployment that it has left unchanged.
    #[must_use]
    pub fn matches(&self, deployment: &Deployment) -> bool {
        self.matches_with(deployment, deployment.commit.as_ref())
    }

    fn matches_with(&self, deployment: &Deployment, commit: Option<&Commit>) -> bool {
        match self {
            Self::Deployment(number) => deployment.number == *number,
            Self::Release(release) => {
                deployment.release == *release || deployment.chosen_release == Some(*release)
            }
            Self::Commit(hash) => {
                let mut known = commit.into_iter().map(|commit| &commit.hash).chain(&deployment.unchanged_in);
                known.any(|known| known.starts_with(hash) || hash.starts_with(known))
            }
        }
    }
}

/// Whether a rollback may be asked to go to the deployment. The cluster says so if one that has succeeded is the current
/// one, or can no longer run.
#[must_use]
pub fn is_rollback_candidate(deployment: &Deployment) -> bool {
    deployment.rollback_target || deployment.phase() == Some(Phase::Succeeded)
}

impl FromStr for Reference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if (MIN_HASH_LEN..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Ok(Self::Commit(text.to_ascii_lowercase()));
        }
        let number = match text.strip_prefix('r') {
            Some(digits) => digits.parse().map(Self::Release),
            None => text.strip_prefix('#').unwrap_or(text).parse().map(Self::Deployment),
        };
        number.map_err(|_| {
            "expected a deployment number such as 42, a release such as r12, or at least 7 digits of a commit hash".to_owned()
        })
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deployment(number) => write!(f, "deployment #{number}"),
            Self::Release(release) => write!(f, "release r{release}"),
            Self::Commit(hash) => write!(f, "commit {hash}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Reference;
    use crate::proto::{Commit, Deployment};

    #[test]
    fn every_name_of_a_deployment_matches_it() {
        let deployment = Deployment {
            number: 42,
            release: 12,
            chosen_release: Some(9),
            commit: Some(Commit { hash: "1234567".repeat(5), ..Commit::default() }),
            unchanged_in: vec!["abcdef012345".to_owned()],
            ..Deployment::default()
        };
        let matches = |text: &str| text.parse::<Reference>().unwrap().matches(&deployment);
        for text in ["42", "#42", "r12", "r9", "1234567", "ABCDEF0", "abcdef0123456789"] {
            assert!(matches(text), "{text}");
        }
        for text in ["12", "r42", "#1234567", "abcdef1"] {
            assert!(!matches(text), "{text}");
        }
        assert!(["", "r", "abc", "staging"].iter().all(|text| text.parse::<Reference>().is_err()));
        assert_eq!(Reference::parse_release("12"), Ok(Reference::Release(12)));
        assert_eq!(Reference::parse_release("#12"), Ok(Reference::Deployment(12)));
    }
}
