//! `temps receive`: the hook that reads received commits and deploys them. Git runs the hook before accepting
//! a push, and rejects the push if the hook fails. For connected repositories, the server runs the hook
//! directly.

mod queue;
mod tree;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use nix::sys::resource::{Resource, setrlimit};
use temps_cli::{Code, Deployer, Failure, PushedCommit, escape};
use temps_core::model::Commit;
use temps_project::file::{ProjectFile, PushRules};
use temps_project::git::{self, FILES_REF_PREFIX, IDEMPOTENCY_KEY_OPTION};
use temps_project::push::{self, CommitOrigin, DeployTarget, SKIP_MARKER};

use crate::limits::MAX_CPU_SECS;
use crate::protocol::{FetchedCommit, HookReport, HookRequest, REPORT_FILE, REQUEST_VAR, RefUpdate};
use tree::Tree;

/// Maximum number of push options to read.
const MAX_PUSH_OPTIONS: usize = 8;

/// A commit and the environment to deploy it to.
struct PlannedDeploy {
    commit: Commit,
    /// The files to deploy, including any submodule and Git LFS content that was part of the push.
    tree: Tree,
    target: DeployTarget,
    rules: PushRules,
}

struct Hook {
    request: HookRequest,
    deployer: Deployer,
    report: HookReport,
}

/// Runs the hook, reading the request from an environment variable.
pub async fn run() -> ExitCode {
    let request = std::env::var(REQUEST_VAR).ok().and_then(|text| serde_json::from_str(&text).ok());
    let (Some(request), Ok(deployer)) = (request, Deployer::open()) else {
        let _ = writeln!(std::io::stderr(), "error: this command can only be run by git on a node");
        return Code::Usage.into();
    };
    // Limit CPU time, because crafted ignore patterns can take hours to match. An existing lower limit stays
    // in effect.
    let _ = setrlimit(Resource::RLIMIT_CPU, MAX_CPU_SECS, MAX_CPU_SECS);
    let mut hook = Hook { request, deployer, report: HookReport::default() };
    let result = hook.deploy_all().await;
    if let Err(failure) = &result {
        hook.report.skip_reason = Some(failure.to_string());
        hook.report.retryable = matches!(failure.code, Code::Unreachable | Code::Interrupted | Code::Other);
    }
    if hook.request.fetched_commit.is_none() && result != Ok(Code::Success) {
        // Git discards the objects of a rejected push, so there is nothing to cache.
        hook.report.deployed_commits.clear();
    }
    let report = serde_json::to_vec(&hook.report).unwrap_or_default();
    if let Err(error) = std::fs::write(hook.request.workspace.join(REPORT_FILE), report) {
        hook.deployer.warn(&format!("the node cannot cache this commit: {error}"));
    }
    hook.deployer.finish(result)
}

impl Hook {
    async fn deploy_all(&mut self) -> Result<Code, Failure> {
        let mut ticket = Some(queue::join(&self.request.queue_dir)?);
        let options: Vec<_> = (0..MAX_PUSH_OPTIONS)
            .filter_map(|n| std::env::var(format!("GIT_PUSH_OPTION_{n}")).ok())
            .collect();
        let base_idempotency_key =
            options.iter().find_map(|option| option.strip_prefix(IDEMPOTENCY_KEY_OPTION));
        let is_detached =
            self.request.fetched_commit.is_some() || options.iter().any(|option| option == "detach");
        let planned_deploys = match &self.request.fetched_commit {
            Some(fetched) => self.plan_fetched_commit(fetched).await?.into_iter().collect(),
            None => self.plan_push()?,
        };
        if planned_deploys.is_empty() {
            self.report.skip_reason = Some("no environment matches this ref".to_owned());
        }
        for PlannedDeploy { commit, tree, target, rules } in planned_deploys {
            if let Some(reason) = self.skip_reason(&commit, &target, &rules).await? {
                self.deployer.note(&format!(
                    "{} is not deployed to {}: {reason}",
                    commit.short_hash(),
                    target.environment
                ));
                self.report.skip_reason = Some(reason);
                continue;
            }
            let ticket = ticket.take().map_or_else(|| queue::join(&self.request.queue_dir), Ok)?;
            ticket.wait()?;
            for warning in tree.missing_content_warnings().into_iter().filter(|_| tree.commit == commit.hash)
            {
                self.deployer.warn(&format!("{warning}; push to temps://PROJECT, or use `temps deploy`"));
            }
            let export_dir = tempfile::tempdir_in(&self.request.workspace)?;
            let directory = tree.export(export_dir.path(), &self.request.directory)?;
            // Include the environment in the key, because one push can deploy to several environments.
            let idempotency_key = base_idempotency_key.map(|key| format!("{key}/{}", target.environment));
            let (project, hash) = (self.request.project.clone(), commit.hash.clone());
            let submission = self
                .deployer
                .submit(PushedCommit { project, directory, target, commit, idempotency_key })
                .await;
            // Mark the failure as not retryable, because the cluster would reject the same commit again.
            let submission = submission.map_err(|failure| match failure.code {
                Code::Other => Failure { code: Code::Usage, ..failure },
                _ => failure,
            })?;
            self.report.deployed_commits.push((hash, submission.deployment()));
            drop((ticket, export_dir));
            let code = self.deployer.watch(submission, is_detached).await?;
            if code != Code::Success {
                return Ok(code);
            }
        }
        Ok(Code::Success)
    }

    /// Plans the deployments for a push. Each commit's own `temps.toml` selects its environment. If any
    /// commit is too large or matches no environment, the whole push fails.
    fn plan_push(&self) -> Result<Vec<PlannedDeploy>, Failure> {
        let lines = std::io::stdin().lines().collect::<Result<Vec<_>, _>>()?;
        let updates: Vec<_> = lines.iter().filter_map(|line| parse_update(line)).collect();
        let file_commits: BTreeMap<&str, &str> = updates
            .iter()
            .filter_map(|update| {
                Some((update.reference.strip_prefix(FILES_REF_PREFIX)?, update.commit.as_str()))
            })
            .collect();
        let plan_update = |update: &RefUpdate| {
            let files_commit =
                file_commits.get(update.reference.strip_prefix("refs/").unwrap_or_default()).copied();
            let project_file =
                tree::read_project_file(files_commit.unwrap_or(&update.commit), &self.request.directory)?;
            let Some(target) = push::resolve_target(&project_file, &update.reference, CommitOrigin::Push)
            else {
                return Err(Failure::usage(format!(
                    "{} matches no environment",
                    escape(short_name(&update.reference))
                ))
                .help(format!(
                    "deployable refs: {}; configure them under [push] in temps.toml",
                    escape(&project_file.push.describe())
                )));
            };
            plan_deploy(update, short_name(&update.reference), files_commit, target, project_file)
        };
        updates
            .iter()
            .filter(|update| !update.reference.starts_with("refs/temps/"))
            .map(plan_update)
            .collect()
    }

    /// Plans the deployment of a commit from a connected repository. The environment is selected by the
    /// default branch's `temps.toml`, not by the commit's own copy.
    async fn plan_fetched_commit(&self, fetched: &FetchedCommit) -> Result<Option<PlannedDeploy>, Failure> {
        let FetchedCommit { update, branch, default_branch, pull_requests_only } = fetched;
        let project_file = match default_branch {
            None => ProjectFile::default(),
            Some(default_ref) => tree::read_project_file(&default_ref.commit, &self.request.directory)
                .map_err(|failure| {
                    let message = format!(
                        "in the default branch {}: {}",
                        escape(short_name(&default_ref.reference)),
                        failure.message
                    );
                    Failure { message, ..failure }
                })?,
        };
        // If the default branch matches no `[push]` rule, production keeps deploying from the branch of its
        // last deployment.
        let mut production_ref = default_branch.as_ref().map(|default| default.reference.clone());
        if production_ref.as_ref().is_none_or(|default| project_file.push.environment_for(default).is_none())
        {
            let last_commit = self.deployer.last_commit(&self.request.project, "production").await?;
            production_ref = last_commit.map(|(_, branch)| format!("refs/heads/{branch}"));
        }
        let pull_request_number = update
            .reference
            .strip_prefix("refs/pull/")
            .and_then(|pull_request_number| pull_request_number.parse().ok());
        let origin = CommitOrigin::Connected {
            production_ref: production_ref.as_deref(),
            pull_requests_only: *pull_requests_only,
            pull_request: pull_request_number.zip(branch.as_deref()),
        };
        let display_name = branch.as_deref().unwrap_or(short_name(&update.reference));
        match push::resolve_target(&project_file, &update.reference, origin) {
            Some(target) => plan_deploy(update, display_name, None, target, project_file).map(Some),
            None if pull_request_number.is_none()
                && project_file.push.environment_for(&update.reference).is_some() =>
            {
                Err(Failure::usage(format!("{} is not the default branch", escape(display_name))).help(
                    "to deploy this branch, add it to `branches` under [push] in the default branch's temps.toml",
                ))
            }
            None => Ok(None),
        }
    }

    /// Returns the reason to skip a commit, if the commit message or the `paths` rule excludes the commit.
    async fn skip_reason(
        &self,
        commit: &Commit,
        target: &DeployTarget,
        rules: &PushRules,
    ) -> Result<Option<String>, Failure> {
        let repository = Path::new(".");
        if push::has_skip_marker(
            &git::run(repository, &["log", "-1", "--format=%B", &commit.hash, "--"]).unwrap_or_default(),
        ) {
            return Ok(Some(format!("the commit message contains {SKIP_MARKER}")));
        }
        if rules.paths.is_empty() {
            return Ok(None);
        }
        let last_hash = self.deployer.last_commit(&self.request.project, &target.environment).await?;
        // Validate the hash, because any user who can deploy may record arbitrary text as a deployment's
        // commit.
        let last_hash =
            last_hash.map(|(hash, _)| hash).filter(|hash| hash.bytes().all(|b| b.is_ascii_hexdigit()));
        let Some(last_hash) = last_hash.filter(|hash| Tree::measure(hash).is_ok()) else { return Ok(None) };
        let changed_files =
            git::run(repository, &["diff", "--name-only", "-z", &last_hash, &commit.hash, "--"]);
        let is_relevant = changed_files.is_none_or(|changed_files| {
            rules.matches_changed_files(changed_files.split('\0').filter(|file| !file.is_empty()))
        });
        let short_hash = last_hash.get(..7).unwrap_or(&last_hash);
        Ok((!is_relevant).then(|| {
            format!(
                "nothing in the watched paths ({}) changed since {short_hash}",
                escape(&rules.paths.join(", "))
            )
        }))
    }
}

fn plan_deploy(
    update: &RefUpdate,
    display_name: &str,
    files_commit: Option<&str>,
    target: DeployTarget,
    project_file: ProjectFile,
) -> Result<PlannedDeploy, Failure> {
    let commit = git::find_commit(Path::new("."), &update.commit);
    let commit = commit
        .ok_or_else(|| Failure::usage(format!("{} does not point to a commit", escape(display_name))))?;
    let mut tree = Tree::measure(&commit.hash)?;
    if let Some(files_commit) = files_commit {
        tree = Tree::measure(files_commit)?;
    }
    Ok(PlannedDeploy {
        commit: Commit { reference: display_name.to_owned(), ..commit },
        tree,
        target,
        rules: project_file.push,
    })
}

/// Parses git's `OLD NEW REFERENCE` line. Returns `None` for a deletion, whose new hash is all zeros.
fn parse_update(line: &str) -> Option<RefUpdate> {
    let [_, commit, reference] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { return None };
    commit
        .bytes()
        .any(|b| b != b'0')
        .then(|| RefUpdate { reference: reference.to_owned(), commit: commit.to_owned() })
}

/// Returns a ref's short name, such as `main` for `refs/heads/main`.
fn short_name(reference: &str) -> &str {
    reference.splitn(3, '/').nth(2).unwrap_or(reference)
}

#[cfg(test)]
mod tests {
    use super::{parse_update, short_name};

    #[test]
    fn parses_hook_input() {
        let update = parse_update("0000 1a2b refs/heads/feature/x").unwrap();
        assert_eq!((update.commit.as_str(), short_name(&update.reference)), ("1a2b", "feature/x"));
        assert!(parse_update("1a2b 0000 refs/heads/main").is_none(), "a deleted branch is ignored");
    }
}
