//! Handles the refs of a push. Each commit's own `temps.toml` selects its environment. Each ref is accepted or
//! refused on its own, unless the push is atomic.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use temps_core::pushed_refs::{BRANCH_PREFIX, TAG_PREFIX};
use temps_deploy::{Code, Failure, WaitUntil, escape};
use temps_project::file::ProjectFile;
use temps_project::git::{self, FILES_REF_PREFIX, IDEMPOTENCY_KEY_OPTION, LISTED_OPTION};
use temps_project::push::{CommitOrigin, SKIP_MARKER, resolve_target, rule_warnings};

use super::branches::{self, Branch};
use super::{
    DeployOutcome, Hook, PlannedDeploy, is_ancestor, plan_deploy, queue, short_name, skip, tags, tree,
};
use crate::protocol::{PUSH_FILE, PushReport, ReceivedPush, RefOutcome, RefUpdate};

/// Maximum number of refs that one message names.
const MAX_LISTED_REFS: usize = 5;

type PlannedBranch<'a> = (&'a RefUpdate, PlannedDeploy);

/// A push and the outcomes of its refs so far.
struct Progress<'a> {
    push: &'a ReceivedPush,
    /// The commit with the submodule and Git LFS files of each ref, by the ref's name without `refs/`.
    file_commits: BTreeMap<&'a str, &'a str>,
    report: &'a mut PushReport,
    has_refusal: bool,
}

impl Progress<'_> {
    fn accept(&mut self, reference: &str, deployment: Option<u64>) {
        self.report.insert(reference.to_owned(), RefOutcome::Accepted { deployment });
    }

    fn refuse(&mut self, reference: &str, reason: &str) {
        self.report.insert(reference.to_owned(), RefOutcome::Refused { reason: reason.to_owned() });
        self.has_refusal = true;
    }

    fn is_aborted(&self) -> bool {
        self.push.is_atomic && self.has_refusal
    }

    fn files_commit(&self, update: &RefUpdate) -> Option<&str> {
        self.file_commits.get(update.reference.strip_prefix("refs/")?).copied()
    }
}

impl Hook {
    pub(super) async fn handle_push(&mut self, report: &mut PushReport) -> Result<(), Failure> {
        self.ticket = Some(queue::join(&self.request.queue_dir)?);
        let json = std::fs::read(self.request.workspace.join(PUSH_FILE))?;
        let push: ReceivedPush = serde_json::from_slice(&json).map_err(Failure::other)?;
        self.apply_options(&push.options);
        let file_commits = push.updates.iter().filter_map(|update| {
            Some((update.reference.strip_prefix(FILES_REF_PREFIX)?, update.commit.as_str()))
        });
        let mut progress =
            Progress { push: &push, file_commits: file_commits.collect(), report, has_refusal: false };
        let (branches_by_environment, previews) = self.plan_branches(&mut progress);
        let tags_by_environment = self.group_tags(&mut progress);
        // A deletion frees a preview's name and its place under the limit, but cannot be undone.
        if !push.is_atomic {
            self.delete_refs(&mut progress).await;
        }
        for (environment, group) in branches_by_environment {
            self.deploy_one_branch(&mut progress, &environment, group).await;
        }
        for (update, planned) in previews {
            self.deploy_ref(&mut progress, update, Ok(planned)).await;
        }
        for (environment, tags) in tags_by_environment {
            self.deploy_newest_tag(&mut progress, &environment, tags).await;
        }
        if push.is_atomic {
            self.delete_refs(&mut progress).await;
        }
        if progress.is_aborted() {
            for name in push.updates.iter().map(|update| &update.reference).chain(&push.deletions) {
                if !matches!(progress.report.get(name), Some(RefOutcome::Refused { .. })) {
                    progress.refuse(name, "atomic push failed");
                }
            }
        }
        Ok(())
    }

    fn apply_options(&mut self, options: &[String]) {
        self.wait_until = WaitUntil::Finished;
        for option in options {
            match option.strip_prefix(IDEMPOTENCY_KEY_OPTION) {
                Some(key) => self.idempotency_key = Some(key.to_owned()),
                None if option == "detach" => self.wait_until = WaitUntil::Accepted,
                None if option == "until-live" => self.wait_until = WaitUntil::Live,
                None if let Some(names) = option.strip_prefix("accept=") => {
                    self.accepted.extend(names.split(',').map(str::to_owned));
                }
                None if option == LISTED_OPTION => {}
                // `push.pushOption` sends the options of other servers to every remote.
                None => self.deployer.warn(&format!(
                    "the push option `{}` is ignored; Temps knows only `detach`, `until-live` and `accept=NAME`",
                    escape(option)
                )),
            }
        }
    }

    /// Plans the deployment of each branch. Returns the branches of each environment, and those of previews.
    fn plan_branches<'a>(
        &mut self,
        progress: &mut Progress<'a>,
    ) -> (BTreeMap<String, Vec<PlannedBranch<'a>>>, Vec<PlannedBranch<'a>>) {
        let (push, mut groups, mut previews) = (progress.push, BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for update in push.updates.iter().filter(|update| update.reference.starts_with(BRANCH_PREFIX)) {
            match self.plan_ref(progress, update) {
                Ok(planned) if planned.target.preview.is_some() => previews.push((update, planned)),
                Ok(planned) => {
                    groups.entry(planned.target.environment.clone()).or_default().push((update, planned))
                }
                Err(failure) => self.fail(progress, &update.reference, failure),
            }
        }
        (groups, previews)
    }

    async fn deploy_one_branch(
        &mut self,
        progress: &mut Progress<'_>,
        environment: &str,
        group: Vec<PlannedBranch<'_>>,
    ) {
        let (push, project) = (progress.push, self.request.project.clone());
        let last = match self.deployer.history(&project, environment).await {
            Ok(history) => history.into_iter().find(|past| !past.has_failed),
            Err(failure) => {
                group.iter().for_each(|(update, _)| progress.refuse(&update.reference, &failure.message));
                return self.deployer.print_error(failure);
            }
        };
        let is_alone = push.updates.iter().filter(|u| u.reference.starts_with(BRANCH_PREFIX)).count() == 1;
        let (mut candidates, mut plans, mut stale) = (Vec::new(), Vec::new(), Vec::new());
        for (update, planned) in group {
            progress.accept(&update.reference, None);
            let is_unchanged = push.recorded.get(&update.reference) == Some(&update.commit);
            let branch = Branch {
                name: short_name(&update.reference),
                commit: &update.commit,
                is_unchanged,
                is_alone,
            };
            if last.as_ref().is_some_and(|last| branches::is_stale(branch, last, is_ancestor)) {
                stale.push(update);
            } else {
                candidates.push(branch);
                plans.push((update, planned));
            }
        }
        if let Some(last) = &last {
            let reason = format!(
                "{environment} runs {}; {}",
                escape(&last.reference),
                rollback_hint(&project, environment)
            );
            self.note_not_deployed(&stale, &reason);
        }
        if plans.is_empty() {
            return;
        }
        let Some(position) = branches::choose(&candidates, is_ancestor) else {
            let reason = format!(
                "several branches deploy to {environment}, and none contains the others; push only one"
            );
            return plans.iter().for_each(|(update, _)| progress.refuse(&update.reference, &reason));
        };
        let (chosen, planned) = plans.remove(position);
        let others: Vec<_> = plans.into_iter().map(|(update, _)| update).collect();
        let reason = format!("{} takes precedence for {environment}", escape(short_name(&chosen.reference)));
        self.deploy_instead_of(progress, (chosen, Ok(planned)), &others, &reason).await;
    }

    fn plan_ref(&mut self, progress: &Progress<'_>, update: &RefUpdate) -> Result<PlannedDeploy, Failure> {
        let (name, project_file) = (short_name(&update.reference), self.project_file(progress, update)?);
        let Some(target) = resolve_target(&project_file, &update.reference, CommitOrigin::Push) else {
            return Err(Failure::usage(format!("{} matches no environment", escape(name))).help(format!(
                "deployable refs: {}; configure them under [push] in temps.toml",
                escape(&project_file.push.describe())
            )));
        };
        plan_deploy(update, name, progress.files_commit(update), target, project_file)
    }

    fn project_file(&mut self, progress: &Progress<'_>, update: &RefUpdate) -> Result<ProjectFile, Failure> {
        let commit = progress.files_commit(update).unwrap_or(&update.commit);
        let file = tree::read_project_file(commit, &self.request.directory)?;
        rule_warnings(&file).iter().for_each(|warning| self.warn_once(warning));
        Ok(file)
    }

    /// Groups the new tags by environment, and accepts the refs that deploy nothing.
    fn group_tags<'a>(&mut self, progress: &mut Progress<'a>) -> BTreeMap<String, Vec<&'a RefUpdate>> {
        let (push, mut groups) = (progress.push, BTreeMap::<_, Vec<_>>::new());
        let (mut without_rule, mut unreadable, mut tips) = (Vec::new(), Vec::new(), None);
        for update in push.updates.iter().filter(|update| !update.reference.starts_with(BRANCH_PREFIX)) {
            let name = &update.reference;
            progress.accept(name, None);
            if name.starts_with(FILES_REF_PREFIX) || push.recorded.get(name) == Some(&update.commit) {
                continue;
            }
            let file = name.starts_with(TAG_PREFIX).then(|| self.project_file(progress, update));
            match file.transpose() {
                Ok(file) => match file.as_ref().and_then(|file| file.push.environment_for(name)) {
                    Some(environment) => groups.entry(environment.to_owned()).or_default().push(update),
                    None => without_rule.push(update),
                },
                // An old tag cannot be fixed, and must not fail every push that follows tags.
                Err(_) if is_behind(update, tips.get_or_insert_with(|| tip_commits(push))) => {
                    unreadable.push(update)
                }
                Err(failure) => self.fail(progress, name, failure),
            }
        }
        self.note_not_deployed(&without_rule, "no rule under [push] in temps.toml matches");
        self.note_not_deployed(&unreadable, "temps.toml is invalid, and the push has newer commits");
        groups
    }

    async fn deploy_newest_tag(
        &mut self,
        progress: &mut Progress<'_>,
        environment: &str,
        tags: Vec<&RefUpdate>,
    ) {
        let project = self.request.project.clone();
        let history = match self.deployer.history(&project, environment).await {
            Ok(history) => history,
            Err(failure) => {
                tags.iter().for_each(|tag| progress.refuse(&tag.reference, &failure.message));
                return self.deployer.print_error(failure);
            }
        };
        let push = progress.push;
        let is_alone =
            push.updates.iter().filter(|u| !u.reference.starts_with(FILES_REF_PREFIX)).count() == 1;
        // Git moves a tag only by force, provided that it has seen the tag's hash.
        let is_forced = |tag: &RefUpdate| {
            push.recorded.contains_key(&tag.reference)
                && (push.seen.contains(&tag.reference) || push.options.iter().any(|o| o == LISTED_OPTION))
        };
        let (mut new_tags, mut seen) = (Vec::new(), Vec::new());
        for tag in tags {
            match tags::last_deployment(tag, &history) {
                _ if is_forced(tag) => new_tags.push(tag),
                Some(past) if past.has_succeeded => seen.push(tag),
                Some(past) if past.has_failed && !is_alone && !push.is_atomic => {
                    progress.refuse(
                        &tag.reference,
                        "its deployment failed; push it alone to retry, or delete it",
                    );
                }
                _ if push.recorded.contains_key(&tag.reference)
                    && tags::is_superseded(tag, &history, is_alone) =>
                {
                    progress.refuse(&tag.reference, "already exists");
                }
                Some(_) | None => new_tags.push(tag),
            }
        }
        let hint = rollback_hint(&project, environment);
        self.note_not_deployed(&seen, &format!("deployed to {environment} before; {hint}"));
        // If the cluster may have dropped its records of old refs, and several tags look new, skip those that
        // predate the last deployment and were not force-pushed. An old tag without a record looks newly
        // pushed. If its version is higher, it would be deployed instead of the tag that really is new.
        let is_ambiguous = push.may_have_forgotten && new_tags.len() > 1;
        let (forgotten, new_tags): (Vec<_>, Vec<_>) = new_tags
            .into_iter()
            .partition(|tag| is_ambiguous && !is_forced(tag) && tags::predates_a_deployment(tag, &history));
        self.note_not_deployed(&forgotten, &tags::superseded_reason(environment));
        let (marked, new_tags): (Vec<_>, Vec<_>) =
            new_tags.into_iter().partition(|tag| skip::is_marked(&tag.commit));
        self.note_not_deployed(&marked, &format!("the commit message contains {SKIP_MARKER}"));
        let Some(newest) = tags::newest(&new_tags) else { return };
        if !is_forced(newest) && tags::is_superseded(newest, &history, is_alone) {
            return self.note_not_deployed(&new_tags, &tags::superseded_reason(environment));
        }
        let old: Vec<_> = new_tags.into_iter().filter(|tag| tag.reference != newest.reference).collect();
        let reason = format!("{} is newer", escape(short_name(&newest.reference)));
        let planned = self.plan_ref(progress, newest);
        self.deploy_instead_of(progress, (newest, planned), &old, &reason).await;
    }

    async fn deploy_instead_of(
        &mut self,
        progress: &mut Progress<'_>,
        (chosen, planned): (&RefUpdate, Result<PlannedDeploy, Failure>),
        others: &[&RefUpdate],
        reason: &str,
    ) {
        self.note_not_deployed(others, reason);
        self.deploy_ref(progress, chosen, planned).await;
        // One of the others may be the one to deploy instead, so git must be able to send them again.
        if matches!(progress.report.get(&chosen.reference), Some(RefOutcome::Refused { .. })) {
            for other in others {
                progress.refuse(&other.reference, &format!("{reason}, and was not deployed"));
            }
        }
    }

    async fn deploy_ref(
        &mut self,
        progress: &mut Progress<'_>,
        update: &RefUpdate,
        planned: Result<PlannedDeploy, Failure>,
    ) {
        if progress.is_aborted() {
            return;
        }
        let outcome = match planned {
            Ok(planned) => self.deploy(planned).await,
            Err(failure) => Err(failure),
        };
        match outcome {
            Ok(DeployOutcome::Skipped { .. }) => progress.accept(&update.reference, None),
            Ok(DeployOutcome::Submitted { deployment, code: Code::Success }) => {
                progress.accept(&update.reference, Some(deployment));
            }
            Ok(DeployOutcome::Submitted { deployment, .. }) => {
                progress.refuse(&update.reference, &format!("deployment #{deployment} did not succeed"));
            }
            Err(failure) => self.fail(progress, &update.reference, failure),
        }
    }

    async fn delete_refs(&mut self, progress: &mut Progress<'_>) {
        let push = progress.push;
        for name in &push.deletions {
            if progress.is_aborted() {
                return;
            }
            match self.deployer.remove_preview(&self.request.project, name).await {
                Ok(()) => progress.accept(name, None),
                Err(failure) => self.fail(progress, name, failure),
            }
        }
    }

    fn fail(&mut self, progress: &mut Progress<'_>, reference: &str, failure: Failure) {
        progress.refuse(reference, failure.message.lines().next().unwrap_or("not deployed"));
        self.deployer.print_error(failure);
    }

    fn note_not_deployed(&mut self, refs: &[&RefUpdate], reason: &str) {
        let names: Vec<_> =
            refs.iter().take(MAX_LISTED_REFS).map(|r| escape(display_name(&r.reference))).collect();
        let more = match refs.len() - names.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        if !names.is_empty() {
            self.deployer.note(&format!("Not deploying {}{more}: {reason}", names.join(", ")));
        }
    }
}

/// Shortens only the names of branches and tags, so that `refs/for/main` does not read as `main`.
fn display_name(reference: &str) -> &str {
    reference.strip_prefix(BRANCH_PREFIX).or(reference.strip_prefix(TAG_PREFIX)).unwrap_or(reference)
}

fn rollback_hint(project: &str, environment: &str) -> String {
    format!("to go back, run `temps rollback -p {project} -e {environment} --to COMMIT`")
}

/// Returns the pushed commits that are not ancestors of other pushed commits.
fn tip_commits(push: &ReceivedPush) -> BTreeSet<String> {
    let updates = push.updates.iter().filter(|update| !update.reference.starts_with(FILES_REF_PREFIX));
    let arguments: Vec<_> = ["merge-base", "--independent"]
        .into_iter()
        .chain(updates.map(|update| update.commit.as_str()))
        .collect();
    git::run(Path::new("."), &arguments).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn is_behind(update: &RefUpdate, tips: &BTreeSet<String>) -> bool {
    !tips.is_empty() && tags::commit_of(update).is_some_and(|commit| !tips.contains(&commit))
}
