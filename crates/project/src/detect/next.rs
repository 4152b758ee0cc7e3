//! Next.js: the two build inputs that let pages of one release work with the servers of the next.
//!
//! The building node offers the key as a secret and the deployment id as an argument. Older nodes offer neither,
//! so both are optional in the Dockerfile.

use serde_json::Value;

use super::Tree;
use super::write::Script;
use crate::{Directory, text_file};

/// Salts the ids of Server Actions. Without it, each build picks a random key and breaks open forms.
pub(crate) const ACTION_KEY: &str = "NEXT_SERVER_ACTIONS_ENCRYPTION_KEY";
/// Lets a page detect that the server runs another release.
pub(crate) const DEPLOYMENT_ID: &str = "NEXT_DEPLOYMENT_ID";
/// Compiler caches, which no later build reuses and which can contain the values of secrets.
const CACHES: &str = ".next/cache/turbopack .next/cache/webpack";

/// Which of the two inputs the project leaves to Temps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Next {
    needs_key: bool,
    needs_id: bool,
}

impl Next {
    /// `None` unless the package depends on Next.js.
    pub(super) fn of(tree: &Tree, package: &Value) -> Option<Self> {
        let in_dotenv = |name: &str| {
            let files = [".env", ".env.local", ".env.production", ".env.production.local"];
            files.iter().flat_map(|file| tree.text(file).lines()).any(|line| {
                let line = line.trim_start_matches('\u{feff}').trim().trim_start_matches("export ");
                line.split_once('=').is_some_and(|(key, value)| key.trim() == name && !value.is_empty())
            })
        };
        let is_own = |name| in_dotenv(name) || package["scripts"].to_string().contains(&format!("{name}="));
        let config = tree.config("next");
        let configures_id = config.contains("deploymentId") && !config.contains(DEPLOYMENT_ID);
        is_dependency(package).then(|| Self {
            needs_key: !is_own(ACTION_KEY),
            needs_id: !is_own(DEPLOYMENT_ID) && !configures_id,
        })
    }

    /// Adds the build step. The id changes with each source, so it is declared after the cached install step.
    pub(super) fn build(self, out: &mut Script, command: &str) {
        if self.needs_id {
            out.line(format!("ARG {DEPLOYMENT_ID}"));
        }
        let command = format!("{command} && rm -rf {CACHES}");
        if self.needs_key && !out.has_input(ACTION_KEY) {
            out.step_with_secret(ACTION_KEY, &command);
        } else {
            out.step(command);
        }
    }

    /// Gives the server the id that its pages were built with. The key is part of the build's output.
    pub(super) fn run(self, out: &mut Script) {
        if self.needs_id {
            out.line(format!("ARG {DEPLOYMENT_ID}")).line(format!("ENV {DEPLOYMENT_ID}=${DEPLOYMENT_ID}"));
        }
    }
}

fn is_dependency(package: &Value) -> bool {
    ["dependencies", "devDependencies"].iter().any(|key| package[key].get("next").is_some())
}

/// Whether the `package.json` of a directory depends on Next.js.
pub(crate) fn is_project(directory: &Directory) -> bool {
    let read = || text_file::read_in(directory, "package.json", 1 << 20).ok();
    let text = directory.has_file("package.json").then(read).flatten().unwrap_or_default();
    serde_json::from_str(&text).is_ok_and(|package| is_dependency(&package))
}
