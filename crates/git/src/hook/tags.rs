//! Chooses which of a push's tags to deploy to an environment.
//!
//! `--tags` and `--follow-tags` send every tag that the remote does not list, however old. The remote does not
//! list tags that were never pushed, or that were pushed before the cluster recorded refs.

use std::cmp::Ordering;
use std::path::Path;

use temps_core::text::versions::compare_versions;
use temps_deploy::PastDeployment;
use temps_project::git;

use super::tree::object_text;
use super::{is_ancestor, short_name};
use crate::protocol::RefUpdate;

/// Returns the last deployment of a tag's name, if it was of the same commit.
pub(super) fn last_deployment<'a>(
    tag: &RefUpdate,
    history: &'a [PastDeployment],
) -> Option<&'a PastDeployment> {
    let last = history.iter().find(|past| past.reference == short_name(&tag.reference));
    last.filter(|past| commit_of(tag).as_ref() == Some(&past.commit))
}

/// Returns the highest version if all names are versions. Among the rest, returns the tag that was created last.
pub(super) fn newest<'a>(tags: &[&'a RefUpdate]) -> Option<&'a RefUpdate> {
    let first = tags.first()?;
    let compare = |a: &RefUpdate, b: &RefUpdate| compare_versions(&a.reference, &b.reference);
    let mut tags = tags.to_vec();
    if tags.iter().all(|tag| compare(tag, first).is_some()) {
        let highest = tags.iter().copied().max_by(|a, b| compare(a, b).unwrap_or(Ordering::Equal))?;
        tags.retain(|tag| compare(tag, highest) == Some(Ordering::Equal));
    }
    let dated: Vec<_> = tags.iter().map(|tag| (created_ms(tag), *tag)).collect();
    let last_date = dated.iter().map(|(date, _)| *date).max()?;
    let latest = dated.into_iter().filter(|(date, _)| *date == last_date).map(|(_, tag)| tag);
    // Dates have whole seconds. Among equal ones, prefer a descendant.
    latest.reduce(|best, tag| {
        let is_descendant = best.commit != tag.commit
            && commit_of(best) != commit_of(tag)
            && is_ancestor(&best.commit, &tag.commit);
        if is_descendant { tag } else { best }
    })
}

/// Returns whether the environment has a deployment that is newer than the tag. A tag that was created after a
/// deployment is a decision to replace it, whichever commit it names. Otherwise the tag must be a higher version
/// or a descendant.
pub(super) fn is_superseded(tag: &RefUpdate, history: &[PastDeployment], is_alone: bool) -> bool {
    let Some(commit) = commit_of(tag) else { return false };
    let (name, created_ms) = (short_name(&tag.reference), created_ms(tag));
    let is_before =
        |older: &str, newer: &str| !older.is_empty() && older != newer && is_ancestor(older, newer);
    // The CI job of a tag pushes only that tag, and has no history to prove anything with.
    let is_ci_job = is_alone && Path::new("shallow").exists();
    history.iter().filter(|past| !past.has_failed && past.created_ms >= created_ms).any(|past| {
        match compare_versions(name, &past.reference) {
            Some(Ordering::Greater) => false,
            Some(Ordering::Less) => !is_before(&past.commit, &commit),
            Some(Ordering::Equal) | None => {
                !is_ci_job && past.commit != commit && !is_before(&past.commit, &commit)
            }
        }
    })
}

/// Returns whether the tag was created before the last deployment that did not fail. Allows a margin of one
/// second, because Git rounds dates down to whole seconds.
pub(super) fn predates_a_deployment(tag: &RefUpdate, history: &[PastDeployment]) -> bool {
    let last = history.iter().find(|past| !past.has_failed);
    last.is_some_and(|past| created_ms(tag).saturating_add(1_000) <= past.created_ms)
}

pub(super) fn superseded_reason(environment: &str) -> String {
    format!(
        "{environment} has a newer deployment; to deploy the commit anyway, give it a new tag with `git tag -a`"
    )
}

/// Returns the hash of the commit that a ref points to, if it points to one.
pub(super) fn commit_of(update: &RefUpdate) -> Option<String> {
    git::find_commit(Path::new("."), &update.commit).map(|commit| commit.hash)
}

/// Returns the date of an annotated tag, or of a lightweight tag's commit, in Unix milliseconds.
fn created_ms(tag: &RefUpdate) -> u64 {
    let object = object_text(&tag.commit);
    let mut headers = object.lines().take_while(|line| !line.is_empty());
    let signature = headers.find(|line| line.starts_with("tagger ") || line.starts_with("committer "));
    let seconds = signature.and_then(|line| line.rsplit(' ').nth(1)?.parse::<u64>().ok());
    seconds.unwrap_or(0).saturating_mul(1_000)
}
