//! Handles a commit of a connected repository. The default branch's `temps.toml` selects its environment, and
//! the rules of a push decide whether it may replace what runs there.

use std::collections::BTreeMap;
use std::path::Path;

use temps_core::model::Repository;
use temps_core::pushed_refs::{TAG_PREFIX, pull_number};
use temps_deploy::{Failure, escape};
use temps_project::file::{ProjectFile, PushRules};
use temps_project::git;
use temps_project::push::{CommitOrigin, SKIP_MARKER, resolve_target};

use super::branches::{self, Branch};
use super::tree::Tree;
use super::{
    DeployOutcome, Hook, is_ancestor, is_retryable, plan_deploy, queue, short_name, skip, tags, tree,
};
use crate::fetch;
use crate::protocol::{CANDIDATE_PREFIX, FETCHED_REF, FetchedCommit, HookReport, RefUpdate};

impl Hook {
    pub(super) async fn deploy_fetched_commit(&mut self, report: &mut HookReport) -> Result<(), Failure> {
        self.ticket = Some(queue::join(&self.request.queue_dir)?);
        let Some(fetched) = &self.request.fetched_commit else { return Ok(()) };
        let project_file = self.default_project_file(fetched)?;
        if fetched.chooses_tags {
            return self.choose_tags(&project_file, &mut report.passed_over_tags).await;
        }
        let update = &fetched.update;
        let production_ref = self.production_ref(fetched, &project_file).await?;
        let pull_request = pull_number(&update.reference);
        let origin = CommitOrigin::Connected {
            production_ref: production_ref.as_deref(),
            pull_requests_only: fetched.pull_requests_only,
            pull_request: pull_request.zip(fetched.branch.as_deref()),
        };
        let name = fetched.branch.as_deref().unwrap_or(short_name(&update.reference));
        let Some(target) = resolve_target(&project_file, &update.reference, origin) else {
            report.is_skipped = true;
            if pull_request.is_none() && project_file.push.environment_for(&update.reference).is_some() {
                return Err(Failure::usage(format!("{} is not the default branch", escape(name))).help(
                    "to deploy this branch, add it to `branches` under [push] in the default branch's temps.toml",
                ));
            }
            report.skip_reason = Some(Repository::NO_ENVIRONMENT.to_owned());
            return Ok(());
        };
        report.environment = Some(target.environment.clone());
        if target.preview.is_none()
            && let Some(reason) = self.outdated_reason(fetched, &target.environment).await?
        {
            (report.is_skipped, report.skip_reason) = (true, Some(reason));
            return Ok(());
        }
        let planned = plan_deploy(update, name, None, target, project_file)?;
        let hash = planned.commit.hash.clone();
        match self.deploy(planned).await? {
            DeployOutcome::Skipped { reason } => {
                (report.is_skipped, report.skip_reason) = (true, Some(reason))
            }
            DeployOutcome::Submitted { deployment, .. } => report.deployed_commits.push((hash, deployment)),
        }
        Ok(())
    }

    /// Returns the fetched commit's tree, including its submodules and Git LFS files. Returns `None` if the
    /// commit was pushed rather than fetched, or if it is to be deployed without those files.
    pub(super) async fn fetch_complete_tree(&mut self, rules: &PushRules) -> Result<Option<Tree>, Failure> {
        let Some(fetched) = &self.request.fetched_commit else { return Ok(None) };
        // Leave the queue, so that pushes do not wait for the downloads.
        self.ticket = None;
        let failure = match fetch::complete(fetched).await.and_then(|commit| Tree::measure(&commit)) {
            Ok(tree) => return Ok(Some(tree)),
            Err(failure) => failure,
        };
        // Retry only for a limited time. A server that was shut down permanently looks the same as a
        // temporary outage, so the retries would otherwise never end.
        if is_retryable(&failure) && !fetched.keeps_failing {
            return Err(failure);
        }
        if rules.allow_missing_files == Some(true) { Ok(None) } else { Err(failure) }
    }

    fn default_project_file(&self, fetched: &FetchedCommit) -> Result<ProjectFile, Failure> {
        let Some(branch) = &fetched.default_branch else { return Ok(ProjectFile::default()) };
        tree::read_project_file(&branch.commit, &self.request.directory).map_err(|failure| {
            let name = escape(short_name(&branch.reference));
            Failure { message: format!("in the default branch {name}: {}", failure.message), ..failure }
        })
    }

    /// If the default branch matches no `[push]` rule, production keeps deploying from the branch of its last
    /// deployment.
    async fn production_ref(
        &self,
        fetched: &FetchedCommit,
        file: &ProjectFile,
    ) -> Result<Option<String>, Failure> {
        let default_ref = fetched.default_branch.as_ref().map(|branch| branch.reference.clone());
        if default_ref.as_ref().is_some_and(|name| file.push.environment_for(name).is_some()) {
            return Ok(default_ref);
        }
        let history = self.deployer.history(&self.request.project, "production").await?;
        let last = history.into_iter().find(|past| past.has_succeeded).filter(|past| !past.commit.is_empty());
        Ok(last.map(|past| format!("refs/heads/{}", past.reference)))
    }

    /// Returns why a branch or tag must not replace what the environment runs.
    async fn outdated_reason(
        &self,
        fetched: &FetchedCommit,
        environment: &str,
    ) -> Result<Option<String>, Failure> {
        let RefUpdate { reference, commit } = &fetched.update;
        let history = self.deployer.history(&self.request.project, environment).await?;
        if !reference.starts_with(TAG_PREFIX) {
            let branch = Branch { name: short_name(reference), commit, is_unchanged: false, is_alone: true };
            let last = history.iter().find(|past| !past.has_failed);
            let newer = last.filter(|last| branches::is_stale(branch, last, is_ancestor));
            return Ok(
                newer.map(|last| format!("{environment} runs {}, which is ahead", escape(&last.reference)))
            );
        }
        // Unlike the commit's hash, the ref leads to the date of an annotated tag.
        let tag = RefUpdate { reference: reference.clone(), commit: FETCHED_REF.to_owned() };
        Ok(if fetched.has_moved {
            None
        } else if tags::last_deployment(&tag, &history).is_some_and(|past| past.has_succeeded) {
            Some(format!("deployed to {environment} before"))
        } else {
            tags::is_superseded(&tag, &history, false).then(|| tags::superseded_reason(environment))
        })
    }

    /// Leaves one tag for each environment, and adds all others to `passed_over`.
    async fn choose_tags(
        &self,
        file: &ProjectFile,
        passed_over: &mut BTreeMap<String, String>,
    ) -> Result<(), Failure> {
        let listing = git::run(Path::new("."), &["for-each-ref", "--format=%(refname)", CANDIDATE_PREFIX]);
        let listing = listing.ok_or_else(|| Failure::other("cannot list the fetched tags"))?;
        let mut groups = BTreeMap::<String, Vec<RefUpdate>>::new();
        for local_ref in listing.lines() {
            let reference = local_ref.trim_start_matches(CANDIDATE_PREFIX).to_owned();
            match file.push.environment_for(&reference).map(str::to_owned) {
                None => {
                    passed_over.insert(reference, Repository::NO_ENVIRONMENT.to_owned());
                }
                Some(_) if skip::is_marked(local_ref) => {
                    passed_over.insert(reference, format!("the commit message contains {SKIP_MARKER}"));
                }
                Some(environment) => {
                    groups
                        .entry(environment)
                        .or_default()
                        .push(RefUpdate { reference, commit: local_ref.to_owned() });
                }
            }
        }
        for (environment, group) in groups {
            let history = self.deployer.history(&self.request.project, &environment).await?;
            let is_new = |tag: &&RefUpdate| {
                tags::last_deployment(tag, &history).is_none_or(|past| !past.has_succeeded)
            };
            let new_tags: Vec<_> = group.iter().filter(is_new).collect();
            let Some(newest) = tags::newest(&new_tags) else { continue };
            let reason = format!("{} is newer", escape(short_name(&newest.reference)));
            let others = new_tags.iter().filter(|tag| tag.reference != newest.reference);
            passed_over.extend(others.map(|tag| (tag.reference.clone(), reason.clone())));
        }
        Ok(())
    }
}
