//! Temporary directory for one push or fetch.
//!
//! The workspace's repository has no branches and borrows objects read-only from the project's cache. Git
//! therefore sees every push as a new branch, and pushes need not wait for each other. Only commits that the
//! cluster accepted are copied to the cache.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use temps_core::model::Redacted;
use temps_core::text;
use tokio::process::Command;
use tokio::sync::OwnedRwLockReadGuard;
use tracing::warn;

use crate::caches::{CacheLocks, SharedState, lock};
use crate::limits::{MAX_CONCURRENT_PUSHES, MAX_PACK_BYTES, RESERVED_DISK_BYTES, free_space};
use crate::process::{remove_dir, run_git};
use crate::protocol::{FetchedCommit, HookReport, HookRequest, REPORT_FILE, REQUEST_VAR};
use crate::sandbox::Sandbox;

pub(crate) const DIR_NAME_PREFIX: &str = "push-";
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum size of the hook's report.
const MAX_REPORT_BYTES: u64 = 1 << 20;

/// A temporary repository and its sandbox. Deleted on drop.
pub(crate) struct Workspace {
    shared: Arc<SharedState>,
    project: String,
    pub(crate) path: PathBuf,
    pub(crate) repository: PathBuf,
    pub(crate) sandbox: Sandbox,
    locks: Arc<CacheLocks>,
    _objects_guard: OwnedRwLockReadGuard<()>,
}

impl Workspace {
    pub(crate) async fn open(shared: &Arc<SharedState>, project: &str) -> Result<Self, String> {
        let map_error = |error: io::Error| format!("this node cannot store the pushed commits: {error}");
        let locks = shared.locks(project);
        // Add one for the reference that the map of locks holds.
        if Arc::strong_count(&locks) > MAX_CONCURRENT_PUSHES + 1 {
            return Err(format!(
                "this node is already handling {MAX_CONCURRENT_PUSHES} pushes to {project}; try again when one has finished"
            ));
        }
        let objects_guard = Arc::clone(&locks.objects_lock).read_owned().await;
        let _update_guard = locks.update.lock().await;
        shared.prepare_cache(project).await?;
        let cache_dir = shared.cache_path(project);
        fs::create_dir_all(queue_dir(&cache_dir)).map_err(map_error)?;
        let sandbox = shared
            .git_installation()
            .await?
            .sandbox
            .clone()
            .allow_read(&cache_dir)
            .allow_read(&shared.hooks_dir());
        let path = {
            let mut active_workspaces = lock(&shared.workspaces);
            let path = tempfile::Builder::new()
                .prefix(DIR_NAME_PREFIX)
                .tempdir_in(&shared.directory)
                .map_err(map_error)?
                .keep();
            active_workspaces.insert(path.clone());
            path
        };
        let workspace = Self {
            shared: Arc::clone(shared),
            project: project.to_owned(),
            repository: path.join("git"),
            sandbox: sandbox.allow_write(&path).allow_write(&queue_dir(&cache_dir)),
            path,
            locks: Arc::clone(&locks),
            _objects_guard: objects_guard,
        };
        shared.init_repository(&workspace.repository).await?;
        let alternates_file = workspace.repository.join("objects/info/alternates");
        fs::write(alternates_file, cache_dir.join("objects").as_os_str().as_encoded_bytes())
            .map_err(map_error)?;
        if cache_dir.join("shallow").exists() {
            fs::copy(cache_dir.join("shallow"), workspace.repository.join("shallow")).map_err(map_error)?;
        }
        Ok(workspace)
    }

    /// Builds a command that runs git or the hook in this repository.
    pub(crate) async fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Result<Command, String> {
        let mut command = self.shared.git_installation().await?.command(program, &self.repository);
        command.env("TMPDIR", &self.path);
        Ok(command)
    }

    /// Passes the request and the API credentials to the hook, or to the git process that starts it.
    pub(crate) fn set_hook_env(
        &self,
        command: &mut Command,
        token: &Redacted,
        directory: &str,
        fetched_commit: Option<FetchedCommit>,
    ) -> Result<(), String> {
        let request = HookRequest {
            project: self.project.clone(),
            directory: directory.to_owned(),
            workspace: self.path.clone(),
            queue_dir: queue_dir(&self.shared.cache_path(&self.project)),
            fetched_commit,
        };
        command
            .env(REQUEST_VAR, serde_json::to_string(&request).map_err(|error| error.to_string())?)
            .env("TEMPS_TOKEN", &token.0)
            .env("TEMPS_ENDPOINTS", &self.shared.endpoint)
            .env("TEMPS_PROGRAM", &self.shared.program)
            .env("TEMPS_CONFIG", self.path.join("config.toml"));
        Ok(())
    }

    /// Returns the hook's report, or `None` if the hook did not finish.
    pub(crate) fn read_report(&self) -> Option<HookReport> {
        let path = self.path.join(REPORT_FILE);
        // The server is not sandboxed, so it must not follow a symlink created inside the sandbox.
        path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
        serde_json::from_reader(io::BufReader::new(fs::File::open(path).ok()?.take(MAX_REPORT_BYTES))).ok()
    }

    /// Waits until the disk is nearly full and returns an error message.
    pub(crate) async fn wait_until_disk_full(&self) -> String {
        while free_space(&self.path).is_none_or(|free| free >= RESERVED_DISK_BYTES) {
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        }
        format!(
            "this node has less than {} of free disk space; free some space, or push to another node",
            text::bytes(RESERVED_DISK_BYTES)
        )
    }

    /// Waits until a fetch exceeds the pack size limit and returns an error message. Git itself has no size
    /// limit for fetches.
    pub(crate) async fn wait_until_fetch_too_large(&self) -> String {
        let fetched_bytes = || -> u64 {
            let packs = self.repository.join("objects/pack").read_dir().into_iter().flatten().flatten();
            packs.filter_map(|pack| pack.metadata().ok()).map(|pack| pack.len()).sum()
        };
        while fetched_bytes() <= MAX_PACK_BYTES {
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        }
        format!("the fetched commits are larger than {}", text::bytes(MAX_PACK_BYTES))
    }

    /// Copies the deployed commits to the cache.
    pub(crate) async fn cache_commits(&self, report: &HookReport) {
        let is_hash = |commit: &&String| commit.len() >= 40 && commit.bytes().all(|b| b.is_ascii_hexdigit());
        let commits = report.deployed_commits.iter().map(|(commit, _)| commit).filter(is_hash);
        let refspecs: Vec<_> =
            commits.map(|commit| format!("+{commit}:refs/temps/commits/{commit}")).collect();
        let Ok(git) = self.shared.git_installation().await else { return };
        if refspecs.is_empty() {
            return;
        }
        let _update_guard = self.locks.update.lock().await;
        self.shared.record_owner(&self.project);
        let cache_dir = self.shared.cache_path(&self.project);
        let mut fetch_command = git.command("git", &cache_dir);
        fetch_command.args([
            "-c",
            "protocol.version=2",
            "fetch",
            "-q",
            "--no-tags",
            "--no-auto-gc",
            "--update-shallow",
        ]);
        fetch_command.arg(&self.repository).args(refspecs);
        if let Err(error) =
            run_git(&self.sandbox.clone().allow_write(&cache_dir), &mut fetch_command, "").await
        {
            warn!(project = self.project, error, "failed to cache commit");
            self.check_cache().await;
        }
    }

    /// Deletes the cache if it is damaged, so that the next attempt does not fail in the same way.
    pub(crate) async fn check_cache(&self) {
        let fsck_args = ["fsck", "--connectivity-only", "--no-dangling"];
        if let Err(error) = self.shared.run_in_cache(&self.project, &fsck_args, "").await {
            warn!(project = self.project, error, "git cache is corrupt; deleting it");
            remove_dir(&self.shared.cache_path(&self.project)).await;
        }
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let (shared, path) = (Arc::clone(&self.shared), self.path.clone());
        // The periodic cleanup removes anything left behind.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                remove_dir(&path).await;
                lock(&shared.workspaces).remove(&path);
            });
        }
    }
}

fn queue_dir(cache: &Path) -> PathBuf {
    cache.join("temps-queue")
}
