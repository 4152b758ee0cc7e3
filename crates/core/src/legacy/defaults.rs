//! Replays deployments in log formats up to 22, in which an environment kept the defaults of the version that
//! created it. Since format 23, all environments have the same defaults.

use crate::model::{ClusterState, LegacyDefaults, PREVIEW_ENVIRONMENT};
use crate::version::LogFormat;

/// Identifies an environment by name. The environment need not exist yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target<'a> {
    pub(crate) project: &'a str,
    pub(crate) environment: &'a str,
    /// Whether the environment would be created as a preview.
    pub(crate) is_preview: bool,
}

/// Returns whether a deployment in `format` gets the defaults of `pass_authorization` and `rewrite_redirects`.
pub(crate) fn fills_route_defaults(state: &ClusterState, format: LogFormat, target: Target<'_>) -> bool {
    let mark = match follows_project(state, target) {
        true => state.project(target.project).and_then(|project| project.legacy_defaults),
        false => state.environment(target.project, target.environment).and_then(|e| e.legacy_defaults),
    };
    format.has_uniform_defaults() || format.has_route_defaults() && mark.is_none()
}

/// Returns whether a deployment in `format` reuses the image of an unchanged source.
pub(crate) fn reuses_images(state: &ClusterState, format: LogFormat, target: Target<'_>) -> bool {
    let created_in_format = match follows_project(state, target) {
        true => state.project(target.project).map(|project| project.created_in_format),
        false => state.environment(target.project, target.environment).map(|e| e.created_in_format),
    };
    let created_in_format = created_in_format.unwrap_or(Some(state.version)).map(LogFormat);
    format.has_uniform_defaults()
        || format.reuses_images() && created_in_format.is_some_and(LogFormat::reuses_images)
}

/// A preview has the defaults of its project.
fn follows_project(state: &ClusterState, target: Target<'_>) -> bool {
    target.is_preview
        || target.environment == PREVIEW_ENVIRONMENT
        || state.environment(target.project, target.environment).is_some_and(|e| e.preview.is_some())
}

/// Marks all projects and environments as keeping their old defaults, if the cluster jumps from a log format before
/// 16 to 21 or later. Call this before `new_format` is stored in the state.
pub(crate) fn mark_existing(state: &mut ClusterState, new_format: LogFormat) {
    if !state.format().has_route_defaults() && new_format.is_newer_than_0_15() {
        // If the format is newer than that of version 0.7, keep only the old route defaults. Version 0.15 has
        // run on this cluster, and has already changed the other defaults.
        let mark =
            if state.format().is_newer_than_0_7() { LegacyDefaults::Routes } else { LegacyDefaults::All };
        state.projects.update_where(|_| true, |project| project.legacy_defaults = Some(mark));
        state.environments.update_where(|_| true, |environment| environment.legacy_defaults = Some(mark));
    }
}
