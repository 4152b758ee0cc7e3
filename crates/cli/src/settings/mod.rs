//! Resolves CLI settings, in order of precedence: flag, `TEMPS_*` variable, `temps.toml`, the user's config
//! file, default.
//!
//! `cluster` selects the cluster, and `target` the project and the environment.

mod cluster;
mod credentials;
mod globals;
mod node_cache;
mod paths;
mod target;
#[cfg(test)]
mod tests;
mod user_file;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

pub(crate) use credentials::Credentials;
pub use globals::GlobalArgs;
pub(crate) use globals::{ConfirmArgs, Filter, Owner, ProjectArg, ProjectFilter, Target, Targets};
pub(crate) use node_cache::NodeCache;
pub(crate) use paths::ConfigPaths;
pub(crate) use temps_deploy::job::PRODUCTION;
pub(crate) use user_file::{Context, UserConfig, write_private_file};

use crate::exit::Failure;
use crate::screen::{ColourChoice, ConfirmMode};

pub(crate) const DEFAULT_CONTEXT: &str = "default";

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Flag(&'static str),
    Variable(&'static str),
    File(PathBuf),
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag(name) => f.write_str(name),
            Origin::Variable(name) => f.write_str(name),
            Origin::File(path) => path.display().fmt(f),
            Origin::Default => f.write_str("default"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting<T> {
    pub(crate) value: T,
    pub(crate) origin: Origin,
}

impl<T> Setting<T> {
    pub(crate) fn new(value: T, origin: Origin) -> Self {
        Self { value, origin }
    }
}

/// A snapshot of the environment variables.
#[derive(Clone, Default)]
pub(crate) struct EnvVars(BTreeMap<String, String>);

impl EnvVars {
    /// Reads this process's environment, skipping variables that are not valid UTF-8.
    pub(crate) fn from_env() -> Self {
        Self(
            std::env::vars_os()
                .filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)))
                .collect(),
        )
    }

    pub(crate) fn from_pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        Self(pairs.into_iter().map(|(k, v)| (k.to_owned(), v.to_owned())).collect())
    }

    /// Returns the value of a variable. An empty variable counts as unset.
    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).filter(|value| !value.is_empty()).cloned()
    }

    fn is_enabled(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| matches!(value.as_str(), "1" | "true" | "yes" | "on"))
    }
}

/// All settings from the command line, variables and files.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) globals: GlobalArgs,
    pub(crate) env_vars: EnvVars,
    pub(crate) paths: ConfigPaths,
    pub(crate) user_file: UserConfig,
    pub(crate) node_cache: NodeCache,
    /// The project given as a positional argument.
    pub(crate) positional_project: Option<String>,
}

impl Settings {
    /// Loads the user's config file and the node cache, if they exist.
    pub(crate) fn load(globals: GlobalArgs, env_vars: EnvVars) -> Result<Self, Failure> {
        let paths = ConfigPaths::from_env(&env_vars)?;
        let user_file = UserConfig::load(&paths.config)?;
        let node_cache = NodeCache::load(&paths.nodes);
        Ok(Self { globals, env_vars, paths, user_file, node_cache, positional_project: None })
    }

    pub(crate) fn color(&self) -> Setting<ColourChoice> {
        match (self.globals.color, self.user_file.color) {
            (Some(choice), _) => Setting::new(choice, Origin::Flag("--color")),
            (None, Some(choice)) => Setting::new(choice, Origin::File(self.paths.config.clone())),
            (None, None) => Setting::new(ColourChoice::Auto, Origin::Default),
        }
    }

    pub(crate) fn utc(&self) -> Setting<bool> {
        if self.globals.utc {
            Setting::new(true, Origin::Flag("--utc"))
        } else if self.env_vars.is_enabled("TEMPS_UTC") {
            Setting::new(true, Origin::Variable("TEMPS_UTC"))
        } else {
            Setting::new(false, Origin::Default)
        }
    }

    pub(crate) fn confirm_mode(&self, consent: ConfirmArgs) -> ConfirmMode {
        if consent.yes || self.env_vars.is_enabled("TEMPS_YES") {
            ConfirmMode::AssumeYes
        } else {
            ConfirmMode::Prompt
        }
    }
}
