//! Handles connected repositories: lists their branches, fetches commits, and runs the hook to deploy them.

mod address;
mod backoff;
mod config;
mod contents;
mod errors;
mod lfs;
mod remote;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use temps_api::ApiContext;
use temps_control::{CommitResult, GitClient, Origin, PendingCommit, RemoteRefs};
use temps_core::model::{CommitOutcome, DeploymentId};
use temps_project::git::ObjectFormat;

use crate::GitCaches;
use crate::limits::MAX_CPU_SECS;
use crate::process::run_git;
use crate::protocol::{CANDIDATE_PREFIX, FETCHED_REF, FetchedCommit, HookReport, RefUpdate};
use crate::workspace::Workspace;
use backoff::Backoff;
pub(crate) use contents::complete;
use errors::{to_single_line, without_excerpt};
pub(crate) use remote::Access;
use remote::{REMOTE_NAME, Remote};

/// History depth to fetch. The `paths` setting in `[push]` needs enough history to compare against the last
/// deployed commit.
const DEPTH_FLAG: &str = "--depth=50";
const DEFAULT_BRANCH_REF: &str = "refs/temps/default";
/// Timeout for deploying one commit. Other commits of the same repository wait in the meantime.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Deploys the commits of connected repositories.
pub struct GitFetcher {
    caches: GitCaches,
    context: ApiContext,
    backoff: Mutex<Backoff>,
}

impl GitFetcher {
    /// Creates a fetcher that uses the same `caches` as `git push`.
    #[must_use]
    pub fn new(caches: GitCaches, context: ApiContext) -> Self {
        Self { caches, context, backoff: Mutex::default() }
    }

    /// Fetches a commit and runs the hook, within the limits of time and space. With `tags`, the hook chooses
    /// among them instead of deploying the commit. Fails only if a retry may succeed.
    async fn process(
        &self,
        origin: &Origin,
        pending: &PendingCommit,
        tags: &[String],
    ) -> Result<HookReport, String> {
        let workspace =
            Workspace::open(&self.caches.0, &origin.project, ObjectFormat::of_hash(&pending.commit)).await?;
        let report = tokio::select! {
            report = self.fetch_and_run_hook(&workspace, origin, pending, tags) => report?,
            reason = workspace.wait_until_disk_full() => return Err(reason),
            reason = workspace.wait_until_fetch_too_large() => refusal(&reason),
            () = tokio::time::sleep(DEPLOY_TIMEOUT) => refusal("fetching and packing timed out after 30 minutes"),
        };
        if report.retryable { Err(reason_of(&report)) } else { Ok(report) }
    }

    async fn fetch_and_run_hook(
        &self,
        workspace: &Workspace,
        origin: &Origin,
        pending_commit: &PendingCommit,
        tags: &[String],
    ) -> Result<HookReport, String> {
        let mut access = Access::prepare(origin, &workspace.path)?;
        let mut remote = Remote::open(&access).map_err(|failure| failure.message)?;
        let mut fetch_command = workspace.command("git").await?;
        fetch_command.args([
            "fetch",
            "-q",
            DEPTH_FLAG,
            "--no-tags",
            "--no-auto-gc",
            REMOTE_NAME,
            &format!("+{}:{FETCHED_REF}", pending_commit.fetch_ref),
        ]);
        fetch_command.args(
            pending_commit.default_branch.iter().map(|branch| format!("+{branch}:{DEFAULT_BRANCH_REF}")),
        );
        fetch_command.args(tags.iter().map(|tag| format!("+{tag}:{CANDIDATE_PREFIX}{tag}")));
        if let Err(failure) = remote.run(&mut fetch_command, Some(&workspace.sandbox)).await {
            workspace.check_cache().await;
            return Err(failure.message);
        }
        access.url = remote.url.into();
        let Ok(commit) = resolve_ref(workspace, FETCHED_REF).await else {
            return Ok(refusal("the ref does not point to a commit"));
        };
        if tags.is_empty()
            && (pending_commit.commit.is_empty() || !commit.starts_with(&pending_commit.commit))
        {
            return Err("the ref has moved to another commit".to_owned());
        }
        let default_branch = match pending_commit.default_branch.clone() {
            Some(reference) => {
                Some(RefUpdate { reference, commit: resolve_ref(workspace, DEFAULT_BRANCH_REF).await? })
            }
            None => None,
        };
        let keeps_failing =
            self.backoff.lock().keeps_failing(&origin.project, pending_commit, Instant::now());
        let fetched_commit = FetchedCommit {
            update: RefUpdate { reference: pending_commit.reference.clone(), commit },
            branch: pending_commit.branch.clone(),
            default_branch,
            pull_requests_only: pending_commit.previews_require_pr,
            from_fork: pending_commit.from_fork,
            fork_url: pending_commit.fork_url.clone(),
            has_moved: pending_commit.has_moved,
            keeps_failing,
            chooses_tags: !tags.is_empty(),
            access,
        };
        let (token, _token_guard) = self.context.issue_repository_token(&origin.project)?;
        let mut hook_command = workspace.command(&self.caches.0.program).await?;
        workspace.set_hook_env(
            hook_command.arg("receive"),
            &token,
            &origin.directory,
            Some(fetched_commit),
        )?;
        let started_at = Instant::now();
        // If the hook rejects the commit, the hook's report gives the reason.
        let hook_result = run_git(&workspace.sandbox, &mut hook_command, "").await;
        let Some(report) = workspace.read_report::<HookReport>() else {
            if started_at.elapsed().as_secs() >= MAX_CPU_SECS {
                return Ok(refusal("reading the commit's files took too much CPU time"));
            }
            return Err(format!(
                "the hook exited without a report: {}",
                to_single_line(&hook_result.err().unwrap_or_default())
            ));
        };
        workspace.cache_commits(&report).await;
        Ok(report)
    }
}

#[async_trait]
impl GitClient for GitFetcher {
    async fn heads(&self, origin: &Origin) -> Result<RemoteRefs, String> {
        // Open a workspace even though listing refs downloads no objects. Git runs in the workspace's
        // sandbox, and `Access::prepare` needs the workspace's directory.
        let workspace = Workspace::open(&self.caches.0, &origin.project, ObjectFormat::default()).await?;
        let access = Access::prepare(origin, &workspace.path)?;
        let mut remote = Remote::open(&access).map_err(|failure| failure.message)?;
        let mut git = workspace.command("git").await?;
        git.args(["ls-remote", "--symref", REMOTE_NAME, "HEAD", "refs/heads/*", "refs/tags/*"]);
        let listing = remote.run(&mut git, Some(&workspace.sandbox)).await;
        Ok(parse_refs(&listing.map_err(|failure| failure.message)?))
    }

    async fn passed_over_tags(
        &self,
        origin: &Origin,
        default_branch: &PendingCommit,
        tags: &[String],
    ) -> Result<BTreeMap<String, String>, String> {
        Ok(self.process(origin, default_branch, tags).await?.passed_over_tags)
    }

    async fn deploy(&self, origin: &Origin, pending: &PendingCommit) -> Result<CommitResult, String> {
        let started_at = Instant::now();
        self.backoff.lock().check(&origin.project, pending, started_at)?;
        let report = self.process(origin, pending, &[]).await;
        let result = report.as_ref().map(outcome_of).map_err(String::clone);
        let outcome =
            self.backoff.lock().record(&origin.project, pending, (started_at, Instant::now()), result)?;
        let HookReport { environment, is_skipped, warnings, .. } = report.unwrap_or_default();
        Ok(CommitResult { outcome, environment, is_skipped, warnings })
    }
}

fn refusal(reason: &str) -> HookReport {
    HookReport { skip_reason: Some(reason.to_owned()), ..HookReport::default() }
}

fn outcome_of(report: &HookReport) -> CommitOutcome {
    match report.deployed_commits.last() {
        Some((_, number)) => CommitOutcome::Deployed { deployment: Some(DeploymentId(*number)) },
        None => CommitOutcome::NotDeployed { reason: reason_of(report) },
    }
}

fn reason_of(report: &HookReport) -> String {
    to_single_line(&without_excerpt(report.skip_reason.as_deref().unwrap_or_default()))
}

/// Returns the hash of the commit that `reference` points to.
async fn resolve_ref(workspace: &Workspace, reference: &str) -> Result<String, String> {
    let mut git = workspace.command("git").await?;
    git.args(["rev-parse", "--verify", &format!("{reference}^{{commit}}")]);
    Ok(run_git(&workspace.sandbox, &mut git, "").await?.trim().to_owned())
}

/// Parses `git ls-remote` output. The command matches its patterns against ref suffixes, so the output can
/// include unwanted refs such as `refs/for/refs/heads/main`.
fn parse_refs(listing: &str) -> RemoteRefs {
    let mut heads = RemoteRefs::default();
    for (target, name) in listing.lines().filter_map(|line| line.split_once('\t')) {
        match target.strip_prefix("ref: ") {
            Some(branch) if name == "HEAD" => heads.default_ref = Some(branch.to_owned()),
            // An annotated tag is followed by a `^{}` line with the tagged commit's hash. That hash replaces
            // the tag object's hash.
            None if name.starts_with("refs/heads/") || name.starts_with("refs/tags/") => {
                heads.commits.insert(name.trim_end_matches("^{}").to_owned(), target.to_owned());
            }
            Some(_) | None => {}
        }
    }
    heads
}

#[cfg(test)]
mod tests {
    use super::parse_refs;

    #[test]
    fn parses_only_head_branches_and_tags() {
        let refs = parse_refs(
            "ref: refs/heads/main\tHEAD\na\tHEAD\na\trefs/heads/main\nb\trefs/for/refs/heads/main\n\
             ref: refs/heads/evil\trefs/remotes/x/HEAD\nt\trefs/tags/v1\nc\trefs/tags/v1^{}\n",
        );
        assert_eq!(refs.default_ref.as_deref(), Some("refs/heads/main"));
        let listing: Vec<_> = refs.commits.iter().map(|(name, commit)| format!("{name} {commit}")).collect();
        assert_eq!(listing, ["refs/heads/main a", "refs/tags/v1 c"]);
    }
}
