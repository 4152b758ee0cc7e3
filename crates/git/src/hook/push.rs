//! Handles the refs of a push. Each commit's own `temps.toml` selects its environment. Each ref is accepted or
//! refused on its own, unless the push is atomic.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use temps_cli::{Code, Failure, escape};
use temps_core::pushed_refs::{BRANCH_PREFIX, TAG_PREFIX};
use temps_project::file::ProjectFile;
use temps_project::git::{self, FILES_REF_PREFIX, IDEMPOTENCY_KEY_OPTION, LISTED_OPTION};
use temps_project::push::{CommitOrigin, resolve_target};

use super::{DeployOutcome, Hook, PlannedDeploy, plan_deploy, queue, short_name, tags, tree};
use crate::protocol::{PUSH_FILE, PushReport, ReceivedPush, RefOutcome, RefUpdate};

/// Maximum number of refs that one message names.
const MAX_LISTED_REFS: usize = 5;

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
        let branches = self.plan_branches(&mut progress);
        let tags_by_environment = self.group_tags(&mut progress);
        // A deletion frees a preview's name and its place under the limit, but cannot be undone.
        if !push.is_atomic {
            self.delete_refs(&mut progress).await;
        }
        for (update, planned) in branches {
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
        self.is_detached = false;
        for option in options {
            match option.strip_prefix(IDEMPOTENCY_KEY_OPTION) {
                Some(key) => self.idempotency_key = Some(key.to_owned()),
                None if option == "detach" => self.is_detached = true,
                None if option == LISTED_OPTION => {}
                // `push.pushOption` sends the options of other servers to every remote.
                None => self.deployer.warn(&format!(
                    "the push option `{}` is ignored; Temps knows only `detach`",
                    escape(option)
                )),
            }
        }
    }

    /// Plans the deployment of each branch, with previews last.
    fn plan_branches<'a>(&mut self, progress: &mut Progress<'a>) -> Vec<(&'a RefUpdate, PlannedDeploy)> {
        let (push, mut branches) = (progress.push, Vec::new());
        for update in push.updates.iter().filter(|update| update.reference.starts_with(BRANCH_PREFIX)) {
            match self.plan_ref(progress, update) {
                Ok(planned) => branches.push((update, planned)),
                Err(failure) => self.fail(progress, &update.reference, failure),
            }
        }
        branches.sort_by_key(|(_, planned)| planned.target.preview.is_some());
        branches
    }

    fn plan_ref(&self, progress: &Progress<'_>, update: &RefUpdate) -> Result<PlannedDeploy, Failure> {
        let (name, project_file) = (short_name(&update.reference), self.project_file(progress, update)?);
        let Some(target) = resolve_target(&project_file, &update.reference, CommitOrigin::Push) else {
            return Err(Failure::usage(format!("{} matches no environment", escape(name))).help(format!(
                "deployable refs: {}; configure them under [push] in temps.toml",
                escape(&project_file.push.describe())
            )));
        };
        plan_deploy(update, name, progress.files_commit(update), target, project_file)
    }

    fn project_file(&self, progress: &Progress<'_>, update: &RefUpdate) -> Result<ProjectFile, Failure> {
        tree::read_project_file(
            progress.files_commit(update).unwrap_or(&update.commit),
            &self.request.directory,
        )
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
            match name.starts_with(TAG_PREFIX).then(|| self.project_file(progress, update)).transpose() {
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
        let hint =
            format!("to go back, run `temps deployments rollback -p {project} -e {environment} --to COMMIT`");
        self.note_not_deployed(&seen, &format!("deployed to {environment} before; {hint}"));
        let Some(newest) = tags::newest(&new_tags) else { return };
        if !is_forced(newest) && tags::is_superseded(newest, &history, is_alone) {
            let reason = format!(
                "{environment} has a newer deployment; to deploy the commit anyway, give it a new tag with `git tag -a`"
            );
            return self.note_not_deployed(&new_tags, &reason);
        }
        let old: Vec<_> = new_tags.into_iter().filter(|tag| tag.reference != newest.reference).collect();
        let newest_name = escape(short_name(&newest.reference));
        self.note_not_deployed(&old, &format!("{newest_name} is newer"));
        let planned = self.plan_ref(progress, newest);
        self.deploy_ref(progress, newest, planned).await;
        // One of the older tags may be the one to deploy instead, so git must be able to send them again.
        if matches!(progress.report.get(&newest.reference), Some(RefOutcome::Refused { .. })) {
            for tag in old {
                progress.refuse(&tag.reference, &format!("{newest_name} is newer, and was not deployed"));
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
            refs.iter().take(MAX_LISTED_REFS).map(|r| escape(short_name(&r.reference))).collect();
        let more = match refs.len() - names.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        if !names.is_empty() {
            self.deployer.note(&format!("Not deploying {}{more}: {reason}", names.join(", ")));
        }
    }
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
