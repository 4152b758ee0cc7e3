//! Repositories of git to which people push. They are caches: what was deployed is in the log, and each push may come to another
//! node.
//!
//! Branches of earlier pushes are offered under other names. So git sends only what is new, every push reaches the hook, and no
//! node refuses a push because of a branch that moved on elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use temps_agent::Turns;
use temps_api::parts::{Push, PushPart, Repositories};
use temps_core::model::{ClusterState, Opaque};
use temps_ledger::Ledger;
use temps_wire::proto::CommandOutput;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Pieces of output that wait for a slow reader, and the size of each in bytes.
const WAITING: usize = 16;
const BLOCK: usize = 32 * 1024;
/// How often it is looked for repositories that nobody needs.
const TIDY: Duration = Duration::from_secs(15);
/// Where branches and tags of earlier pushes are kept.
const EARLIER: &str = "refs/temps/";
/// The hook of git that may still refuse a push.
const HOOK: &str = "#!/bin/sh\nexec \"$TEMPS_PROGRAM\" receive\n";

type Output = mpsc::Sender<Result<CommandOutput, String>>;

/// The repositories of this node, one for each project.
#[derive(Clone)]
pub(super) struct RepositoryShelf {
    directory: PathBuf,
    /// Where this node answers the command line.
    endpoint: String,
    /// One push to a project at a time.
    pub(super) turns: Arc<Turns>,
}

impl RepositoryShelf {
    pub(super) fn new(directory: PathBuf, endpoint: String) -> Self {
        Self { directory, endpoint, turns: Arc::default() }
    }

    /// Deletes repositories of projects and commits of previews that were removed, from time to time.
    pub(super) async fn tidy(
        self,
        ledger: Arc<dyn Ledger>,
        shutdown: CancellationToken,
    ) -> anyhow::Result<()> {
        // Commits by project when its repository was last tidied.
        let mut known = BTreeMap::new();
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return Ok(()),
                () = tokio::time::sleep(TIDY) => {}
            }
            let Ok(entries) = fs::read_dir(&self.directory) else { continue };
            for path in entries.flatten().map(|entry| entry.path()) {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                let Some(project) = name.strip_suffix(".git") else { continue };
                // A first push has a repository before there is a project.
                let Some(_turn) = self.turns.try_take(project) else { continue };
                let done = match deployed(&ledger.state(), project) {
                    Some(commits) if known.get(project) == Some(&commits) => Ok(()),
                    Some(commits) => {
                        let done = self.forget(&path, &commits).await;
                        known.insert(project.to_owned(), commits);
                        done
                    }
                    None => tokio::fs::remove_dir_all(&path).await.map_err(|why| why.to_string()),
                };
                if let Err(why) = done {
                    warn!(path = %path.display(), why, "a repository cannot be tidied");
                }
            }
        }
    }

    /// Deletes what belongs to no release any more, such as the branch of a preview that was removed.
    async fn forget(&self, repository: &Path, commits: &BTreeSet<String>) -> Result<(), String> {
        self.set_aside(repository).await?;
        let listed = ["for-each-ref", "--format=%(objectname) %(refname)", EARLIER];
        let listed = self.ask(self.git().arg("-C").arg(repository).args(listed), "").await?;
        let old = listed.lines().filter_map(|line| line.split_once(' '));
        let old = old.filter(|(commit, _)| !commits.contains(*commit));
        let deletes: String = old.map(|(_, name)| format!("delete {name}\n")).collect();
        if deletes.is_empty() {
            return Ok(());
        }
        let update = ["update-ref", "--stdin"];
        self.ask(self.git().arg("-C").arg(repository).args(update), &deletes).await?;
        let collect = ["gc", "--quiet", "--prune=now"];
        self.ask(self.git().arg("-C").arg(repository).args(collect), "").await.map(drop)
    }

    async fn run(self, push: Push, input: BoxStream<'static, Bytes>, output: Output) -> Result<(), String> {
        let _turn = self.turns.take(&push.project).await;
        let repository = self.place(&push.project);
        self.prepare(&repository, push.part).await?;
        let mut git = self.git();
        git.arg("receive-pack");
        if push.part != PushPart::Whole {
            git.arg("--stateless-rpc");
        }
        if push.part == PushPart::Offer {
            git.arg("--advertise-refs");
        }
        self.introduce(git.arg(&repository), &push.token, &push.project, &push.directory)?
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = git.spawn().map_err(|why| missing(&why))?;
        let _group = Group::of(&child);
        let (to, out, err) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let typing = async {
            let (Some(mut to), mut input) = (to, input) else { return };
            while let Some(bytes) = input.next().await {
                if to.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        };
        let printing = async { tokio::join!(copy(out, "out", &output), copy(err, "err", &output)) };
        tokio::select! {
            _ = printing => {}
            () = async { typing.await; std::future::pending().await } => {}
        }
        let status = child.wait().await.map_err(|why| why.to_string())?;
        let code = status.code().and_then(|code| u32::try_from(code).ok()).unwrap_or(u32::MAX);
        let ended = CommandOutput { exit_code: Some(code), ..CommandOutput::default() };
        // Whoever pushed may have gone.
        let _ = output.send(Ok(ended)).await;
        Ok(())
    }

    /// The repository of a project.
    pub(super) fn place(&self, project: &str) -> PathBuf {
        self.directory.join(format!("{project}.git"))
    }

    /// Tells a program what it needs to deploy to a project from here.
    pub(super) fn introduce<'a>(
        &self,
        program: &'a mut Command,
        token: &Opaque,
        project: &str,
        directory: &str,
    ) -> Result<&'a mut Command, String> {
        Ok(program
            .env("TEMPS_TOKEN", &token.0)
            .env("TEMPS_ENDPOINTS", &self.endpoint)
            .env("TEMPS_PROJECT", project)
            .env("TEMPS_PUSH_DIRECTORY", directory)
            .env("TEMPS_PROGRAM", std::env::current_exe().map_err(|why| why.to_string())?)
            .env("TEMPS_CONFIG", self.directory.join("no-config.toml"))
            .env("TMPDIR", &self.directory))
    }

    /// A repository that is ready to receive.
    pub(super) async fn prepare(&self, repository: &Path, part: PushPart) -> Result<(), String> {
        let hooks = self.directory.join("hooks");
        let hook = hooks.join("pre-receive");
        let failed = |why: io::Error| format!("{}: {why}", self.directory.display());
        if !hook.exists() {
            fs::create_dir_all(&hooks).map_err(failed)?;
            fs::write(&hook, HOOK).map_err(failed)?;
            fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).map_err(failed)?;
        }
        if !repository.join("config").exists() {
            self.ask(self.git().args(["init", "-q", "--bare"]).arg(repository), "").await?;
            for (key, value) in [
                ("core.hooksPath", hooks.to_string_lossy().as_ref()),
                // The copies of a repository that CI has are often cut off.
                ("receive.shallowUpdate", "true"),
                ("receive.advertisePushOptions", "true"),
                ("receive.denyNonFastForwards", "false"),
            ] {
                self.ask(self.git().arg("-C").arg(repository).args(["config", key, value]), "").await?;
            }
        }
        // What was offered has to stay until it is used.
        if part == PushPart::Request { Ok(()) } else { self.set_aside(repository).await }
    }

    /// Moves branches and tags of earlier pushes to where they are offered under other names.
    async fn set_aside(&self, repository: &Path) -> Result<(), String> {
        let known = ["for-each-ref", "--format=%(objectname) %(refname)", "refs/heads", "refs/tags"];
        let known = self.ask(self.git().arg("-C").arg(repository).args(known), "").await?;
        let moves = known.lines().filter_map(|line| line.split_once(' ')).map(|(commit, name)| {
            let earlier = name.trim_start_matches("refs/");
            format!("update {EARLIER}{earlier} {commit}\ndelete {name}\n")
        });
        let moves: String = moves.collect();
        if !moves.is_empty() {
            let update = ["update-ref", "--stdin"];
            self.ask(self.git().arg("-C").arg(repository).args(update), &moves).await?;
        }
        Ok(())
    }

    /// Git without anybody's configuration.
    pub(super) fn git(&self) -> Command {
        let mut git = Command::new("git");
        git.env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into()))
            .env("HOME", &self.directory)
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .env("GIT_TERMINAL_PROMPT", "0")
            .env("GIT_LFS_SKIP_SMUDGE", "1")
            .env("NO_COLOR", "1")
            .kill_on_drop(true);
        git
    }

    pub(super) async fn ask(&self, git: &mut Command, input: &str) -> Result<String, String> {
        git.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = git.spawn().map_err(|why| missing(&why))?;
        if let Some(mut to) = child.stdin.take() {
            // Git says itself what it lacks.
            let _ = to.write_all(input.as_bytes()).await;
        }
        let answer = child.wait_with_output().await.map_err(|why| why.to_string())?;
        if answer.status.success() {
            return Ok(String::from_utf8_lossy(&answer.stdout).into_owned());
        }
        Err(format!("git failed on this node: {}", String::from_utf8_lossy(&answer.stderr).trim()))
    }
}

impl Repositories for RepositoryShelf {
    fn receive(
        &self,
        push: Push,
        input: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<CommandOutput, String>> {
        let (output, printed) = mpsc::channel(WAITING);
        let (shelf, told) = (self.clone(), output.clone());
        let running = tokio::spawn(async move {
            if let Err(why) = shelf.run(push, input, output).await {
                let _ = told.send(Err(why)).await;
            }
        });
        let running = Ending(running);
        stream::unfold((printed, running), async |(mut printed, running)| {
            Some((printed.recv().await?, (printed, running)))
        })
        .boxed()
    }
}

/// The commits of all releases of a project; `None` where there is no such project.
fn deployed(state: &ClusterState, project: &str) -> Option<BTreeSet<String>> {
    let project = state.project(project)?.id;
    let releases = state.environments_of(project).flat_map(|environment| state.releases.of(environment.id));
    let commits = releases.filter_map(|release| release.spec.commit.as_ref());
    Some(commits.map(|commit| commit.hash.clone()).collect())
}

/// Ends a task when it is dropped.
struct Ending(tokio::task::JoinHandle<()>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Ends git and its hook when it is dropped, and never a deployment.
struct Group(Option<Pid>);

impl Group {
    fn of(child: &Child) -> Self {
        Self(child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Usually nobody is left.
        let _ = self.0.map(|group| killpg(group, Signal::SIGTERM));
    }
}

async fn copy(from: Option<impl AsyncRead + Unpin>, stream: &str, output: &Output) {
    let Some(mut from) = from else { return };
    let mut block = vec![0; BLOCK];
    while let Ok(n @ 1..) = from.read(&mut block).await {
        let text = Bytes::copy_from_slice(&block[..n]);
        let piece = CommandOutput { stream: stream.to_owned(), text, exit_code: None };
        if output.send(Ok(piece)).await.is_err() {
            return;
        }
    }
}

fn missing(why: &io::Error) -> String {
    match why.kind() {
        io::ErrorKind::NotFound => {
            "git is not installed on this node; install its package, or push to another node".to_owned()
        }
        _ => format!("git cannot be run on this node: {why}"),
    }
}
