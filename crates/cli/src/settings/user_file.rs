//! The user's `config.toml`, which holds contexts and defaults.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use temps_identity::files::AtomicWrite;

use crate::exit::Failure;
use crate::output_file::{directory_of, write_error};
use crate::screen::ColourChoice;
use temps_project::invisible::describe_toml_error;
use temps_project::text_file;

/// Contents of the user's `config.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct UserConfig {
    /// The current context.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) context: Option<String>,
    /// The environment to use if no flag or variable selects one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) environment: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) color: Option<ColourChoice>,
    /// Clusters by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// A cluster that the user logged in to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    /// Node addresses, tried in order.
    pub(crate) endpoints: Vec<String>,
}

impl UserConfig {
    /// Loads the file, or returns the defaults if it does not exist.
    pub(crate) fn load(path: &Path) -> Result<Self, Failure> {
        let text = match text_file::read(path) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(e) => return Err(Failure::other(format!("cannot read {}: {e}", path.display()))),
        };
        toml::from_str(&text).map_err(|e| {
            Failure::usage(format!("{} is invalid: {}", path.display(), describe_toml_error(&text, &e)))
        })
    }

    pub(crate) fn store(&self, path: &Path) -> Result<(), Failure> {
        let text = toml::to_string(self).map_err(Failure::other)?;
        write_private_file(path, &text)
    }
}

/// Atomically replaces one of the CLI's own files with one that only the user can read. Creates the parent
/// directory with mode 0700.
pub(crate) fn write_private_file(path: &Path, text: &str) -> Result<(), Failure> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(directory_of(path)).map_err(|error| write_error(path, &error))?;
    AtomicWrite::default().write(path, text.as_bytes()).map_err(|error| write_error(path, &error))
}
