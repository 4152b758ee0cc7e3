//! The application under test: the sample binary with a customizable `temps.toml`.

pub mod gate;

use std::fs;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::cluster::backend::Backend;
use crate::error::{Context, Result, TestError};
use crate::paths;

/// Dockerfile that builds the sample application from `scratch`.
const DOCKERFILE: &str = "FROM scratch\nCOPY hello /hello\nCOPY build /build\nCMD [\"/hello\"]\n";

/// An application to deploy, configured from the sample's `temps.toml`.
#[derive(Clone, Debug)]
pub struct App {
    config: Table,
    dockerfile: String,
    /// Extra files as (path, content) pairs.
    files: Vec<(String, String)>,
}

impl App {
    /// Returns the sample application with the repository's `temps.toml` and the given version.
    ///
    /// # Errors
    /// Fails if the sample's `temps.toml` cannot be read.
    pub fn sample(version: &str) -> Result<Self> {
        let path = paths::sample_config();
        let text = fs::read_to_string(&path).context(path.display())?;
        let app = Self {
            config: text.parse().context(path.display())?,
            dockerfile: DOCKERFILE.to_owned(),
            files: Vec::new(),
        };
        app.env("VERSION", version)
    }

    /// Returns the sample with shorter timings. The health check timeout and the deadline are longer, because they
    /// only guard against hangs on a busy machine. A case that waits for either sets its own.
    ///
    /// # Errors
    /// Fails if the sample's `temps.toml` cannot be read.
    pub fn quick(version: &str) -> Result<Self> {
        Self::sample(version)?
            .set("health.interval", "200ms")?
            .set("health.timeout", "5s")?
            .set("health.start_period", "3s")?
            .set("deploy.stop_grace", "2s")?
            .set("deploy.deadline", "100s")?
            .set("rollback.watch", "300ms")
    }

    /// Sets an environment variable in `temps.toml`.
    ///
    /// # Errors
    /// Fails if `env` is not a table.
    pub fn env(self, name: &str, value: &str) -> Result<Self> {
        self.set(&format!("env.{name}"), value)
    }

    /// Like [`App::quick`], with a different project name.
    ///
    /// # Errors
    /// Fails if the sample's `temps.toml` cannot be read.
    pub fn named(project: &str, version: &str) -> Result<Self> {
        Self::quick(version)?.set("project.name", project)
    }

    /// Sets the value at a dotted path such as `health.interval`.
    ///
    /// # Errors
    /// Fails if a segment of the path is not a table.
    pub fn set(mut self, path: &str, value: impl Into<Value>) -> Result<Self> {
        let (tables, key) = path.rsplit_once('.').unwrap_or(("", path));
        let mut table = &mut self.config;
        for name in tables.split('.').filter(|name| !name.is_empty()) {
            let entry = table.entry(name).or_insert_with(|| Value::Table(Table::new()));
            table = entry
                .as_table_mut()
                .ok_or_else(|| TestError::new(format!("{name} of {path} is not a table")))?;
        }
        table.insert(key.to_owned(), value.into());
        Ok(self)
    }

    #[must_use]
    pub fn project(&self) -> &str {
        self.config.get("project").and_then(|p| p.get("name")).and_then(Value::as_str).unwrap_or("hello")
    }

    /// Returns the version that the application reports.
    #[must_use]
    pub fn version(&self) -> &str {
        self.config.get("env").and_then(|e| e.get("VERSION")).and_then(Value::as_str).unwrap_or("v0")
    }

    /// Inserts lines before the last line of the Dockerfile.
    #[must_use]
    pub fn with_build_step(mut self, lines: &str) -> Self {
        let last_line_start = self.dockerfile.trim_end().rfind('\n').map_or(0, |at| at + 1);
        self.dockerfile.insert_str(last_line_start, &format!("{lines}\n"));
        self
    }

    /// Adds a file to the bundle, or to the root of the image.
    #[must_use]
    pub fn with_file(mut self, path: &str, content: &str) -> Self {
        self.files.push((path.to_owned(), content.to_owned()));
        self.with_build_step(&format!("COPY {path} /{path}"))
    }

    /// Removes a top-level key or table from `temps.toml`.
    #[must_use]
    pub fn without_key(mut self, name: &str) -> Self {
        self.config.remove(name);
        self
    }

    /// Writes the application to a directory under `parent` and returns its path. The directory is either a
    /// bundle or a Docker build context that differs per version.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn write(&self, parent: &Path, backend: Backend) -> Result<PathBuf> {
        let dir = parent.join(format!("bundle-{}-{}", self.project(), self.version()));
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("temps.toml"), toml::to_string(&self.config)?)?;
        if backend == Backend::Docker {
            fs::write(dir.join("Dockerfile"), &self.dockerfile)?;
            fs::write(dir.join("build"), format!("{}\n", self.version()))?;
        }
        for (path, content) in &self.files {
            let path = dir.join(path);
            fs::create_dir_all(path.parent().unwrap_or(&dir))?;
            fs::write(path, content)?;
        }
        let binary = dir.join("hello");
        if !binary.exists() {
            let built_binary = paths::hello_binary()?;
            // Prefer a hard link, and copy if the file system does not allow one.
            if fs::hard_link(&built_binary, &binary).is_err() {
                fs::copy(&built_binary, &binary).context(built_binary.display())?;
            }
        }
        Ok(dir)
    }
}
