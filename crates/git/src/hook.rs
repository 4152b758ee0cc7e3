//! `temps receive`: the hook that reads pushed or fetched commits and deploys them. The server runs it in a
//! workspace, and shows its output to the user who pushes.

mod branches;
mod fetched;
mod push;
mod queue;
mod skip;
mod tags;
mod tree;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use nix::sys::resource::{Resource, setrlimit};
use serde::Serialize;
use temps_core::model::{Commit, Origin};
use temps_core::previews::stored_branch;
use temps_deploy::review::AcceptBy;
use temps_deploy::{Code, Deployer, Failure, PushedCommit, WaitUntil, escape};
use temps_project::file::{ProjectFile, PushRules};
use temps_project::git;
use temps_project::push::{DeployTarget, PreviewPolicy};

use crate::limits::MAX_CPU_SECS;
use crate::protocol::{
    ENDPOINT_VAR, HookReport, HookRequest, PushReport, REPORT_FILE, REQUEST_VAR, RefUpdate, TOKEN_VAR,
};
use queue::QueueTicket;
use tree::Tree;

/// A commit and the environment to deploy it to.
struct PlannedDeploy {
    commit: Commit,
    /// The files to deploy, including any submodule and Git LFS content that was part of the push.
    tree: Tree,
    target: DeployTarget,
    rules: PushRules,
}

/// What became of a [`PlannedDeploy`].
enum DeployOutcome {
    Skipped {
        reason: String,
    },
    /// The cluster accepted the deployment. `code` is its result, or success if the hook did not wait.
    Submitted {
        deployment: u64,
        code: Code,
    },
}

struct Hook {
    request: HookRequest,
    deployer: Deployer,
    /// The hook's position in the deployment queue, reserved when the hook started. Only the hook's first
    /// deployment uses it.
    ticket: Option<QueueTicket>,
    /// The key from which each deployment's idempotency key is derived.
    idempotency_key: Option<String>,
    wait_until: WaitUntil,
    /// The names of the harms that the push options accept.
    accepted: Vec<String>,
    /// The environments of the deployments so far.
    environments: Vec<String>,
    /// The warnings about `temps.toml` that were already printed. A push of several refs prints each only
    /// once.
    warnings: BTreeSet<String>,
    /// Warnings to include in the hook's report file. They are stored because nobody sees the hook's output
    /// when the commit was fetched rather than pushed.
    reported_warnings: Vec<String>,
}

/// Runs the hook, reading the request from an environment variable.
pub async fn run() -> ExitCode {
    let Some((request, deployer)) = read_environment() else {
        let _ = writeln!(std::io::stderr(), "error: this command can only be run by a node");
        return Code::Usage.into();
    };
    // Limit CPU time, because crafted ignore patterns can take hours to match. An existing lower limit stays
    // in effect.
    let _ = setrlimit(Resource::RLIMIT_CPU, MAX_CPU_SECS, MAX_CPU_SECS);
    let mut hook = Hook {
        request,
        deployer,
        ticket: None,
        idempotency_key: None,
        wait_until: WaitUntil::Accepted,
        accepted: Vec::new(),
        environments: Vec::new(),
        warnings: BTreeSet::new(),
        reported_warnings: Vec::new(),
    };
    let result = if hook.request.fetched_commit.is_some() {
        let mut report = HookReport::default();
        let result = hook.deploy_fetched_commit(&mut report).await;
        report.warnings = std::mem::take(&mut hook.reported_warnings);
        if let Err(failure) = &result {
            report.skip_reason = Some(failure.to_string());
            report.retryable = is_retryable(failure);
        }
        hook.write_report(&report).and(result)
    } else {
        let mut report = PushReport::new();
        let result = hook.handle_push(&mut report).await;
        hook.write_report(&report).and(result)
    };
    hook.deployer.finish(result.map(|()| Code::Success))
}

fn read_environment() -> Option<(HookRequest, Deployer)> {
    let variable = |name| std::env::var(name).ok();
    let request = serde_json::from_str(&variable(REQUEST_VAR)?).ok()?;
    Some((request, Deployer::new(variable(ENDPOINT_VAR)?, &variable(TOKEN_VAR)?).ok()?))
}

impl Hook {
    fn warn_once(&mut self, warning: &str) {
        if self.warnings.insert(warning.to_owned()) {
            self.deployer.warn(warning);
        }
    }

    fn write_report(&self, report: &impl Serialize) -> Result<(), Failure> {
        let json = serde_json::to_vec(report).map_err(Failure::other)?;
        Ok(std::fs::write(self.request.workspace.join(REPORT_FILE), json)?)
    }

    async fn deploy(&mut self, planned: PlannedDeploy) -> Result<DeployOutcome, Failure> {
        let PlannedDeploy { commit, tree, mut target, rules } = planned;
        let project = self.request.project.clone();
        if let Some(branch) = target.preview.as_ref().and_then(PreviewPolicy::branch) {
            target.environment = self.deployer.preview_name(&project, branch).await?;
        }
        if let Some(reason) = self.skip_reason(&commit, &target.environment, &rules).await? {
            self.deployer.note(&format!(
                "{} is not deployed to {}: {reason}",
                commit.short_hash(),
                target.environment
            ));
            return Ok(DeployOutcome::Skipped { reason });
        }
        if target.preview.is_some() {
            let (commit, name) = (commit.short_hash(), &target.environment);
            self.deployer.note(&format!("Deploying {commit} to the preview {name}"));
        }
        let tree = self.fetch_complete_tree(&rules).await?.unwrap_or(tree);
        let ticket = self.ticket.take().map_or_else(|| queue::join(&self.request.queue_dir), Ok)?;
        ticket.wait()?;
        for warning in tree.missing_content_warnings.iter().filter(|_| tree.commit == commit.hash) {
            self.deployer.warn(&format!("{warning}; push to temps://PROJECT, or use `temps deploy`"));
        }
        let export_dir = tempfile::tempdir_in(&self.request.workspace)?;
        let directory = tree.export(export_dir.path(), &self.request.directory)?;
        let idempotency_key = self.next_idempotency_key(&target.environment);
        let origin = Origin {
            directory: Some(git::sanitize(&self.request.directory)),
            ..git::origin(Path::new("."), &commit.hash)
        };
        let accepted = [self.accepted.clone(), git::accepted_harms(Path::new("."), &commit.hash)].concat();
        let accept_by = if self.request.fetched_commit.is_some() {
            AcceptBy::CommitMessage
        } else {
            AcceptBy::PushOption
        };
        let push =
            PushedCommit { project, directory, target, commit, origin, accepted, accept_by, idempotency_key };
        let submission = self.deployer.submit(push).await;
        // Mark the failure as not retryable, because the cluster would reject the same commit again.
        let submission = submission.map_err(|failure| match failure.code {
            Code::Other => Failure { code: Code::Usage, ..failure },
            _ => failure,
        })?;
        drop(ticket);
        // Deleting many files takes long. What is left when the hook exits goes with the workspace.
        std::thread::spawn(move || drop(export_dir));
        self.reported_warnings.extend_from_slice(submission.warnings());
        let deployment = submission.deployment();
        let code = self.deployer.watch(submission, self.wait_until).await?;
        Ok(DeployOutcome::Submitted { deployment, code })
    }

    /// Returns a distinct key for each deployment. One push can deploy to several environments, and more than once
    /// to each.
    fn next_idempotency_key(&mut self, environment: &str) -> Option<String> {
        let earlier = self.environments.iter().filter(|name| *name == environment).count();
        self.environments.push(environment.to_owned());
        let suffix = if earlier == 0 { String::new() } else { format!("/{earlier}") };
        self.idempotency_key.as_ref().map(|key| format!("{key}/{environment}{suffix}"))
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
        commit: Commit { reference: stored_branch(display_name), ..commit },
        tree,
        target,
        rules: project_file.push,
    })
}

fn is_retryable(failure: &Failure) -> bool {
    matches!(failure.code, Code::Unreachable | Code::Interrupted | Code::Other)
}

/// Returns a ref's short name, such as `main` for `refs/heads/main`.
fn short_name(reference: &str) -> &str {
    reference.splitn(3, '/').nth(2).unwrap_or(reference)
}

/// Returns whether commit `older` is `newer` or one of its ancestors, as far as this node has their history.
fn is_ancestor(older: &str, newer: &str) -> bool {
    git::run(Path::new("."), &["merge-base", "--is-ancestor", older, newer]).is_some()
}
