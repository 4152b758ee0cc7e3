//! Users with limited rights, and secrets to keep from them.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::cli::Cli;
use crate::cluster::Cluster;
use crate::trouble::Result;

impl Cluster {
    /// The command line with a new token that has a role in these projects and in no others.
    ///
    /// # Errors
    /// When the cluster creates none.
    pub fn cli_of(&self, role: &str, projects: &[&str]) -> Result<Cli> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let name = format!("{role}-{}", CREATED.fetch_add(1, Ordering::Relaxed));
        let mut command = vec!["tokens", "create", &name, "--role", role];
        command.extend(projects.iter().flat_map(|project| ["--project", project]));
        Ok(Cli { token: self.cli().text(&command)?.trim().to_owned(), ..self.cli() })
    }

    /// Sets a secret of an environment.
    ///
    /// # Errors
    /// When the cluster refuses.
    pub fn set_secret(&self, project: &str, environment: &str, name: &str, value: &str) -> Result {
        let file = self.root().join("secret");
        fs::write(&file, value)?;
        let file = file.to_string_lossy();
        self.cli()
            .text(&["secrets", "set", name, "-p", project, "-e", environment, "--file", &file])
            .map(drop)
    }
}
