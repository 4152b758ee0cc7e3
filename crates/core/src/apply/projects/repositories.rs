//! Git repositories that are connected to projects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::command::{NewChannel, NewRepository, Rejection, RepositoryCommand};
use crate::model::{
    CommitOutcome, EnvironmentStatus, Forge, ProcessedCommit, ProjectId, PullRequest, Receiver, Repository,
    Topic, short_hash,
};
use crate::pushed_refs::pull_number;

const MAX_URL_LEN: usize = 1_024;
/// Notification topics that are reported to the Git host, such as GitHub.
const FORGE_TOPICS: [Topic; 5] =
    [Topic::Started, Topic::Succeeded, Topic::RolledBack, Topic::Failed, Topic::Cancelled];

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_repositories(&mut self, request: &RepositoryCommand) -> ApplyResult {
        match request {
            RepositoryCommand::Connect(request) => self.connect_repository(request),
            RepositoryCommand::Disconnect { project } => {
                let id = self.connected_project(project)?;
                self.state.repositories.remove(&id);
                self.remove_forge_channel(project);
                done()
            }
            RepositoryCommand::Poll { project } => {
                let repository = self.repository_mut(project)?;
                repository.poll_requests += 1;
                done()
            }
            RepositoryCommand::Approve { project, pull_request, commit } => {
                let checks_forge = self.format.restricts_forks();
                let repository = self.repository_mut(project)?;
                let pull = repository.pull_requests.get_mut(pull_request);
                let pull = pull.ok_or_else(|| not_found(format!("open pull request {pull_request}")))?;
                if let Some(reason) =
                    repository.forge.fork_restriction().filter(|_| checks_forge && pull.fork)
                {
                    return Err(invalid(reason));
                }
                if pull.commit != *commit {
                    return Err(Rejection::Conflict {
                        reason: format!(
                            "pull request {pull_request} now has a different commit, {}; review that commit first",
                            short_hash(&pull.commit)
                        ),
                    });
                }
                if pull.approved_commit.as_ref() == Some(commit) {
                    return unchanged();
                }
                pull.approved_commit = Some(commit.clone());
                repository.poll_requests += 1;
                done()
            }
            RepositoryCommand::Polled { project, heads, initial_branch, pull_requests } => {
                self.record_poll(project, heads.as_ref(), initial_branch.as_deref(), pull_requests)
            }
            RepositoryCommand::Handled { project, reference, commit, outcome } => {
                let wall_time = self.wall_time;
                let commit = Repository::sanitize(commit);
                let outcome = sanitize_outcome(outcome);
                let repository = self.repository_mut(project)?;
                repository
                    .processed_commits
                    .insert(Repository::sanitize(reference), ProcessedCommit { commit, wall_time, outcome });
                done()
            }
            RepositoryCommand::SetProblems { project, problems } => {
                let problems = problems.iter().take(Repository::MAX_PROBLEMS);
                self.repository_mut(project)?.problems = problems
                    .map(|(subject, reason)| (Repository::sanitize(subject), Repository::sanitize(reason)))
                    .collect();
                done()
            }
            RepositoryCommand::ArchiveRefs { project, add, remove } => {
                let repository = self.repository_mut(project)?;
                let archived = Arc::make_mut(&mut repository.archived_refs);
                archived.retain(|name, _| !remove.contains(name));
                archived.extend(add);
                repository
                    .processed_commits
                    .retain(|name, _| !add.contains_key(&Repository::fingerprint(name)));
                done()
            }
            RepositoryCommand::SetTokenExpiry { project, expires_at } => {
                self.repository_mut(project)?.token_expires_at = Some(*expires_at);
                done()
            }
            RepositoryCommand::RenewPreviewPassword { project } => {
                let id =
                    self.state.project(project).ok_or_else(|| not_found(format!("project {project:?}")))?.id;
                if let Some(project) = self.state.projects.get_mut(&id) {
                    project.preview_password_epoch = project.preview_password_epoch.wrapping_add(1);
                }
                done()
            }
        }
    }

    fn connected_project(&self, project: &str) -> Result<ProjectId, Rejection> {
        let id = self.state.project(project).map(|project| project.id);
        let id = id.filter(|id| self.state.repositories.contains_key(id));
        id.ok_or_else(|| not_found(format!("repository connected to project {project:?}")))
    }

    fn repository_mut(&mut self, project: &str) -> Result<&mut Repository, Rejection> {
        let id = self.connected_project(project)?;
        self.state.repositories.get_mut(&id).ok_or_else(|| not_found("repository"))
    }

    fn connect_repository(&mut self, request: &NewRepository) -> ApplyResult {
        validate::name("project", &request.project)?;
        let NewRepository {
            project,
            forge,
            url,
            directory,
            secret,
            api_url,
            app_id,
            root_cert,
            allow_private,
            ..
        } = request.clone();
        if url.len() > MAX_URL_LEN || directory.len() > MAX_URL_LEN || url.contains(char::is_control) {
            return Err(invalid("the repository URL is too long"));
        }
        let is_allowed =
            |url: &str| url.starts_with("https://") || allow_private && url.starts_with("http://");
        if !is_allowed(&url) || !api_url.as_deref().is_none_or(is_allowed) {
            return Err(invalid(
                "the repository URL must begin with https://; http:// is allowed only with --allow-private, for a server in your own network",
            ));
        }
        if [&api_url, &app_id].into_iter().flatten().any(|text| text.len() > MAX_URL_LEN) {
            return Err(invalid("the API URL or the app ID is too long"));
        }
        let channel = NewChannel {
            name: Repository::channel_name(&project),
            receiver: Receiver::Forge { forge, repository: url.clone() },
            secret: secret.clone(),
            root_cert: root_cert.clone(),
            projects: BTreeSet::from([project.clone()]),
            topics: FORGE_TOPICS.into(),
            allow_private,
        };
        // Replacing an expired token must not drop the statuses that are waiting for a valid one.
        if !self.format.keeps_repository_on_reconnect() || !self.update_channel(&channel)? {
            self.remove_forge_channel(&project);
            if forge != Forge::Git {
                self.add_channel(&channel)?;
            }
        }
        self.create_project(&project)?;
        let id =
            self.state.project(&project).map(|project| project.id).ok_or_else(|| not_found("project"))?;
        let mut repository = Repository {
            forge,
            url,
            directory,
            secret,
            api_url,
            app_id,
            root_cert,
            allow_private,
            connected_by: self.actor.to_owned(),
            poll_requests: 0,
            refs_listed: false,
            previous_url: None,
            processed_commits: BTreeMap::new(),
            archived_refs: Arc::default(),
            token_expires_at: None,
            pull_requests: BTreeMap::new(),
            failure: None,
            problems: BTreeMap::new(),
        };
        if let Some(previous) =
            self.state.repositories.remove(&id).filter(|_| self.format.keeps_repository_on_reconnect())
        {
            carry_over(previous, &mut repository);
        }
        self.state.repositories.insert(id, repository);
        done()
    }

    /// Deletes the repositories of projects that are removed or being removed, including each repository's
    /// notification channel and access token.
    pub(in crate::apply) fn prune_repositories(&mut self) {
        if !self.format.prunes_repositories() {
            return;
        }
        let state = &*self.state;
        let is_retained = |id: &ProjectId| {
            let is_removing = |status| status == EnvironmentStatus::Removing { with_project: true };
            state.projects.contains_key(id) && !state.environments_of(*id).any(|e| is_removing(e.status))
        };
        let connected_ids: BTreeSet<_> = state.repositories.keys().copied().filter(is_retained).collect();
        let projects = connected_ids.iter().filter_map(|id| state.projects.get(id));
        let used_names: BTreeSet<_> =
            projects.map(|project| Repository::channel_name(&project.name)).collect();
        let channels = state.notifications.channels.values();
        let unused_channels = channels
            .filter(|c| matches!(c.receiver, Receiver::Forge { .. }) && !used_names.contains(&c.name));
        let unused_names: Vec<_> = unused_channels.map(|channel| channel.name.clone()).collect();
        self.state.repositories.retain(|id, _| connected_ids.contains(id));
        for name in unused_names {
            // Cannot fail: the name comes from the list of channels.
            let _ = self.remove_channel(&name);
        }
    }

    /// Removes the channel that reports the project's deployments to its Git host.
    fn remove_forge_channel(&mut self, project: &str) {
        let name = Repository::channel_name(project);
        let existing = self.state.notifications.channel(&name);
        if existing.is_some_and(|(_, channel)| matches!(channel.receiver, Receiver::Forge { .. })) {
            // Cannot fail: the channel was just found.
            let _ = self.remove_channel(&name);
        }
    }

    fn record_poll(
        &mut self,
        project: &str,
        heads: Result<&BTreeMap<String, String>, &String>,
        initial_branch: Option<&str>,
        pull_requests: &BTreeMap<u64, PullRequest>,
    ) -> ApplyResult {
        let (wall_time, is_old_format) = (self.wall_time, !self.format.keeps_repository_on_reconnect());
        let max_refs = if self.format.has_higher_ref_limits() {
            Repository::MAX_LISTED_REFS
        } else {
            Repository::MAX_REFS
        };
        let max_pulls = Repository::MAX_PULL_REQUESTS;
        let repository = self.repository_mut(project)?;
        let heads = match heads {
            Ok(heads) if heads.len() <= max_refs && pull_requests.len() <= max_pulls => heads,
            Ok(_) => {
                repository.failure = Some(format!(
                    "the repository has more than {max_refs} branches and tags, or more than {max_pulls} open pull requests"
                ));
                return done();
            }
            Err(reason) => {
                repository.failure = Some(Repository::sanitize(reason));
                return done();
            }
        };
        repository.failure = None;
        let is_first_listing = repository.awaits_first_listing() || is_old_format && !repository.refs_listed;
        repository.previous_url = None;
        repository.refs_listed = true;
        let approved_commit_of =
            |number: &u64| repository.pull_requests.get(number).and_then(|p| p.approved_commit.clone());
        let open_prs = pull_requests.iter().map(|(number, pull)| {
            (*number, PullRequest { approved_commit: approved_commit_of(number), ..pull.sanitized() })
        });
        repository.pull_requests = open_prs.collect();
        repository.processed_commits.retain(|reference, _| match pull_number(reference) {
            Some(number) => pull_requests.contains_key(&number),
            None => heads.contains_key(reference),
        });
        if is_first_listing {
            let preexisting_refs =
                heads.iter().filter(|(reference, _)| Some(reference.as_str()) != initial_branch);
            for (reference, commit) in preexisting_refs {
                let known = repository.processed_commits.get(reference);
                if !is_old_format && known.is_some_and(|record| record.commit == *commit) {
                    continue;
                }
                let record = ProcessedCommit {
                    commit: Repository::sanitize(commit),
                    wall_time,
                    outcome: CommitOutcome::Preexisting,
                };
                repository.processed_commits.insert(Repository::sanitize(reference), record);
            }
        }
        done()
    }
}

/// Keeps the progress, so that new credentials or a new name lose no approval and undo no rollback. Records and
/// approvals name their commit, so they do no harm if the URL is that of another repository.
fn carry_over(previous: Repository, next: &mut Repository) {
    if (previous.forge, &previous.directory) != (next.forge, &next.directory) {
        return;
    }
    let listed_url = previous.previous_url.unwrap_or(previous.url);
    next.previous_url = (!Repository::is_same_url(&listed_url, &next.url)).then_some(listed_url);
    next.pull_requests = previous.pull_requests;
    next.archived_refs = previous.archived_refs;
    next.processed_commits = previous.processed_commits;
    for (reference, record) in &mut next.processed_commits {
        // The old credentials may have caused a refusal. A retried tag could replace a newer one, though.
        let is_refused = matches!(&record.outcome, CommitOutcome::NotDeployed { reason } if reason != Repository::NO_ENVIRONMENT);
        if is_refused && !reference.starts_with("refs/tags/") {
            record.commit.clear();
        }
    }
}

fn sanitize_outcome(outcome: &CommitOutcome) -> CommitOutcome {
    match outcome {
        CommitOutcome::NotDeployed { reason } => {
            CommitOutcome::NotDeployed { reason: Repository::sanitize(reason) }
        }
        CommitOutcome::Preexisting | CommitOutcome::Deployed { .. } => outcome.clone(),
    }
}
