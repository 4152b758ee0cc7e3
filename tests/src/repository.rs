//! A repository of git whose owner pushes to the cluster.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};

use crate::app::App;
use crate::cluster::Cluster;
use crate::ground::Ground;
use crate::trouble::{Context, Result, Trouble};
use crate::{check, paths};

/// A repository of somebody who pushes.
#[derive(Debug)]
pub struct Repository {
    ground: Ground,
    /// Its work tree.
    pub directory: PathBuf,
    /// With git's helper for `temps://`, and nodes in the order in which they are asked.
    pub variables: Vec<(&'static str, String)>,
}

impl Repository {
    /// An empty one whose remote `temps` is this project.
    pub fn of(cluster: &Cluster, project: &str) -> Result<Self> {
        let place = |what: &str| cluster.root().join(format!("{project}-{what}"));
        let (directory, helpers) = (place("repository"), place("helpers"));
        fs::create_dir(&directory)?;
        fs::create_dir(&helpers)?;
        symlink(paths::temps()?, helpers.join("git-remote-temps"))?;
        let path = format!("{}:{}", helpers.display(), std::env::var("PATH").unwrap_or_default());
        let cli = cluster.cli();
        let variables = vec![
            ("PATH", path),
            ("HOME", cli.home.display().to_string()),
            ("TEMPS_ENDPOINTS", cli.endpoints.join(",")),
            ("TEMPS_TOKEN", cli.token),
        ];
        let repository = Self { ground: cluster.ground(), directory, variables };
        repository.git(&["init", "-q", "-b", "main"])?;
        repository.git(&["remote", "add", "temps", &format!("temps://{project}")])?;
        Ok(repository)
    }

    /// Another clone, which pushes to the same project.
    pub fn cloned(&self, name: &str) -> Result<Self> {
        let directory = self.directory.with_extension(name);
        let from = self.directory.to_string_lossy();
        self.git(&["clone", "-q", &from, &directory.to_string_lossy()])?;
        let clone = Self { ground: self.ground, directory, variables: self.variables.clone() };
        let url = self.git(&["remote", "get-url", "temps"])?;
        clone.git(&["remote", "add", "temps", &url])?;
        Ok(clone)
    }

    /// Git in this repository, not yet started.
    #[must_use]
    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new("git");
        command.args([
            "-c",
            "user.name=Ann",
            "-c",
            "user.email=ann@example.com",
            "-c",
            "http.sslVerify=false",
        ]);
        command.args(words).current_dir(&self.directory).envs(self.variables.iter().map(|(k, v)| (k, v)));
        command
    }

    /// Runs git, whatever its exit code.
    pub fn run(&self, words: &[&str]) -> Result<Output> {
        self.command(words).output().context("git")
    }

    /// Runs git, which has to succeed, and returns its stdout and stderr.
    pub fn git(&self, words: &[&str]) -> Result<String> {
        let ran = self.run(words)?;
        let said = String::from_utf8_lossy(&ran.stderr).into_owned();
        if ran.status.success() {
            Ok(String::from_utf8_lossy(&ran.stdout).trim().to_owned() + &said)
        } else {
            Err(Trouble::new(format!("git {words:?}: {said}")))
        }
    }

    /// Writes a version of the application, and commits it.
    pub fn commit(&self, app: &App, message: &str) -> Result<String> {
        let apps = PathBuf::from(format!("{}.apps", self.directory.display()));
        let written = app.write(&apps, self.ground)?;
        for file in fs::read_dir(written)? {
            let file = file?;
            fs::copy(file.path(), self.directory.join(file.file_name()))?;
        }
        self.git(&["add", "."])?;
        self.git(&["commit", "-q", "--allow-empty", "-m", message])?;
        self.git(&["rev-parse", "HEAD"])
    }

    /// Pushes with another token from now on.
    pub fn use_token(&mut self, token: &str) {
        self.variables.retain(|(name, _)| *name != "TEMPS_TOKEN");
        self.variables.push(("TEMPS_TOKEN", token.to_owned()));
    }

    /// Runs git, which has to fail with this reason.
    pub fn refused(&self, words: &[&str], why: &str) -> Result {
        let ran = self.run(words)?;
        let said = String::from_utf8_lossy(&ran.stderr);
        check!(!ran.status.success() && said.contains(why), "{words:?}: {said}");
        Ok(())
    }
}
