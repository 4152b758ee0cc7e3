//! Handles connected repositories: lists their branches, fetches commits, and runs the hook to deploy them.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_api::ApiContext;
use temps_control::{GitClient, Origin, PendingCommit, RemoteRefs};
use temps_core::model::{CommitOutcome, DeploymentId};
use tokio::process::Command;
use url::Url;

use crate::GitCaches;
use crate::limits::MAX_CPU_SECS;
use crate::process::run_git;
use crate::protocol::{FetchedCommit, HookReport, RefUpdate};
use crate::workspace::Workspace;

/// History depth to fetch. The `paths` setting in `[push]` needs enough history to compare against the last
/// deployed commit.
const DEPTH_FLAG: &str = "--depth=50";
/// Local ref that receives the fetched commit.
const FETCHED_REF: &str = "refs/temps/fetched";
const DEFAULT_BRANCH_REF: &str = "refs/temps/default";
/// Timeout for deploying one commit. Other commits of the same repository wait in the meantime.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Maximum length of a stored failure reason, in characters.
const MAX_REASON_CHARS: usize = 300;

/// Deploys the commits of connected repositories.
pub struct GitFetcher {
    caches: GitCaches,
    context: ApiContext,
}

impl GitFetcher {
    /// Creates a fetcher that uses the same `caches` as `git push`.
    #[must_use]
    pub fn new(caches: GitCaches, context: ApiContext) -> Self {
        Self { caches, context }
    }

    async fn fetch_and_deploy(
        &self,
        workspace: &Workspace,
        origin: &Origin,
        pending_commit: &PendingCommit,
    ) -> Result<CommitOutcome, String> {
        let mut fetch_command = remote_command(workspace, origin).await?;
        fetch_command.args([
            "fetch",
            "-q",
            DEPTH_FLAG,
            "--no-tags",
            "--no-auto-gc",
            &origin.url,
            &format!("+{}:{FETCHED_REF}", pending_commit.fetch_ref),
        ]);
        fetch_command.args(
            pending_commit.default_branch.iter().map(|branch| format!("+{branch}:{DEFAULT_BRANCH_REF}")),
        );
        if let Err(error) = run_git(&workspace.sandbox, &mut fetch_command, "").await {
            workspace.check_cache().await;
            return Err(last_git_error(&error));
        }
        let Ok(commit) = resolve_ref(workspace, FETCHED_REF).await else {
            return Ok(CommitOutcome::NotDeployed {
                reason: "the ref does not point to a commit".to_owned(),
            });
        };
        if pending_commit.commit.is_empty() || !commit.starts_with(&pending_commit.commit) {
            return Err("the ref has moved to another commit".to_owned());
        }
        let default_branch = match pending_commit.default_branch.clone() {
            Some(reference) => {
                Some(RefUpdate { reference, commit: resolve_ref(workspace, DEFAULT_BRANCH_REF).await? })
            }
            None => None,
        };
        let fetched_commit = FetchedCommit {
            update: RefUpdate { reference: pending_commit.reference.clone(), commit },
            branch: pending_commit.branch.clone(),
            default_branch,
            pull_requests_only: pending_commit.previews_require_pr,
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
        let Some(report) = workspace.read_report() else {
            if started_at.elapsed().as_secs() >= MAX_CPU_SECS {
                return Ok(CommitOutcome::NotDeployed {
                    reason: "reading the commit's files took too much CPU time".to_owned(),
                });
            }
            return Err(format!(
                "the hook exited without a report: {}",
                to_single_line(&hook_result.err().unwrap_or_default())
            ));
        };
        workspace.cache_commits(&report).await;
        let HookReport { deployed_commits, skip_reason, retryable } = report;
        match (deployed_commits.last(), to_single_line(&skip_reason.unwrap_or_default())) {
            (Some((_, number)), _) => Ok(CommitOutcome::Deployed { deployment: Some(DeploymentId(*number)) }),
            (None, reason) if retryable => Err(reason),
            (None, reason) => Ok(CommitOutcome::NotDeployed { reason }),
        }
    }
}

#[async_trait]
impl GitClient for GitFetcher {
    async fn heads(&self, origin: &Origin) -> Result<RemoteRefs, String> {
        let workspace = Workspace::open(&self.caches.0, &origin.project).await?;
        let mut ls_remote_command = remote_command(&workspace, origin).await?;
        ls_remote_command.args(["ls-remote", "--symref", &origin.url, "HEAD", "refs/heads/*", "refs/tags/*"]);
        Ok(parse_refs(
            &run_git(&workspace.sandbox, &mut ls_remote_command, "")
                .await
                .map_err(|error| last_git_error(&error))?,
        ))
    }

    async fn deploy(&self, origin: &Origin, pending: &PendingCommit) -> Result<CommitOutcome, String> {
        let workspace = Workspace::open(&self.caches.0, &origin.project).await?;
        tokio::select! {
            outcome = self.fetch_and_deploy(&workspace, origin, pending) => outcome,
            reason = workspace.wait_until_disk_full() => Err(reason),
            reason = workspace.wait_until_fetch_too_large() => Ok(CommitOutcome::NotDeployed { reason }),
            () = tokio::time::sleep(DEPLOY_TIMEOUT) => {
                Ok(CommitOutcome::NotDeployed { reason: "fetching and packing timed out after 30 minutes".to_owned() })
            }
        }
    }
}

/// Builds a git command that is restricted to connecting to the repository's server.
async fn remote_command(workspace: &Workspace, origin: &Origin) -> Result<Command, String> {
    let url = Url::parse(&origin.url).map_err(|error| error.to_string())?;
    let (host, port) = (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(443));
    let addresses: Vec<_> = origin.addresses.iter().map(|address| address.ip().to_string()).collect();
    let mut settings = vec![
        ("http.followRedirects", "false".to_owned()),
        ("http.curloptResolve", format!("{host}:{port}:{}", addresses.join(","))),
        // Give up if the server sends nothing for a minute.
        ("http.lowSpeedLimit", "1".to_owned()),
        ("http.lowSpeedTime", "60".to_owned()),
    ];
    if let Some((user, token)) = &origin.login {
        let login = STANDARD.encode(format!("{user}:{token}"));
        settings.push(("http.extraHeader", format!("Authorization: Basic {login}")));
    }
    if let Some(root_cert) = &origin.root_cert {
        let file = workspace.path.join("root.pem");
        std::fs::write(&file, root_cert).map_err(|error| error.to_string())?;
        settings.push(("http.sslCAInfo", file.display().to_string()));
    }
    let mut git = workspace.command("git").await?;
    // Pass the settings as environment variables, because any user on the machine can read arguments.
    git.env("GIT_CONFIG_COUNT", settings.len().to_string()).env("GIT_ALLOW_PROTOCOL", "https:http");
    for (n, (key, value)) in settings.into_iter().enumerate() {
        git.env(format!("GIT_CONFIG_KEY_{n}"), key).env(format!("GIT_CONFIG_VALUE_{n}"), value);
    }
    Ok(git)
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

/// Extracts git's last error message from `stderr`.
fn last_git_error(stderr: &str) -> String {
    let start = stderr.rfind("error: ").or_else(|| stderr.rfind("fatal: ")).map_or(0, |index| index + 7);
    to_single_line(&stderr[start..])
}

fn to_single_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_REASON_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::{last_git_error, parse_refs};

    #[test]
    fn extracts_last_error_as_one_line() {
        assert_eq!(last_git_error("remote: hello\nerror: no access\n  ask again\n"), "no access ask again");
        assert_eq!(
            last_git_error("git failed on this node: fatal: repository not found"),
            "repository not found"
        );
    }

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
