//! The sample applications, and a working copy of one in which a word can be changed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use temps_tests::cluster::Cluster;
use temps_tests::error::{Context, Result, TestError};
use temps_tests::machine::capture_stdout;

use super::{NODE_COUNT, PROJECT};

/// This benchmark's files. `scripts/bench` runs it in the root of the repository.
pub(super) const BENCH_DIR: &str = "tests/benches/live";

/// A sample application that other tests deploy too.
#[derive(Clone, Copy, Debug)]
pub(super) struct App {
    pub(super) name: &'static str,
    dir: &'static str,
    /// The file with the word that changes.
    file: &'static str,
    /// A word of the home page, which each version replaces with its own.
    word: &'static str,
}

pub(super) const APPS: [App; 3] = [
    App { name: "next", dir: "tests/frameworks/apps/next", file: "app/version.js", word: "v1" },
    App { name: "django", dir: "tests/frameworks/apps/django", file: "templates/index.html", word: "Show" },
    App { name: "go", dir: "tests/projects/go", file: "main.go", word: "v1" },
];

/// Who writes the Dockerfile.
#[derive(Clone, Copy, Debug)]
pub(super) enum Dockerfile {
    Generated,
    HandWritten,
}

impl Dockerfile {
    pub(super) const ALL: [Self; 2] = [Self::Generated, Self::HandWritten];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Generated => "generated",
            Self::HandWritten => "hand-written",
        }
    }
}

/// A copy of an application in the cluster's directory.
pub(super) struct Source {
    app: App,
    pub(super) dir: String,
    /// The Dockerfile that Temps builds with, as a file for `docker build`.
    pub(super) dockerfile: PathBuf,
    /// For each official base image, the image of the host's engine that stands in for it.
    pub(super) base_images: BTreeMap<String, String>,
}

impl Source {
    /// Copies the application, and builds its base images on the host unless an earlier run has.
    pub(super) fn prepare(cluster: &Cluster, app: App, kind: Dockerfile) -> Result<Self> {
        let path = cluster.root().join("source");
        let dir = path.to_string_lossy().into_owned();
        let mut copy = Command::new("cp");
        copy.args(["-R", app.dir, &dir]);
        capture_stdout(copy, "cp")?;
        fs::write(path.join("temps.toml"), format!("[processes.web]\ninstances = {NODE_COUNT}\n"))?;
        let mut script = Command::new("python3");
        script.args(["-B", &format!("{BENCH_DIR}/base_images.py"), app.name, &dir]);
        let base_images = serde_json::from_str(&capture_stdout(script, "python3")?)?;
        let (dockerfile, text) = match kind {
            Dockerfile::Generated => {
                (cluster.root().join("Dockerfile"), generated_dockerfile(cluster, &dir)?)
            }
            Dockerfile::HandWritten => (
                path.join("Dockerfile"),
                fs::read_to_string(format!("{BENCH_DIR}/apps/{}/Dockerfile", app.name))?,
            ),
        };
        fs::write(&dockerfile, text)?;
        Ok(Self { app, dir, dockerfile, base_images })
    }

    /// Makes the home page show `word`.
    pub(super) fn set_word(&self, word: &str) -> Result {
        let text = fs::read_to_string(Path::new(self.app.dir).join(self.app.file)).context(self.app.file)?;
        Ok(fs::write(Path::new(&self.dir).join(self.app.file), text.replacen(self.app.word, word, 1))?)
    }
}

fn generated_dockerfile(cluster: &Cluster, dir: &str) -> Result<String> {
    let plan = cluster.cli().json(&["deploy", "-p", PROJECT, dir, "--dry-run"])?;
    let text = plan["source"]["written"].as_str().map(str::to_owned);
    text.ok_or_else(|| TestError::new(format!("the dry run shows no Dockerfile: {plan}")))
}
