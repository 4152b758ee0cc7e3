//! Helpers for access control tests: scoped tokens and secrets.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::clients::cli::Cli;
use crate::cluster::Cluster;
use crate::error::Result;

impl Cluster {
    /// Creates a project, unless it exists. An existing one gets no entry in the audit log.
    ///
    /// # Errors
    /// Fails if the cluster rejects the name.
    pub fn create_project(&self, project: &str) -> Result {
        if !self.cli().text(&["projects", "list"])?.lines().any(|name| name == project) {
            self.cli().text(&["projects", "create", project])?;
        }
        Ok(())
    }

    /// Returns a CLI with a new token whose `role` applies only to `projects`, which it creates if needed.
    ///
    /// # Errors
    /// Fails if the token cannot be created.
    pub fn cli_with_role(&self, role: &str, projects: &[&str]) -> Result<Cli> {
        static TOKEN_COUNTER: AtomicUsize = AtomicUsize::new(0);
        let name = format!("{role}-{}", TOKEN_COUNTER.fetch_add(1, Ordering::Relaxed));
        projects.iter().try_for_each(|project| self.create_project(project))?;
        let mut command = vec!["tokens", "create", &name, "--role", role];
        command.extend(projects.iter().flat_map(|project| ["--project", project]));
        Ok(Cli { token: self.cli().text(&command)?.trim().to_owned(), ..self.cli() })
    }

    /// Sets a secret in an environment, and creates its project if needed.
    ///
    /// # Errors
    /// Fails if the cluster rejects the secret.
    pub fn set_secret(&self, project: &str, environment: &str, name: &str, value: &str) -> Result {
        self.create_project(project)?;
        let file = self.root().join("secret");
        fs::write(&file, value)?;
        let file = file.to_string_lossy();
        self.cli()
            .text(&["secrets", "set", name, "-p", project, "-e", environment, "--file", &file])
            .map(drop)
    }
}
