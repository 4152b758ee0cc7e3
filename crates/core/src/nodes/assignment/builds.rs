//! Lists the builds that a node must run, with their secrets and build arguments.

use std::collections::BTreeMap;

use super::BuildTask;
use crate::containers::public_variables;
use crate::derived::{self, Site};
use crate::model::{
    ClusterState, DeploymentId, Environment, EnvironmentId, NodeId, PREVIEW_ENVIRONMENT, Phase, Release,
    Source, Variables,
};
use crate::previews::config_layers;

pub(super) fn build_tasks(state: &ClusterState, node: NodeId) -> BTreeMap<DeploymentId, BuildTask> {
    let local_builds =
        state.active_deployments().filter(|d| d.phase == Phase::Building && d.builder == Some(node));
    local_builds
        .filter_map(|d| {
            let release = state.releases.get(&d.to).filter(|r| r.artifact.is_none())?;
            let environment = state.environments.get(&d.environment)?;
            let site = Site { state, environment: Some(environment), spec: &release.spec };
            let derived = derived::values(site, [&release.variables, &release.files]);
            let task = BuildTask {
                release: release.id,
                project: state.projects.get(&environment.project)?.name.clone(),
                environment: environment.name.clone(),
                secrets: build_secrets(release, &derived),
                cache_scope: scope(environment, environment.id),
                key_scope: scope(environment, environment.key_owner()),
                is_preview: environment.preview.is_some(),
                source: with_arguments(site, release, &derived),
            };
            Some((d.id, task))
        })
        .collect()
}

/// Returns the scope of a build's cache or keys. Each regular environment has its own scope, and all previews of a project
/// share another, so a pushed branch cannot affect production through the cache.
///
/// Scopes use IDs rather than names, so that a new project or environment does not inherit the cache of a
/// removed one with the same name.
fn scope(environment: &Environment, owner: EnvironmentId) -> String {
    match environment.preview {
        Some(_) => format!("{}/{PREVIEW_ENVIRONMENT}", environment.project),
        None => format!("{}/{owner}", environment.project),
    }
}

/// Returns the secrets that the release's image build needs.
fn build_secrets(release: &Release, derived: &Variables) -> Variables {
    let Source::Build { options, .. } = &release.source else { return Variables::new() };
    let lookup = |name: &String| {
        [&release.files, &release.variables, derived].into_iter().find_map(|values| values.get(name)).cloned()
    };
    options.secrets.iter().filter_map(|name| Some((name.clone(), lookup(name)?))).collect()
}

/// Returns the release's source with additional build arguments: the public variables, and the derived
/// variables that contain the environment's public addresses.
fn with_arguments(site: Site<'_>, release: &Release, derived: &Variables) -> Source {
    let mut source = release.source.clone();
    let Source::Build { options, .. } = &mut source else { return source };
    options.args.extend(public_variables::arguments(options));
    let project = site.state.project_of_environment(release.environment).unwrap_or_default();
    let layers = config_layers(site.state, project, site.environment, site.spec);
    for name in derived::build_argument_names(site.spec) {
        // A plain variable may override the derived value. A secret may not, because build arguments can be
        // read from the image.
        let mut plain = layers.iter().map(|layer| &layer.variables).chain([&site.spec.variables]);
        let variable =
            release.variables.get(name).filter(|value| plain.any(|all| all.get(name) == Some(*value)));
        if let Some(value) = derived.get(name).or(variable) {
            options.args.entry(name.clone()).or_insert_with(|| value.0.clone());
        }
    }
    source
}
