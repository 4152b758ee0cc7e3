//! Resolves CLI settings, in order of precedence: flag, `TEMPS_*` variable, `temps.toml`, the user's config
//! file, default.
//!
//! Settings are resolved once, with all defaults filled in.

mod credentials;
mod globals;
mod node_cache;
mod paths;
#[cfg(test)]
mod tests;
mod user_file;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

pub(crate) use credentials::Credentials;
pub use globals::GlobalArgs;
pub(crate) use globals::{ConfirmArgs, Target};
pub(crate) use node_cache::NodeCache;
pub(crate) use paths::ConfigPaths;
pub(crate) use temps_deploy::job::PRODUCTION;
pub(crate) use user_file::{Context, UserConfig, replace_private_file, write_private_file};

use crate::exit::{Code, Failure};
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
    fn new(value: T, origin: Origin) -> Self {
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

    pub(crate) fn from_pairs<const N: usize>(pairs: [(&str, &str); N]) -> Self {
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

    pub(crate) fn context(&self) -> Setting<String> {
        if let Some(name) = &self.globals.context {
            return Setting::new(name.clone(), Origin::Flag("--context"));
        }
        if let Some(name) = self.env_vars.get("TEMPS_CONTEXT") {
            return Setting::new(name, Origin::Variable("TEMPS_CONTEXT"));
        }
        match &self.user_file.context {
            Some(name) => Setting::new(name.clone(), Origin::File(self.paths.config.clone())),
            None => Setting::new(DEFAULT_CONTEXT.to_owned(), Origin::Default),
        }
    }

    /// Returns the endpoints in the order to try them. The list is empty if the user is not logged in.
    pub(crate) fn endpoints(&self) -> Setting<Vec<String>> {
        if !self.globals.endpoints.is_empty() {
            return Setting::new(self.globals.endpoints.clone(), Origin::Flag("--endpoint"));
        }
        if let Some(endpoint_list) = self.env_vars.get("TEMPS_ENDPOINTS") {
            let endpoints = endpoint_list
                .split(',')
                .map(str::trim)
                .filter(|e| !e.is_empty())
                .map(str::to_owned)
                .collect();
            return Setting::new(endpoints, Origin::Variable("TEMPS_ENDPOINTS"));
        }
        match self.user_file.contexts.get(&self.context().value) {
            Some(context) => {
                let endpoints = self.node_cache.merge(&self.context().value, &context.endpoints);
                Setting::new(endpoints, Origin::File(self.paths.config.clone()))
            }
            None => Setting::new(Vec::new(), Origin::Default),
        }
    }

    /// Returns the API token, or `None` if the user is not logged in.
    pub(crate) fn token(&self) -> Result<Option<Setting<String>>, Failure> {
        if let Some(token) = self.env_vars.get("TEMPS_TOKEN") {
            return Ok(Some(Setting::new(token, Origin::Variable("TEMPS_TOKEN"))));
        }
        let credentials = Credentials::load(&self.paths.credentials)?;
        let token = credentials.tokens.get(&self.context().value).cloned();
        Ok(token.map(|token| Setting::new(token, Origin::File(self.paths.credentials.clone()))))
    }

    /// Resolves the project name. `file` holds the project name from the working directory's `temps.toml` and
    /// the path of that file.
    pub(crate) fn project(
        &self,
        flag: Option<&str>,
        file: Option<(String, PathBuf)>,
    ) -> Option<Setting<String>> {
        if let Some(name) = flag {
            return Some(Setting::new(name.to_owned(), Origin::Flag("-p")));
        }
        if let Some(name) = &self.positional_project {
            return Some(Setting::new(name.clone(), Origin::Flag("the command line")));
        }
        if let Some(name) = self.env_vars.get("TEMPS_PROJECT") {
            return Some(Setting::new(name, Origin::Variable("TEMPS_PROJECT")));
        }
        file.map(|(name, path)| Setting::new(name, Origin::File(path)))
    }

    pub(crate) fn environment(&self, flag: Option<&str>) -> Setting<String> {
        if let Some(name) = flag {
            return Setting::new(name.to_owned(), Origin::Flag("-e"));
        }
        if let Some(name) = self.env_vars.get("TEMPS_ENVIRONMENT") {
            return Setting::new(name, Origin::Variable("TEMPS_ENVIRONMENT"));
        }
        match &self.user_file.environment {
            Some(name) => Setting::new(name.clone(), Origin::File(self.paths.config.clone())),
            None => Setting::new(PRODUCTION.to_owned(), Origin::Default),
        }
    }

    pub(crate) fn color(&self) -> Setting<ColourChoice> {
        match (self.globals.color, self.user_file.color) {
            (Some(choice), _) => Setting::new(choice, Origin::Flag("--color")),
            (None, Some(choice)) => Setting::new(choice.into(), Origin::File(self.paths.config.clone())),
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

pub(crate) fn not_logged_in_error(context: &str) -> Failure {
    Failure::new(Code::Forbidden, format!("not logged in (context \"{context}\")"))
        .help("run `temps login ENDPOINT --token-stdin`, or set TEMPS_ENDPOINTS and TEMPS_TOKEN")
}
