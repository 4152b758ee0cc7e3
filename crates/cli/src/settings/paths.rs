//! Locates the user's configuration files.

use std::path::PathBuf;

use super::EnvVars;
use crate::exit::Failure;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfigPaths {
    /// `TEMPS_CONFIG` if set, otherwise `~/.config/temps/config.toml`, or `%APPDATA%\temps\config.toml` on
    /// Windows.
    pub(crate) config: PathBuf,
    /// `credentials.toml`, next to the config file.
    pub(crate) credentials: PathBuf,
    /// The node endpoint cache: `nodes.toml`, next to the config file.
    pub(crate) nodes: PathBuf,
}

impl ConfigPaths {
    pub(crate) fn from_env(variables: &EnvVars) -> Result<Self, Failure> {
        // On Windows, `HOME` is set only in some shells, and all of them must find the same login.
        let (base_variable, file) = if cfg!(windows) {
            ("APPDATA", r"temps\config.toml")
        } else {
            ("HOME", ".config/temps/config.toml")
        };
        let config = match (variables.get("TEMPS_CONFIG"), variables.get(base_variable)) {
            (Some(path), _) => PathBuf::from(path),
            (None, Some(base)) => PathBuf::from(base).join(file),
            (None, None) => {
                return Err(Failure::other(format!(
                    "neither {base_variable} nor TEMPS_CONFIG is set, so settings cannot be stored"
                )));
            }
        };
        let credentials = config.with_file_name("credentials.toml");
        let nodes = config.with_file_name("nodes.toml");
        Ok(Self { config, credentials, nodes })
    }
}
