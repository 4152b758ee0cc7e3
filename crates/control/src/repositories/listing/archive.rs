//! Keeps the state small for repositories with many refs. Old refs are archived as fingerprints, which are
//! enough to detect a new or moved ref. The default branch and the branches of previews are never archived.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::command::RepositoryCommand;
use temps_core::model::{CommitOutcome, Repository};
use temps_core::previews::stored_branch;
use temps_core::pushed_refs::{BRANCH_PREFIX, TAG_PREFIX};
use temps_core::text::frozen;

use super::previews;
use crate::repositories::git::RemoteRefs;
use crate::repositories::poller::Poller;

/// A ref's full name and its commit.
type Ref<'a> = (&'a String, &'a String);

impl Poller {
    /// Archives old refs. If the repository has more refs than can be tracked, removes the new ones from
    /// `refs` instead, and reports a problem. Returns `false` if the changes could not be recorded.
    pub(in crate::repositories) async fn limit_refs(&mut self, refs: &mut RemoteRefs) -> bool {
        let state = self.ledger.state();
        let Some(repository) = self.repository(&state) else { return false };
        let default_branch = refs.default_branch().map(str::to_owned);
        let with_preview: BTreeSet<_> =
            previews(&state, &self.project).into_iter().map(|rules| &rules.branch).collect();
        let needs_record = |name: &String| {
            Some(name) == default_branch.as_ref()
                || name
                    .strip_prefix(BRANCH_PREFIX)
                    .is_some_and(|name| with_preview.contains(&stored_branch(name)))
        };
        let limit = Repository::MAX_LISTED_REFS;
        if refs.commits.len() > limit {
            refs.commits
                .retain(|name, _| needs_record(name) || repository.processed_commits.contains_key(name));
            self.set_problem(
                Repository::REFS_PROBLEM,
                Some(&format!("there are more than {limit}, so new ones are ignored; delete some")),
            );
            return true;
        }

        let ordinary: Vec<Ref<'_>> = refs.commits.iter().filter(|(name, _)| !needs_record(name)).collect();
        let is_new = |(name, commit): &Ref<'_>| {
            !repository.processed_commits.contains_key(*name)
                && repository.is_last_processed(name, commit) != Some(true)
        };
        let mut skipped: Vec<_> = ordinary.iter().copied().filter(is_new).collect();
        let mut notice = None;
        // Do not deploy newly seen refs if they may be old. That is the case if they were ignored earlier
        // because the repository had too many refs, or if thousands have appeared at once.
        let were_ignored = self.problems.contains_key(Repository::REFS_PROBLEM)
            || repository.failure.as_ref().is_some_and(|failure| failure.starts_with(frozen::TOO_MANY_REFS));
        if !were_ignored && skipped.len() <= Repository::MAX_REFS {
            skipped.clear();
        } else if !repository.awaits_first_listing()
            && let Some(&(reference, commit)) = skipped.last()
        {
            let reason =
                format!("{} refs of unknown age were found at once, and none was deployed", skipped.len());
            notice = Some(RepositoryCommand::Handled {
                project: self.project.clone(),
                reference: reference.clone(),
                commit: commit.clone(),
                outcome: CommitOutcome::NotDeployed { reason },
            });
        }
        skipped.extend(excess_records(repository, &ordinary));
        for change in archive(&self.project, repository, refs, &skipped).into_iter().chain(notice) {
            if !self.propose(change).await {
                return false;
            }
        }
        self.set_problem(Repository::REFS_PROBLEM, None);
        true
    }
}

/// Selects the refs to archive. Selects none until more than `MAX_REFS` refs have an entry in
/// `processed_commits`, and then enough to leave `MAX_REFS / 2`. Tags are selected before branches, and older
/// refs before newer ones.
fn excess_records<'a>(repository: &Repository, refs: &[Ref<'a>]) -> Vec<Ref<'a>> {
    let record =
        |(name, commit): &Ref<'_>| repository.processed_commits.get(*name).filter(|r| r.commit == **commit);
    let mut recorded: Vec<_> = refs.iter().copied().filter(|r| record(r).is_some()).collect();
    if recorded.len() <= Repository::MAX_REFS {
        return Vec::new();
    }
    recorded.sort_by_cached_key(|r| (!r.0.starts_with(TAG_PREFIX), record(r).map(|record| record.wall_time)));
    recorded.truncate(recorded.len() - Repository::MAX_REFS / 2);
    recorded
}

/// Builds the command that archives the refs in `old` and removes deleted refs from the archive. Returns
/// `None` if there are no refs of either kind.
fn archive(
    project: &str,
    repository: &Repository,
    refs: &RemoteRefs,
    old: &[Ref<'_>],
) -> Option<RepositoryCommand> {
    let add: BTreeMap<_, _> = old
        .iter()
        .map(|(name, commit)| (Repository::fingerprint(name), Repository::fingerprint(commit)))
        .collect();
    let mut remove: BTreeSet<_> = repository.archived_refs.keys().copied().collect();
    for name in refs.commits.keys() {
        remove.remove(&Repository::fingerprint(name));
    }
    (!add.is_empty() || !remove.is_empty()).then(|| RepositoryCommand::ArchiveRefs {
        project: project.to_owned(),
        add,
        remove,
    })
}
