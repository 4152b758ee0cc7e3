//! Framework-specific deployment settings, which apply whether or not the Dockerfile is generated.

use std::collections::BTreeSet;
use std::path::Path;

use crate::detect::next::{self, ACTION_KEY_VAR, DEPLOYMENT_ID_VAR};
use crate::detect::socket_io;
use crate::file::ProjectFile;
use crate::{DetectedProject, Directory};

/// Enables `[routes] affinity` if the application depends on a Socket.IO server and `temps.toml` leaves the
/// setting unset. Returns the Socket.IO package name if affinity was enabled. `directory` is the directory
/// containing `temps.toml`.
pub fn enable_affinity_for_socket_io(directory: &Directory, file: &mut ProjectFile) -> Option<&'static str> {
    if file.sets_affinity || !file.spec.processes.values().any(|process| process.http) {
        return None;
    }
    let package = socket_io::find_dependency(directory)?;
    file.spec.routes.options.affinity = true;
    Some(package)
}

/// Sets `[health] path` and `concurrency` to what suits the detected application, if `temps.toml` leaves them unset.
pub fn apply_detected_settings(detected: &DetectedProject, file: &mut ProjectFile) {
    if let Some(path) = &detected.health_path {
        file.spec.health.path.clone_from(path);
    }
    for process in file.spec.processes.values_mut().filter(|process| process.http) {
        process.requests.concurrency = process.requests.concurrency.or(detected.concurrency);
    }
}

/// Returns a warning if the user's Dockerfile for a Next.js project uses neither the Server Action key nor
/// the deployment ID. `dockerfile` is the Dockerfile's path, and `text` is its content.
#[must_use]
pub fn nextjs_warning(directory: &Directory, dockerfile: &str, text: &str) -> Option<Vec<String>> {
    let dockerfile_dir = directory.join(Path::new(dockerfile).parent()?);
    let text = without_comments(text);
    let uses_nextjs_inputs = text.contains(ACTION_KEY_VAR) || text.contains(DEPLOYMENT_ID_VAR);
    if uses_nextjs_inputs || !(next::is_next_project(&dockerfile_dir) || next::is_next_project(directory)) {
        return None;
    }
    Some(vec![
        format!(
            "each deployment will break Server Actions on Next.js pages that are already open in a browser. To prevent this, use these lines for the build in {dockerfile}:"
        ),
        format!("  ARG {DEPLOYMENT_ID_VAR}"),
        format!("  RUN --mount=type=secret,id={ACTION_KEY_VAR} \\"),
        format!("      {ACTION_KEY_VAR}=\"$(cat /run/secrets/{ACTION_KEY_VAR})\" npm run build"),
        "Then add these lines to the last stage:".to_owned(),
        format!("  ARG {DEPLOYMENT_ID_VAR}"),
        format!("  ENV {DEPLOYMENT_ID_VAR}=${DEPLOYMENT_ID_VAR}"),
    ])
}

pub(crate) fn without_comments(text: &str) -> String {
    text.lines().filter(|line| !line.trim_start().starts_with('#')).collect::<Vec<_>>().join("\n")
}

/// Returns the names of the Next.js build inputs (Server Action key, deployment ID) that a Dockerfile uses.
/// The build node normally supplies their values. A user-defined variable or secret with the same name takes
/// precedence, so that the built pages and the running server see the same value.
pub(crate) fn overridable_inputs(dockerfile: &str) -> BTreeSet<String> {
    let inputs = [(ACTION_KEY_VAR, "id="), (DEPLOYMENT_ID_VAR, "ARG ")].into_iter();
    inputs
        .filter(|(name, prefix)| dockerfile.contains(&format!("{prefix}{name}")))
        .map(|(name, _)| name.to_owned())
        .collect()
}
