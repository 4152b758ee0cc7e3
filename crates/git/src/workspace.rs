//! Temporary directory for one push or fetch.
//!
//! The workspace's repository has no branches and borrows objects read-only from the project's caches, so
//! pushes need not wait for each other. Only commits that the cluster accepted are copied to a cache.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use temps_core::model::Redacted;
use temps_core::pushed_refs::is_hash;
use temps_core::text;
use temps_project::git::ObjectFormat;
use tokio::process::Command;
use tokio::sync::OwnedRwLockReadGuard;
use tracing::warn;

use crate::caches::{CacheLocks, History, SharedState};
use crate::limits::{
    MAX_CACHED_PER_PUSH, MAX_CONCURRENT_PUSHES, MAX_PACK_BYTES, RESERVED_DISK_BYTES, free_space,
};
use crate::process::{remove_dir, run_git};
use crate::protocol::{
    ENDPOINT_VAR, FetchedCommit, HookReport, HookRequest, REPORT_FILE, REQUEST_VAR, TOKEN_VAR,
};
use crate::sandbox::Sandbox;

pub(crate) const DIR_NAME_PREFIX: &str = "push-";
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum size of the hook's report.
const MAX_REPORT_BYTES: u64 = 64 << 20;

/// A temporary repository and its sandbox. Deleted on drop.
pub(crate) struct Workspace {
    shared: Arc<SharedState>,
    project: String,
    pub(crate) format: ObjectFormat,
    cache_dir: PathBuf,
    /// Does not exist until the first shallow commit is cached.
    shallow_cache_dir: PathBuf,
    pub(crate) path: PathBuf,
    pub(crate) repository: PathBuf,
    pub(crate) sandbox: Sandbox,
    locks: Arc<CacheLocks>,
    _objects_guard: OwnedRwLockReadGuard<()>,
}

impl Workspace {
    pub(crate) async fn open(
        shared: &Arc<SharedState>,
        project: &str,
        format: ObjectFormat,
    ) -> Result<Self, String> {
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
        let [cache_dir, shallow_cache_dir] =
            [History::Complete, History::Shallow].map(|history| shared.cache_path(project, format, history));
        // Versions before 0.11 kept shallow commits in the same cache.
        if cache_dir.join("shallow").exists() {
            remove_dir(&shallow_cache_dir).await;
            fs::rename(&cache_dir, &shallow_cache_dir).map_err(map_error)?;
        }
        let mut sandbox = shared.git_installation().await?.sandbox.clone();
        let mut alternates = Vec::new();
        for cache in
            std::iter::once(&cache_dir).chain(Some(&shallow_cache_dir).filter(|cache| cache.exists()))
        {
            shared.prepare_cache(project, cache, format).await?;
            sandbox = sandbox.allow_read(cache);
            alternates.extend([cache.join("objects").as_os_str().as_encoded_bytes(), b"\n"].concat());
        }
        fs::create_dir_all(queue_dir(&cache_dir)).map_err(map_error)?;
        let path = {
            let mut active_workspaces = shared.workspaces.lock();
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
            format,
            cache_dir: cache_dir.clone(),
            shallow_cache_dir: shallow_cache_dir.clone(),
            repository: path.join("git"),
            sandbox: sandbox.allow_write(&path).allow_write(&queue_dir(&cache_dir)),
            path,
            locks: Arc::clone(&locks),
            _objects_guard: objects_guard,
        };
        shared.init_repository(&workspace.repository, format).await?;
        fs::write(workspace.repository.join("objects/info/alternates"), alternates).map_err(map_error)?;
        if shallow_cache_dir.join("shallow").exists() {
            fs::copy(shallow_cache_dir.join("shallow"), workspace.shallow_file()).map_err(map_error)?;
        }
        Ok(workspace)
    }

    /// Builds a command that runs git or the hook in this repository.
    pub(crate) async fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Result<Command, String> {
        let mut command = self.shared.git_installation().await?.command(program, &self.repository);
        command.env("TMPDIR", &self.path);
        Ok(command)
    }

    /// Passes the request and the API credentials to the hook.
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
            queue_dir: queue_dir(&self.cache_dir),
            fetched_commit,
        };
        command
            .env(REQUEST_VAR, serde_json::to_string(&request).map_err(|error| error.to_string())?)
            .env(TOKEN_VAR, &token.0)
            .env(ENDPOINT_VAR, &self.shared.endpoint);
        Ok(())
    }

    /// Returns the hook's report, or `None` if the hook did not finish.
    pub(crate) fn read_report<T: DeserializeOwned>(&self) -> Option<T> {
        let path = self.path.join(REPORT_FILE);
        // The server is not sandboxed, so it must not follow a symlink created inside the sandbox.
        path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
        serde_json::from_reader(io::BufReader::new(fs::File::open(path).ok()?.take(MAX_REPORT_BYTES))).ok()
    }

    /// Returns the path of git's list of the commits whose parents are missing.
    pub(crate) fn shallow_file(&self) -> PathBuf {
        self.repository.join("shallow")
    }

    /// Returns the commits and tags that this node has with their whole history.
    pub(crate) async fn complete_hashes(&self) -> Result<BTreeSet<String>, String> {
        let arguments = ["for-each-ref", "--format=%(objectname)"];
        Ok(self
            .shared
            .run_in_cache(&self.cache_dir, &arguments, "")
            .await?
            .lines()
            .map(str::to_owned)
            .collect())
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
        while pack_bytes(&self.repository) <= MAX_PACK_BYTES {
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        }
        format!("the fetched commits are larger than {}", text::bytes(MAX_PACK_BYTES))
    }

    /// Copies the deployed commits to the cache.
    pub(crate) async fn cache_commits(&self, report: &HookReport) {
        self.cache_objects(report.deployed_commits.iter().map(|(commit, _)| commit.as_str()).collect()).await;
    }

    /// Returns whether the caches may take this push's commits even if they are not deployed.
    pub(crate) fn cache_has_capacity(&self) -> bool {
        pack_bytes(&self.repository) + pack_bytes(&self.cache_dir) + pack_bytes(&self.shallow_cache_dir)
            <= MAX_PACK_BYTES
    }

    /// Copies commits or annotated tags to the cache, unless the disk is nearly full.
    pub(crate) async fn cache_objects(&self, mut hashes: BTreeSet<&str>) {
        hashes.retain(|hash| is_hash(hash));
        let needed_bytes = pack_bytes(&self.repository) + RESERVED_DISK_BYTES;
        if !hashes.is_empty()
            && free_space(&self.path).is_none_or(|free| free >= needed_bytes)
            && let Err(error) = self.fetch_into_cache(&hashes).await
        {
            warn!(project = self.project, error, "failed to cache commit");
            self.check_cache().await;
        }
    }

    async fn fetch_into_cache(&self, hashes: &BTreeSet<&str>) -> Result<(), String> {
        let cache = if self.shallow_file().exists() { &self.shallow_cache_dir } else { &self.cache_dir };
        let _update_guard = self.locks.update.lock().await;
        self.shared.prepare_cache(&self.project, cache, self.format).await?;
        let mut git = self.shared.git_installation().await?.command("git", cache);
        git.args([
            "-c",
            "protocol.version=2",
            "fetch",
            "-q",
            "--no-tags",
            "--no-auto-gc",
            "--update-shallow",
        ]);
        git.arg(&self.repository).args(
            hashes.iter().take(MAX_CACHED_PER_PUSH).map(|hash| format!("+{hash}:refs/temps/commits/{hash}")),
        );
        run_git(&self.sandbox.clone().allow_write(cache), &mut git, "").await.map(drop)
    }

    /// Deletes the caches that are damaged, so that the next attempt does not fail in the same way.
    pub(crate) async fn check_cache(&self) {
        let fsck_args = ["fsck", "--connectivity-only", "--no-dangling"];
        for cache in [&self.cache_dir, &self.shallow_cache_dir] {
            if cache.exists()
                && let Err(error) = self.shared.run_in_cache(cache, &fsck_args, "").await
            {
                warn!(project = self.project, error, "git cache is corrupt; deleting it");
                remove_dir(cache).await;
            }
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
                shared.workspaces.lock().remove(&path);
            });
        }
    }
}

fn pack_bytes(repository: &Path) -> u64 {
    let packs = repository.join("objects/pack").read_dir().into_iter().flatten().flatten();
    packs.filter_map(|pack| pack.metadata().ok()).map(|pack| pack.len()).sum()
}

fn queue_dir(cache: &Path) -> PathBuf {
    cache.join("temps-queue")
}
