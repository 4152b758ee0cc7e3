//! Formats a commit as a single line.

use temps_core::model::Commit;

use crate::proto;

/// Formats a commit: `1a2b3c4 Fix the login (Ann)`.
#[must_use]
pub fn format_summary(commit: &proto::Commit) -> String {
    let proto::Commit { hash, subject, author, reference, changed: dirty, .. } = commit.clone();
    Commit { hash, subject, author, reference, dirty, ..Commit::default() }.summary()
}
