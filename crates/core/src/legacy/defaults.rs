//! Lets existing environments keep the defaults that later versions have changed.
//!
//! Version 0.15 changed five defaults of version 0.7. Two of them, `pass_authorization` and
//! `rewrite_redirects`, changed only when the cluster reached log format 16. The other three changed
//! regardless of the log format: the handling of empty secrets, of development servers, and of submodules
//! that cannot be fetched. An environment that already got a new default under 0.15 keeps it.

use crate::model::{ClusterState, Environment, LegacyDefaults, PREVIEW_ENVIRONMENT, Spec};
use crate::version::LogFormat;

/// Identifies an environment by name. The environment need not exist yet.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub project: &'a str,
    pub environment: &'a str,
    /// Whether the environment would be created as a preview.
    pub is_preview: bool,
}

/// Returns whether the environment keeps all defaults of version 0.7. A preview uses its project's defaults,
/// so that a new branch of an existing application behaves like the application.
#[must_use]
pub fn apply_to(state: &ClusterState, target: Target<'_>) -> bool {
    !state.format().is_newer_than_0_7() || mark_of(state, target) == Some(LegacyDefaults::All)
}

/// Returns whether the environment has the defaults that version 0.16 introduced: uploads are buffered,
/// drains overlap, and generated start commands use threads and have a concurrency limit.
#[must_use]
pub fn has_overload_defaults(state: &ClusterState, target: Target<'_>) -> bool {
    creation_format(state, target).is_some_and(LogFormat::has_overload_defaults)
}

/// Returns whether the environment has the defaults that version 0.17 introduced: generated images leave out
/// `temps.toml`, and a deployment reuses the image of an unchanged source.
#[must_use]
pub fn has_0_17_defaults(state: &ClusterState, target: Target<'_>) -> bool {
    creation_format(state, target).is_some_and(LogFormat::has_0_17_defaults)
}

fn creation_format(state: &ClusterState, target: Target<'_>) -> Option<LogFormat> {
    let created_in_format = match follows_project(state, target) {
        true => state.project(target.project).map(|project| project.created_in_format),
        false => state.environment(target.project, target.environment).map(|e| e.created_in_format),
    };
    created_in_format.unwrap_or(Some(state.version)).map(LogFormat)
}

/// Returns a warning for each key of `[routes]` that is unset, and whose old default affects the release.
#[must_use]
pub fn route_warnings(spec: &Spec) -> Vec<String> {
    let options = &spec.routes.options;
    // Previews need no warning, because no version of Temps passes a preview's password to the application.
    let passes_password =
        options.basic_auth.is_some() && options.pass_authorization.is_none() && spec.preview.is_none();
    let password = passes_password.then_some(
        "The application gets the Authorization header of basic_auth, as in temps 0.7. In [routes], set \
         `pass_authorization = true` to keep the header, or `false` to remove it.",
    );
    let redirects = (options.strip_prefix && options.rewrite_redirects.is_none()).then_some(
        "Redirects do not get the prefix that strip_prefix removes, as in temps 0.7. In [routes], set \
         `rewrite_redirects = false` to leave them unchanged, or `true` to add the prefix.",
    );
    password.into_iter().chain(redirects).map(str::to_owned).collect()
}

/// Returns the [`route_warnings`] of the release that an environment runs or is about to run. Each warning
/// gets an extra sentence in two cases: setting the key would switch the cluster's log format, or the next
/// deployment would apply the new default.
#[must_use]
pub fn warnings(state: &ClusterState, environment: &Environment) -> Vec<String> {
    let id = environment.id;
    let deployment = state.queued_deployment(id).or_else(|| state.active_deployment(id));
    let release = state.release(deployment.map(|deployment| deployment.to).or(environment.current));
    // A release with the new defaults gets no warnings, because its spec always has explicit values for both
    // route settings.
    let warnings = release.map(|release| route_warnings(&release.spec)).unwrap_or_default();
    let mark = state.projects.get(&environment.project).and_then(|project| {
        mark_of(state, Target { project: &project.name, environment: &environment.name, is_preview: false })
    });
    let consequence = if !state.format().has_route_defaults() {
        " Setting it switches the cluster's log format, which rules out a downgrade."
    } else if mark.is_none() {
        " Unless it is set, the next deployment changes this behaviour."
    } else {
        ""
    };
    warnings.into_iter().map(|warning| warning + consequence).collect()
}

pub(crate) fn mark_of(state: &ClusterState, target: Target<'_>) -> Option<LegacyDefaults> {
    match follows_project(state, target) {
        true => state.project(target.project)?.legacy_defaults,
        false => state.environment(target.project, target.environment)?.legacy_defaults,
    }
}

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
