//! Repositories that projects follow.

use std::collections::{BTreeMap, BTreeSet};

use super::{Answer, Change, done, invalid, not_found, unchanged, validate};
use crate::command::{NewChannel, NewRepository, Rejection, Repositories};
use crate::model::{
    CommitOutcome, Forge, ProjectId, PullRequest, Receiver, Repository, SeenCommit, Standing, Topic,
    short_hash,
};
use crate::version::ISOLATION;

/// The most branches and tags of one repository that are followed, and the most open pull requests.
const HEADS_MAX: usize = 2_000;
const PULLS_MAX: usize = 500;
/// The longest URL, and the longest of other texts, in bytes.
const URL_MAX: usize = 1_024;
const TEXT_MAX: usize = 500;
/// What is told to the forge.
const TOLD: [Topic; 5] =
    [Topic::Started, Topic::Succeeded, Topic::RolledBack, Topic::Failed, Topic::Cancelled];

impl Change<'_> {
    pub(super) fn repositories(&mut self, asked: &Repositories) -> Answer {
        match asked {
            Repositories::Connect(new) => self.connect(new),
            Repositories::Disconnect { project } => {
                let id = self.following(project)?;
                self.state.repositories.remove(&id);
                self.end_reports(project);
                done()
            }
            Repositories::Look { project } => {
                let repository = self.followed(project)?;
                repository.asked += 1;
                done()
            }
            Repositories::Approve { project, pull_request, commit } => {
                let repository = self.followed(project)?;
                let found = repository.pull_requests.get_mut(pull_request);
                let found = found.ok_or_else(|| not_found(format!("open pull request {pull_request}")))?;
                if found.commit != *commit {
                    return Err(Rejection::Conflict {
                        why: format!(
                            "pull request {pull_request} has another commit by now, {}; read that one first",
                            short_hash(&found.commit)
                        ),
                    });
                }
                if found.approved.as_ref() == Some(commit) {
                    return unchanged();
                }
                found.approved = Some(commit.clone());
                repository.asked += 1;
                done()
            }
            Repositories::Looked { project, heads, first, pull_requests } => {
                self.looked(project, heads.as_ref(), first.as_deref(), pull_requests)
            }
            Repositories::Handled { project, reference, commit, outcome } => {
                let (wall, commit, outcome) = (self.wall, plain(commit), told(outcome));
                let repository = self.followed(project)?;
                repository.seen.insert(plain(reference), SeenCommit { commit, wall, outcome });
                done()
            }
            Repositories::RenewPreviewPassword { project } => {
                let id =
                    self.state.project(project).ok_or_else(|| not_found(format!("project {project:?}")))?.id;
                if let Some(project) = self.state.projects.get_mut(&id) {
                    project.preview_password = project.preview_password.wrapping_add(1);
                }
                done()
            }
        }
    }

    fn following(&self, project: &str) -> Result<ProjectId, Rejection> {
        let id = self.state.project(project).map(|project| project.id);
        let id = id.filter(|id| self.state.repositories.contains_key(id));
        id.ok_or_else(|| not_found(format!("repository that project {project:?} follows")))
    }

    fn followed(&mut self, project: &str) -> Result<&mut Repository, Rejection> {
        let id = self.following(project)?;
        self.state.repositories.get_mut(&id).ok_or_else(|| not_found("repository"))
    }

    fn connect(&mut self, new: &NewRepository) -> Answer {
        validate::name("project", &new.project)?;
        let NewRepository { project, forge, url, directory, secret, root, allow_private } = new.clone();
        if url.len() > URL_MAX || directory.len() > URL_MAX || url.contains(char::is_control) {
            return Err(invalid("the address of the repository is too long"));
        }
        let is_allowed = url.starts_with("https://") || allow_private && url.starts_with("http://");
        if !is_allowed {
            return Err(invalid(
                "the address of the repository must begin with https://; http:// only with --allow-private, for a server in your own network",
            ));
        }
        self.end_reports(&project);
        if forge != Forge::Git {
            self.add_channel(&NewChannel {
                name: reports(&project),
                receiver: Receiver::Forge { forge, repository: url.clone() },
                secret: secret.clone(),
                root: root.clone(),
                projects: BTreeSet::from([project.clone()]),
                topics: TOLD.into(),
                allow_private,
            })?;
        }
        self.create_project(&project)?;
        let id =
            self.state.project(&project).map(|project| project.id).ok_or_else(|| not_found("project"))?;
        let repository = Repository {
            forge,
            url,
            directory,
            secret,
            root,
            allow_private,
            by: self.by.to_owned(),
            asked: 0,
            listed: false,
            seen: BTreeMap::new(),
            pull_requests: BTreeMap::new(),
            failure: None,
        };
        self.state.repositories.insert(id, repository);
        done()
    }

    /// Forgets the repositories of projects that are removed or being removed, with their channels and access tokens.
    pub(super) fn disconnect_removed(&mut self) {
        if self.version < ISOLATION {
            return;
        }
        let state = &*self.state;
        let stays = |id: &ProjectId| {
            let is_leaving = |standing| standing == Standing::Leaving { with_project: true };
            state.projects.contains_key(id) && !state.environments_of(*id).any(|e| is_leaving(e.standing))
        };
        let connected: BTreeSet<_> = state.repositories.keys().copied().filter(stays).collect();
        let names = connected.iter().filter_map(|id| state.projects.get(id));
        let used: BTreeSet<_> = names.map(|project| reports(&project.name)).collect();
        let channels = state.notifications.channels.values();
        let unused =
            channels.filter(|c| matches!(c.receiver, Receiver::Forge { .. }) && !used.contains(&c.name));
        let unused: Vec<_> = unused.map(|channel| channel.name.clone()).collect();
        self.state.repositories.retain(|id, _| connected.contains(id));
        for name in unused {
            // It was just listed.
            let _ = self.remove_channel(&name);
        }
    }

    /// The forge is told nothing any more.
    fn end_reports(&mut self, project: &str) {
        let name = reports(project);
        let known = self.state.notifications.channel(&name);
        if known.is_some_and(|(_, channel)| matches!(channel.receiver, Receiver::Forge { .. })) {
            // It was just there.
            let _ = self.remove_channel(&name);
        }
    }

    fn looked(
        &mut self,
        project: &str,
        heads: Result<&BTreeMap<String, String>, &String>,
        first: Option<&str>,
        pull_requests: &BTreeMap<u64, PullRequest>,
    ) -> Answer {
        let wall = self.wall;
        let repository = self.followed(project)?;
        let heads = match heads {
            Ok(heads) if heads.len() <= HEADS_MAX && pull_requests.len() <= PULLS_MAX => heads,
            Ok(_) => {
                repository.failure = Some(format!(
                    "it has more than {HEADS_MAX} branches and tags, or {PULLS_MAX} open pull requests"
                ));
                return done();
            }
            Err(why) => {
                repository.failure = Some(plain(why));
                return done();
            }
        };
        repository.failure = None;
        let approved = |number: &u64| repository.pull_requests.get(number).and_then(|p| p.approved.clone());
        let open = pull_requests.iter().map(|(number, found)| {
            let found = PullRequest {
                title: plain(&found.title),
                author: plain(&found.author),
                branch: plain(&found.branch),
                commit: plain(&found.commit),
                reference: plain(&found.reference),
                fork: found.fork,
                approved: approved(number),
            };
            (*number, found)
        });
        repository.pull_requests = open.collect();
        let of_pull =
            |reference: &str| reference.strip_prefix("refs/pull/").and_then(|n| n.parse::<u64>().ok());
        repository.seen.retain(|reference, _| match of_pull(reference) {
            Some(number) => pull_requests.contains_key(&number),
            None => heads.contains_key(reference),
        });
        if !repository.listed {
            repository.listed = true;
            let earlier = heads.iter().filter(|(reference, _)| Some(reference.as_str()) != first);
            for (reference, commit) in earlier {
                let seen = SeenCommit { commit: plain(commit), wall, outcome: CommitOutcome::Earlier };
                repository.seen.insert(plain(reference), seen);
            }
        }
        done()
    }
}

/// The name of the notification channel by which a forge is told of a project's deployments.
fn reports(project: &str) -> String {
    format!("repository of {project}")
}

fn plain(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(TEXT_MAX).collect()
}

fn told(outcome: &CommitOutcome) -> CommitOutcome {
    match outcome {
        CommitOutcome::NotDeployed { why } => CommitOutcome::NotDeployed { why: plain(why) },
        CommitOutcome::Earlier | CommitOutcome::Deployed { .. } => outcome.clone(),
    }
}
