//! Selects the project and the environment. Commands ask through their `Console`, which checks the names.

use std::path::PathBuf;

use super::{Origin, PRODUCTION, Setting, Settings};

impl Settings {
    /// Resolves the project name. `file` holds the project name from a `temps.toml` and the path of that file.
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
}
