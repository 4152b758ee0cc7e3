//! Runs the `docker` command against the engines of a cluster.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};

use temps_tests::cluster::Cluster;
use temps_tests::error::{Context, Result, TestError};
use temps_tests::machine::{Engine, capture_stdout};
use temps_tests::{check, parallel, wait};

use super::command::TIMEOUT;
use super::source::Source;

/// A `docker` command that can build with BuildKit, as Temps does.
#[derive(Clone, Copy)]
pub(super) struct Docker {
    program: &'static str,
}

impl Docker {
    /// Recent clients need the buildx plugin for BuildKit. Debian's client has it built in.
    pub(super) fn find() -> Result<Self> {
        let clients = ["docker", "/usr/bin/docker"].map(|program| Self { program });
        let client = clients.into_iter().find(|client| client.run(None, &["build", "--help"]).is_ok());
        client.ok_or_else(|| TestError::new("`docker build` cannot use BuildKit; install the buildx plugin"))
    }

    pub(super) fn build(self, engine: &Engine, source: &Source, image: &str) -> Result {
        let dockerfile = source.dockerfile.to_string_lossy();
        self.run(Some(engine), &["build", "--file", &dockerfile, "--tag", image, &source.dir])
    }

    /// Copies images from the host to all engines, and gives them their official names there.
    pub(super) fn load_base_images(self, cluster: &Cluster, images: &BTreeMap<String, String>) -> Result {
        let archive = cluster.root().join("base-images.tar").to_string_lossy().into_owned();
        let mut save = vec!["save", "--output", &archive];
        save.extend(images.values().map(String::as_str));
        self.run(None, &save)?;
        parallel::all(cluster.nodes.len(), |node| {
            let engine = Some(cluster.engine(node)?);
            self.run(engine, &["load", "--input", &archive])?;
            images.iter().try_for_each(|(name, image)| self.run(engine, &["tag", image, name]))
        })?;
        Ok(fs::remove_file(archive)?)
    }

    /// Waits until no server pushes an image in the background, which would slow down the baseline.
    pub(super) fn await_pushes(self, cluster: &Cluster) -> Result {
        for node in 0..cluster.nodes.len() {
            let engine = Some(cluster.engine(node)?);
            wait::until("the background push to end", TIMEOUT, || {
                let mut list = self.command(engine);
                list.args(["images", "--quiet", "127.0.0.1:*/*/*"]);
                capture_stdout(list, self.program).is_ok_and(|ids| ids.trim().is_empty())
            })?;
        }
        Ok(())
    }

    /// Runs `docker save | docker load`.
    pub(super) fn copy(self, image: &str, from: &Engine, to: &Engine) -> Result {
        let mut save = self.command(Some(from)).args(["save", image]).stdout(Stdio::piped()).spawn()?;
        let mut load = self.command(Some(to));
        load.arg("load").stdin(save.stdout.take().map_or_else(Stdio::null, Stdio::from));
        let load_result = capture_stdout(load, self.program);
        let save_status = save.wait().context("docker save")?;
        load_result?;
        check!(save_status.success(), "docker save {image}: {save_status}");
        Ok(())
    }

    fn run(self, engine: Option<&Engine>, arguments: &[&str]) -> Result {
        let mut command = self.command(engine);
        command.args(arguments);
        capture_stdout(command, self.program).map(drop)
    }

    fn command(self, engine: Option<&Engine>) -> Command {
        let mut command = Command::new(self.program);
        command.env("DOCKER_BUILDKIT", "1");
        command.args(engine.map(|engine| format!("--host=unix://{}", engine.socket().display())));
        command
    }
}
