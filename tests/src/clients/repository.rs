//! A Git repository from which a test pushes to the cluster.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::app::App;
use crate::cluster::Cluster;
use crate::cluster::backend::Backend;
use crate::error::{Context, Result, TestError};
use crate::{check, paths};

const AUTHOR: [&str; 4] = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"];

/// Runs Git in a directory that is not pushed to the cluster.
pub fn git(directory: &Path, args: &[&str]) -> Result {
    let output =
        Command::new("git").args(AUTHOR).args(args).current_dir(directory).output().context("git")?;
    check!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// A user's local Git repository.
#[derive(Debug)]
pub struct Repository {
    backend: Backend,
    /// The work tree.
    pub directory: PathBuf,
    /// Environment variables for Git: a `PATH` with the `temps://` remote helper, and the node endpoints in
    /// the order they are tried.
    pub env: Vec<(&'static str, String)>,
}

impl Repository {
    /// Creates an empty repository whose `temps` remote points to `project`.
    pub fn init(cluster: &Cluster, project: &str) -> Result<Self> {
        let path_for = |suffix: &str| cluster.root().join(format!("{project}-{suffix}"));
        let (directory, helper_dir) = (path_for("repository"), path_for("helpers"));
        fs::create_dir(&directory)?;
        fs::create_dir(&helper_dir)?;
        symlink(paths::temps_binary()?, helper_dir.join("git-remote-temps"))?;
        let path = format!("{}:{}", helper_dir.display(), std::env::var("PATH").unwrap_or_default());
        let cli = cluster.cli();
        let env = vec![
            ("PATH", path),
            ("HOME", cli.home.display().to_string()),
            ("TEMPS_ENDPOINTS", cli.endpoints.join(",")),
            ("TEMPS_TOKEN", cli.token),
        ];
        let repository = Self { backend: cluster.backend(), directory, env };
        repository.git(&["init", "-q", "-b", "main"])?;
        repository.git(&["remote", "add", "temps", &format!("temps://{project}")])?;
        Ok(repository)
    }

    /// Creates a clone that pushes to the same project.
    pub fn clone_as(&self, name: &str) -> Result<Self> {
        let directory = self.directory.with_extension(name);
        let source_dir = self.directory.to_string_lossy();
        self.git(&["clone", "-q", &source_dir, &directory.to_string_lossy()])?;
        let clone = Self { backend: self.backend, directory, env: self.env.clone() };
        let url = self.git(&["remote", "get-url", "temps"])?;
        clone.git(&["remote", "add", "temps", &url])?;
        Ok(clone)
    }

    /// Builds a Git command for this repository.
    #[must_use]
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("git");
        command.args(AUTHOR).args(["-c", "http.sslVerify=false"]);
        command.args(args).current_dir(&self.directory).envs(self.env.iter().map(|(k, v)| (k, v)));
        command
    }

    /// Runs Git and returns its output, regardless of the exit code.
    pub fn run(&self, args: &[&str]) -> Result<Output> {
        self.command(args).output().context("git")
    }

    /// Runs Git and returns its stdout and stderr. Fails if it exits with an error.
    pub fn git(&self, args: &[&str]) -> Result<String> {
        let output = self.run(args)?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned() + &stderr)
        } else {
            Err(TestError::new(format!("git {args:?}: {stderr}")))
        }
    }

    /// Commits a version of the application and returns the commit hash.
    pub fn commit(&self, app: &App, message: &str) -> Result<String> {
        let apps_dir = PathBuf::from(format!("{}.apps", self.directory.display()));
        let app_dir = app.write(&apps_dir, self.backend)?;
        for file in fs::read_dir(app_dir)? {
            let file = file?;
            fs::copy(file.path(), self.directory.join(file.file_name()))?;
        }
        self.git(&["add", "."])?;
        self.git(&["commit", "-q", "--allow-empty", "-m", message])?;
        self.git(&["rev-parse", "HEAD"])
    }

    /// Sends all later pushes to these nodes, preferring them in this order.
    pub fn use_nodes(&mut self, cluster: &Cluster, nodes: &[usize]) {
        self.set_variable("TEMPS_ENDPOINTS", cluster.cli_at(nodes).endpoints.join(","));
    }

    /// Uses `token` for all later pushes.
    pub fn use_token(&mut self, token: &str) {
        self.set_variable("TEMPS_TOKEN", token.to_owned());
    }

    fn set_variable(&mut self, name: &'static str, value: String) {
        self.env.retain(|(other, _)| *other != name);
        self.env.push((name, value));
    }

    /// Runs Git and checks that it fails with `reason` in its stderr.
    pub fn assert_refused(&self, args: &[&str], reason: &str) -> Result {
        let output = self.run(args)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        check!(!output.status.success() && stderr.contains(reason), "{args:?}: {stderr}");
        Ok(())
    }
}
