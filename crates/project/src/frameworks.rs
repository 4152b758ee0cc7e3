//! What frameworks need from a deployment, with a generated Dockerfile or without one.

use std::collections::BTreeSet;
use std::path::Path;

use crate::detect::next::{self, ACTION_KEY, DEPLOYMENT_ID};
use crate::detect::socket_io;
use crate::file::ProjectFile;
use crate::{Directory, text_file};

/// The largest Dockerfile that is searched, in bytes.
const DOCKERFILE_MAX: u64 = 1 << 20;

/// Turns on `[routes] affinity` if the application depends on a Socket.IO server and `temps.toml` does not set it.
/// Returns the name of the package in that case. `directory` is the one with `temps.toml`.
pub fn enable_affinity(directory: &Directory, file: &mut ProjectFile) -> Option<&'static str> {
    if file.sets_affinity || !file.spec.processes.values().any(|process| process.http) {
        return None;
    }
    let package = socket_io::dependency(directory)?;
    file.spec.routes.options.affinity = true;
    Some(package)
}

/// The warning for a Next.js project whose own Dockerfile uses neither the Server Action key nor the deployment id.
#[must_use]
pub fn next_warning(directory: &Directory, dockerfile: &str) -> Option<Vec<String>> {
    let beside = directory.join(Path::new(dockerfile).parent()?);
    let text = instructions(directory, dockerfile);
    let is_used = text.contains(ACTION_KEY) || text.contains(DEPLOYMENT_ID);
    if is_used || !(next::is_project(&beside) || next::is_project(directory)) {
        return None;
    }
    Some(vec![
        format!(
            "each deployment will break the Server Actions of open Next.js pages. In {dockerfile}, build with"
        ),
        format!("  ARG {DEPLOYMENT_ID}"),
        format!("  RUN --mount=type=secret,id={ACTION_KEY} \\"),
        format!("      {ACTION_KEY}=\"$(cat /run/secrets/{ACTION_KEY})\" npm run build"),
        "and add to the last stage".to_owned(),
        format!("  ARG {DEPLOYMENT_ID}"),
        format!("  ENV {DEPLOYMENT_ID}=${DEPLOYMENT_ID}"),
    ])
}

/// A Dockerfile without its comments; empty if it cannot be read.
pub(crate) fn instructions(directory: &Directory, dockerfile: &str) -> String {
    let text = text_file::read_in(directory, dockerfile, DOCKERFILE_MAX).unwrap_or_default();
    text.lines().filter(|line| !line.trim_start().starts_with('#')).collect::<Vec<_>>().join("\n")
}

/// The Next.js inputs that a Dockerfile takes from the building node. A variable or secret of the same name must
/// replace the node's value, or the server would run with another value than its pages were built with.
pub(crate) fn overridable(dockerfile: &str) -> BTreeSet<String> {
    let uses = [(ACTION_KEY, "id="), (DEPLOYMENT_ID, "ARG ")].into_iter();
    uses.filter(|(name, before)| dockerfile.contains(&format!("{before}{name}")))
        .map(|(name, _)| name.to_owned())
        .collect()
}
