//! Keeps one bare repository per project as a cache of its releases' commits, so that git only sends new
//! objects.
//!
//! The repositories are only caches: the replicated log records what was deployed, and each push may reach a
//! different node. Commits are stored under their hash because branch names can conflict. A corrupt cache is
//! deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use temps_core::model::ClusterState;
use temps_ledger::Ledger;
use tokio::process::Command;
use tokio::sync::{OnceCell, RwLock};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::limits::MAX_PACK_BYTES;
use crate::process::{remove_dir, run_git};
use crate::sandbox::Sandbox;
use crate::workspace;

/// Interval between cleanups of unused caches, commits and workspaces.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(15);
/// Script installed as git's `pre-receive` hook, which can reject a push.
const HOOK_SCRIPT: &str = "#!/bin/sh\nexec \"$TEMPS_PROGRAM\" receive\n";
/// File in each cache that holds the project's id, so that a later project with the same name does not
/// inherit the cached commits.
const OWNER_FILE: &str = "temps-project";

#[derive(Clone)]
pub struct GitCaches(pub(crate) Arc<SharedState>);

pub(crate) struct SharedState {
    data_dir: PathBuf,
    pub(crate) directory: PathBuf,
    /// This node's API endpoint, which the hook uses to submit deployments.
    pub(crate) endpoint: String,
    pub(crate) program: PathBuf,
    ledger: Arc<dyn Ledger>,
    /// Located on first use, so that git can be installed while the server is running.
    git: OnceCell<GitInstallation>,
    locks: Mutex<BTreeMap<String, Arc<CacheLocks>>>,
    /// Paths of the workspaces in use. Any other workspace on disk was left behind by a server that was
    /// killed.
    pub(crate) workspaces: Mutex<BTreeSet<PathBuf>>,
}

/// Locks that protect one project's cache.
#[derive(Debug, Default)]
pub(crate) struct CacheLocks {
    /// Read-locked while a workspace uses the cache's git objects, and write-locked while objects are pruned.
    pub(crate) objects_lock: Arc<RwLock<()>>,
    /// Held while creating the cache or adding a commit to it.
    pub(crate) update: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
pub(crate) struct GitInstallation {
    /// Output of `git --exec-path`. The `git` on the PATH may be a wrapper that cannot run in the sandbox.
    exec_path: PathBuf,
    pub(crate) sandbox: Sandbox,
}

impl GitCaches {
    /// Creates the cache manager for a node's data directory. Hooks deploy through the API at `endpoint`.
    ///
    /// # Errors
    /// Fails if the data directory or the current executable cannot be found.
    pub fn new(data_dir: &Path, endpoint: String, ledger: Arc<dyn Ledger>) -> io::Result<Self> {
        let data_dir = data_dir.canonicalize()?;
        let (directory, program) = (data_dir.join("repositories"), std::env::current_exe()?);
        let (git, locks, workspaces) = Default::default();
        Ok(Self(Arc::new(SharedState {
            data_dir,
            directory,
            endpoint,
            program,
            ledger,
            git,
            locks,
            workspaces,
        })))
    }

    /// Runs the periodic cleanup until `shutdown`. It deletes the caches of removed projects, commits that no
    /// release uses, and the workspaces of interrupted pushes.
    pub async fn run(self, shutdown: CancellationToken) {
        // Each project's deployed commits as of its last cleanup.
        let mut last_commits = BTreeMap::new();
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(CLEANUP_INTERVAL) => {}
            }
            let Ok(entries) = fs::read_dir(&self.0.directory) else { continue };
            for path in entries.flatten().map(|entry| entry.path()) {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                if let Some(project) = name.strip_suffix(".git") {
                    self.0.clean_cache(project, &mut last_commits).await;
                } else if name.starts_with(workspace::DIR_NAME_PREFIX)
                    && !lock(&self.0.workspaces).contains(&path)
                {
                    remove_dir(&path).await;
                }
            }
            lock(&self.0.locks).retain(|_, locks| Arc::strong_count(locks) > 1);
        }
    }
}

impl SharedState {
    pub(crate) fn cache_path(&self, project: &str) -> PathBuf {
        self.directory.join(format!("{project}.git"))
    }

    pub(crate) fn hooks_dir(&self) -> PathBuf {
        self.directory.join("hooks")
    }

    pub(crate) fn locks(&self, project: &str) -> Arc<CacheLocks> {
        Arc::clone(lock(&self.locks).entry(project.to_owned()).or_default())
    }

    pub(crate) async fn git_installation(&self) -> Result<&GitInstallation, String> {
        self.git
            .get_or_try_init(async || {
                let output = Command::new("git").arg("--exec-path").output().await.map_err(|error| {
                    match error.kind() {
                        io::ErrorKind::NotFound => {
                            "git is not installed on this node; install git, or push to another node"
                                .to_owned()
                        }
                        _ => format!("cannot run git on this node: {error}"),
                    }
                })?;
                let exec_path = PathBuf::from(String::from_utf8_lossy(&output.stdout).trim_end());
                // If git was not installed from a system package, its libraries are under its own
                // installation prefix.
                let prefix = exec_path.ancestors().nth(2).unwrap_or(&exec_path);
                let sandbox = Sandbox::new(
                    &[&prefix.join("lib"), &prefix.join("bin"), &exec_path, &self.program],
                    &self.data_dir,
                );
                Ok(GitInstallation { exec_path, sandbox })
            })
            .await
    }

    /// Ensures that the project has a readable cache. A cache left by an earlier project of the same name is
    /// not reused.
    pub(crate) async fn prepare_cache(&self, project: &str) -> Result<(), String> {
        let cache_dir = self.cache_path(project);
        let hook_path = self.hooks_dir().join("pre-receive");
        let map_error = |error: io::Error| format!("this node cannot store the pushed commits: {error}");
        if !fs::read_to_string(&hook_path).is_ok_and(|text| text == HOOK_SCRIPT) {
            fs::create_dir_all(self.hooks_dir()).map_err(map_error)?;
            let mut temp_file = tempfile::NamedTempFile::new_in(self.hooks_dir()).map_err(map_error)?;
            temp_file.write_all(HOOK_SCRIPT.as_bytes()).map_err(map_error)?;
            fs::set_permissions(&temp_file, fs::Permissions::from_mode(0o755)).map_err(map_error)?;
            temp_file.persist(&hook_path).map_err(|error| map_error(error.error))?;
        }
        if self.has_other_owner(project) || self.run_in_cache(project, &["for-each-ref"], "").await.is_err() {
            remove_dir(&cache_dir).await;
            self.init_repository(&cache_dir).await?;
        }
        self.record_owner(project);
        Ok(())
    }

    /// Creates a bare repository that can receive a push.
    pub(crate) async fn init_repository(&self, repository: &Path) -> Result<(), String> {
        let map_error = |error: io::Error| format!("this node cannot store the pushed commits: {error}");
        fs::create_dir_all(repository).map_err(map_error)?;
        let git = self.git_installation().await?;
        let mut init_command = git.command("git", repository);
        init_command.args(["init", "-q", "--bare", "--template="]);
        run_git(&git.sandbox.clone().allow_write(repository), &mut init_command, "").await?;
        let hooks_dir = self.hooks_dir().to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"");
        // Accept pushes from shallow clones, which are common in CI. Never unpack received packs, so that the
        // pack size limit also bounds disk usage.
        let settings = format!(
            "[core]\nhooksPath = \"{hooks_dir}\"\nbigFileThreshold = 32m\n[transfer]\nunpackLimit = 1\n\
             [receive]\nshallowUpdate = true\nadvertisePushOptions = true\nmaxInputSize = {MAX_PACK_BYTES}\nautogc = false\n"
        );
        let mut config =
            fs::OpenOptions::new().append(true).open(repository.join("config")).map_err(map_error)?;
        config.write_all(settings.as_bytes()).map_err(map_error)
    }

    /// Runs git in a project's cache.
    pub(crate) async fn run_in_cache(
        &self,
        project: &str,
        arguments: &[&str],
        input: &str,
    ) -> Result<String, String> {
        let (git, cache) = (self.git_installation().await?, self.cache_path(project));
        run_git(&git.sandbox.clone().allow_write(&cache), git.command("git", &cache).args(arguments), input)
            .await
    }

    fn owner(&self, project: &str) -> Option<String> {
        self.ledger.state().project(project).map(|project| project.id.0.to_string())
    }

    fn has_other_owner(&self, project: &str) -> bool {
        fs::read_to_string(self.cache_path(project).join(OWNER_FILE))
            .is_ok_and(|recorded_owner| Some(recorded_owner) != self.owner(project))
    }

    /// Writes the owner file if it is missing. It can be missing because a first push creates the cache
    /// before the project exists.
    pub(crate) fn record_owner(&self, project: &str) {
        let file = self.cache_path(project).join(OWNER_FILE);
        if let Some(owner) = self.owner(project).filter(|_| !file.exists()) {
            // Ignore write errors, because a full disk fails the push anyway.
            let _ = fs::write(file, owner);
        }
    }

    async fn clean_cache(&self, project: &str, last_commits: &mut BTreeMap<String, BTreeSet<String>>) {
        let locks = self.locks(project);
        let Ok(_guard) = locks.objects_lock.try_write() else { return };
        let commits =
            deployed_commits(&self.ledger.state(), project).filter(|_| !self.has_other_owner(project));
        let Some(commits) = commits else {
            last_commits.remove(project);
            return remove_dir(&self.cache_path(project)).await;
        };
        if last_commits.get(project) == Some(&commits) {
            return;
        }
        if let Err(error) = self.prune(project, &commits).await {
            warn!(project, error, "failed to prune git cache; deleting it");
            remove_dir(&self.cache_path(project)).await;
        }
        last_commits.insert(project.to_owned(), commits);
    }

    /// Deletes commits that no release references any more, such as the commit of a removed preview.
    async fn prune(&self, project: &str, commits: &BTreeSet<String>) -> Result<(), String> {
        let listing =
            self.run_in_cache(project, &["for-each-ref", "--format=%(objectname) %(refname)"], "").await?;
        let refs = listing.lines().filter_map(|line| line.split_once(' '));
        let unused_refs = refs.filter(|(commit, _)| !commits.contains(*commit));
        let delete_commands: String = unused_refs.map(|(_, name)| format!("delete {name}\n")).collect();
        if delete_commands.is_empty() {
            return Ok(());
        }
        self.run_in_cache(project, &["update-ref", "--stdin"], &delete_commands).await?;
        self.run_in_cache(project, &["gc", "--quiet", "--prune=now"], "").await.map(drop)
    }
}

impl GitInstallation {
    /// Builds a command that runs `program` against a bare repository, ignoring system and user git
    /// configuration.
    pub(crate) fn command(&self, program: impl AsRef<std::ffi::OsStr>, repository: &Path) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .current_dir(repository)
            .env("PATH", format!("{}:/usr/local/bin:/usr/bin:/bin", self.exec_path.display()))
            .env("HOME", repository)
            .env("GIT_DIR", repository)
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .env("GIT_ATTR_NOSYSTEM", "1")
            .env("GIT_TERMINAL_PROMPT", "0")
            // A pushed `refs/replace/` ref must not change which object a hash resolves to.
            .env("GIT_NO_REPLACE_OBJECTS", "1")
            // Limit allocations, because a small delta can expand to an object of any size.
            .env("GIT_ALLOC_LIMIT", "2g")
            .env("NO_COLOR", "1");
        command
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the commits of all releases of a project, or `None` if the project does not exist.
fn deployed_commits(state: &ClusterState, project: &str) -> Option<BTreeSet<String>> {
    let project = state.project(project)?.id;
    let releases =
        state.environments_of(project).flat_map(|environment| state.releases.in_group(environment.id));
    let commits = releases.filter_map(|release| release.spec.commit.as_ref());
    Some(commits.map(|commit| commit.hash.clone()).collect())
}
