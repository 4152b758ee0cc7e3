//! Supplies two Next.js build inputs so that pages loaded from an old release keep working with the servers
//! of a new release.
//!
//! The build node provides the Server Action key as a secret and the deployment ID as an argument.

use serde_json::Value;

use super::Tree;
use super::writer::DockerfileWriter;
use crate::{Directory, dotenv, text_file};

/// Environment variable with the key from which Next.js derives Server Action IDs. If the variable is unset,
/// each build picks a random key, which breaks forms that are already open in browsers.
pub(crate) const ACTION_KEY_VAR: &str = "NEXT_SERVER_ACTIONS_ENCRYPTION_KEY";
/// The variable that lets a page detect that the server is running a different release.
pub(crate) const DEPLOYMENT_ID_VAR: &str = "NEXT_DEPLOYMENT_ID";

/// The build inputs that Temps must supply because the project does not set them.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextInputs {
    needs_action_key: bool,
    needs_deployment_id: bool,
}

impl NextInputs {
    /// Determines which inputs Temps must supply. Returns `None` if the package does not depend on Next.js.
    pub(super) fn detect(tree: &Tree, package: &Value) -> Option<Self> {
        let in_dotenv = |name: &str| {
            let files = [".env", ".env.local", ".env.production", ".env.production.local"];
            tree.uploaded_files(&files).iter().any(|file| dotenv::value(tree.text(file), name).is_some())
        };
        let is_user_defined =
            |name| in_dotenv(name) || package["scripts"].to_string().contains(&format!("{name}="));
        let config = tree.code("next.config.");
        let sets_deployment_id = config.contains("deploymentId") && !config.contains(DEPLOYMENT_ID_VAR);
        depends_on_next(package).then(|| Self {
            needs_action_key: !is_user_defined(ACTION_KEY_VAR),
            needs_deployment_id: !is_user_defined(DEPLOYMENT_ID_VAR) && !sets_deployment_id,
        })
    }

    /// Combines the settings of two Next.js applications that share one build. Temps supplies the Server
    /// Action key, or the deployment ID, only if neither application defines its own.
    pub(super) fn common(self, other: Self) -> Self {
        Self {
            needs_action_key: self.needs_action_key && other.needs_action_key,
            needs_deployment_id: self.needs_deployment_id && other.needs_deployment_id,
        }
    }

    /// Adds the build step. The deployment ID changes with the source, so it is declared after the cached
    /// install step.
    pub(super) fn add_build_step(self, out: &mut DockerfileWriter, caches: &[&str], command: &str) {
        if self.needs_deployment_id {
            out.line(format!("ARG {DEPLOYMENT_ID_VAR}"));
        }
        if self.needs_action_key && !out.has_arg_or_secret(ACTION_KEY_VAR) {
            out.step_with_secret(ACTION_KEY_VAR, caches, command);
        } else {
            out.step_with_caches(caches, command);
        }
    }

    /// Passes the build's deployment ID to the server. The Server Action key is already embedded in the build
    /// output.
    pub(super) fn add_runtime_env(self, out: &mut DockerfileWriter) {
        if self.needs_deployment_id {
            out.line(format!("ARG {DEPLOYMENT_ID_VAR}"))
                .line(format!("ENV {DEPLOYMENT_ID_VAR}=${DEPLOYMENT_ID_VAR}"));
        }
    }
}

fn depends_on_next(package: &Value) -> bool {
    ["dependencies", "devDependencies"].iter().any(|key| package[key].get("next").is_some())
}

/// Returns whether the directory's `package.json` depends on Next.js.
pub(crate) fn is_next_project(directory: &Directory) -> bool {
    let read_manifest = || text_file::read_from_dir(directory, "package.json", 1 << 20).ok();
    let text = directory.has_file("package.json").then(read_manifest).flatten().unwrap_or_default();
    serde_json::from_str(&text).is_ok_and(|package| depends_on_next(&package))
}
