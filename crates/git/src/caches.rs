//! Keeps bare repositories as a cache of each project's commits, so that git only sends new objects.
//!
//! The repositories are only caches: the replicated log records refs and deployments, and each push may reach a
//! different node. Commits are stored under their hash because branch names can conflict. A corrupt cache is
//! deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use temps_core::model::ClusterState;
use temps_ledger::Ledger;
use temps_project::git::ObjectFormat;
use tokio::process::Command;
use tokio::sync::{OnceCell, RwLock};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::process::{remove_dir, run_git};
use crate::sandbox::Sandbox;
use crate::workspace;

/// Interval between cleanups of unused caches, commits and workspaces.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(15);
/// File in each cache that holds the project's id, so that a later project with the same name does not
/// inherit the cached commits.
const OWNER_FILE: &str = "temps-project";

/// Whether a cache has the ancestors of its commits. A client omits all ancestors of a commit that the node
/// claims to have, so shallow commits are kept apart and never advertised.
#[derive(Clone, Copy, Debug)]
pub(crate) enum History {
    Complete,
    Shallow,
}

#[derive(Clone)]
pub struct GitCaches(pub(crate) Arc<SharedState>);

pub(crate) struct SharedState {
    data_dir: PathBuf,
    pub(crate) directory: PathBuf,
    /// This node's API endpoint, which the hook uses to submit deployments.
    pub(crate) endpoint: String,
    pub(crate) program: PathBuf,
    pub(crate) ledger: Arc<dyn Ledger>,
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
    /// release or ref uses, and the workspaces of interrupted pushes.
    pub async fn run(self, shutdown: CancellationToken) {
        // Each cache's used commits as of its last cleanup.
        let mut last_commits = BTreeMap::new();
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(CLEANUP_INTERVAL) => {}
            }
            let Ok(entries) = fs::read_dir(&self.0.directory) else { continue };
            for path in entries.flatten().map(|entry| entry.path()) {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                if let Some((project, _)) = name.split_once('.').filter(|_| name.ends_with(".git")) {
                    self.0.clean_cache(project, &path, &mut last_commits).await;
                } else if name.starts_with(workspace::DIR_NAME_PREFIX)
                    && !self.0.workspaces.lock().contains(&path)
                {
                    remove_dir(&path).await;
                }
            }
            self.0.locks.lock().retain(|_, locks| Arc::strong_count(locks) > 1);
        }
    }
}

impl SharedState {
    /// Returns a path such as `shop.git` or `shop.sha256.shallow.git`. Project names contain no dots.
    pub(crate) fn cache_path(&self, project: &str, format: ObjectFormat, history: History) -> PathBuf {
        let format = match format {
            ObjectFormat::Sha1 => "",
            ObjectFormat::Sha256 => ".sha256",
        };
        let history = match history {
            History::Complete => "",
            History::Shallow => ".shallow",
        };
        self.directory.join(format!("{project}{format}{history}.git"))
    }

    pub(crate) fn locks(&self, project: &str) -> Arc<CacheLocks> {
        Arc::clone(self.locks.lock().entry(project.to_owned()).or_default())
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

    /// Ensures that `cache` is a readable repository. A cache left by an earlier project of the same name is not
    /// reused.
    pub(crate) async fn prepare_cache(
        &self,
        project: &str,
        cache: &Path,
        format: ObjectFormat,
    ) -> Result<(), String> {
        if self.has_other_owner(project, cache)
            || self.run_in_cache(cache, &["for-each-ref"], "").await.is_err()
        {
            remove_dir(cache).await;
            self.init_repository(cache, format).await?;
        }
        self.record_owner(project, cache);
        Ok(())
    }

    /// Creates a bare repository.
    pub(crate) async fn init_repository(
        &self,
        repository: &Path,
        format: ObjectFormat,
    ) -> Result<(), String> {
        let map_error = |error: io::Error| format!("this node cannot store the pushed commits: {error}");
        fs::create_dir_all(repository).map_err(map_error)?;
        let git = self.git_installation().await?;
        let mut init_command = git.command("git", repository);
        init_command.args(["init", "-q", "--bare", "--template="]).env("GIT_DEFAULT_HASH", format.name());
        run_git(&git.sandbox.clone().allow_write(repository), &mut init_command, "").await?;
        // Never unpack fetched packs, so that the pack size limit also bounds disk usage.
        let settings = "[core]\nbigFileThreshold = 32m\n[transfer]\nunpackLimit = 1\n";
        let mut config =
            fs::OpenOptions::new().append(true).open(repository.join("config")).map_err(map_error)?;
        config.write_all(settings.as_bytes()).map_err(map_error)
    }

    /// Runs git in a project's cache.
    pub(crate) async fn run_in_cache(
        &self,
        cache: &Path,
        arguments: &[&str],
        input: &str,
    ) -> Result<String, String> {
        let git = self.git_installation().await?;
        run_git(&git.sandbox.clone().allow_write(cache), git.command("git", cache).args(arguments), input)
            .await
    }

    fn owner(&self, project: &str) -> Option<String> {
        self.ledger.state().project(project).map(|project| project.id.0.to_string())
    }

    fn has_other_owner(&self, project: &str, cache: &Path) -> bool {
        fs::read_to_string(cache.join(OWNER_FILE))
            .is_ok_and(|recorded_owner| Some(recorded_owner) != self.owner(project))
    }

    /// Writes the owner file if it is missing. It can be missing because a first push creates the cache
    /// before the project exists.
    fn record_owner(&self, project: &str, cache: &Path) {
        let file = cache.join(OWNER_FILE);
        if let Some(owner) = self.owner(project).filter(|_| !file.exists()) {
            // Ignore write errors, because a full disk fails the push anyway.
            let _ = fs::write(file, owner);
        }
    }

    async fn clean_cache(
        &self,
        project: &str,
        cache: &Path,
        last_commits: &mut BTreeMap<PathBuf, BTreeSet<String>>,
    ) {
        let locks = self.locks(project);
        let Ok(_guard) = locks.objects_lock.try_write() else { return };
        let commits =
            used_commits(&self.ledger.state(), project).filter(|_| !self.has_other_owner(project, cache));
        let Some(commits) = commits else {
            last_commits.remove(cache);
            return remove_dir(cache).await;
        };
        if last_commits.get(cache) == Some(&commits) {
            return;
        }
        if let Err(error) = self.prune(cache, &commits).await {
            warn!(project, error, "failed to prune git cache; deleting it");
            remove_dir(cache).await;
        }
        last_commits.insert(cache.to_owned(), commits);
    }

    /// Deletes commits that nothing references any more, such as the commit of a removed preview.
    async fn prune(&self, cache: &Path, commits: &BTreeSet<String>) -> Result<(), String> {
        let listing =
            self.run_in_cache(cache, &["for-each-ref", "--format=%(objectname) %(refname)"], "").await?;
        let refs = listing.lines().filter_map(|line| line.split_once(' '));
        let unused_refs = refs.filter(|(commit, _)| !commits.contains(*commit));
        let delete_commands: String = unused_refs.map(|(_, name)| format!("delete {name}\n")).collect();
        if delete_commands.is_empty() {
            return Ok(());
        }
        self.run_in_cache(cache, &["update-ref", "--stdin"], &delete_commands).await?;
        self.run_in_cache(cache, &["gc", "--quiet", "--prune=now"], "").await.map(drop)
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

/// Returns the hashes of a project's releases and refs, or `None` if the project does not exist. The ref of a
/// removed preview does not count.
fn used_commits(state: &ClusterState, project: &str) -> Option<BTreeSet<String>> {
    let project = state.project(project)?;
    let releases =
        state.environments_of(project.id).flat_map(|environment| state.releases.in_group(environment.id));
    let commits = releases.filter_map(|release| release.spec.commit.as_ref()).map(|commit| &commit.hash);
    let refs = project
        .pushed_refs
        .all()
        .filter(|r| r.deployment.is_none_or(|id| state.deployments.get(&id).is_some()));
    Some(commits.chain(refs.map(|pushed| &pushed.hash)).cloned().collect())
}
