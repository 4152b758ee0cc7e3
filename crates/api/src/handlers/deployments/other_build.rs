//! Completes a request that takes the build of another deployment, as from staging to production.

use temps_core::model::{ClusterState, Deployment, Environment, Phase, Release};
use temps_core::releasing::{self, Deploy, GivenSettings};
use temps_project::file::{self, PRODUCTION};
use temps_wire::reference::Reference;
use tonic::Status;

use crate::refusal::truncate_message;
use crate::result::ApiResult;
use crate::views::ViewBuilder;

/// Gives `deploy` the source, commit and settings of the deployment that `from` names.
pub(super) fn fill(
    state: &ClusterState,
    (project, target): (&str, &str),
    from: &str,
    deploy: &mut Deploy,
) -> ApiResult<()> {
    if deploy.source.is_some() {
        return Err(Status::invalid_argument("specify `from`, an image or a bundle, but only one of them"));
    }
    if state.environment(project, target).is_some_and(|e| e.preview.is_some()) {
        return Err(Status::invalid_argument(format!(
            "{target} is a preview, which is built from its branch"
        )));
    }
    let deployment = find(state, (project, target), from)?;
    let (environment, release) = check(state, deployment).map_err(Status::already_exists)?;
    let newest = state
        .deployments_of(environment.id)
        .next()
        .filter(|_| deploy.turn.is_some() && environment.name == from);
    if let Some(failed) = newest.filter(|d| d.id != deployment.id && !d.took_effect()) {
        return Err(Status::already_exists(format!(
            "deployment {} did not succeed in {from}, so the services there may not belong together; repair that, or name a commit",
            failed.id
        )));
    }
    if matches!(deploy.settings, GivenSettings::Nothing) {
        fill_settings((environment, release), target, deploy)?;
    }
    deploy.source = Some(release.source.clone());
    deploy.commit.clone_from(&release.spec.commit);
    deploy.build_of = Some(deployment.id);
    Ok(())
}

pub(super) fn suits_production(state: &ClusterState, deployment: &Deployment) -> bool {
    check(state, deployment).is_ok_and(|(environment, _)| environment.name != PRODUCTION)
}

fn find<'a>(
    state: &'a ClusterState,
    (project, target): (&str, &str),
    from: &str,
) -> ApiResult<&'a Deployment> {
    let owner = state
        .project(project)
        .ok_or_else(|| Status::not_found(format!("there is no project {project:?}")))?;
    if from == target {
        return Err(Status::invalid_argument(format!(
            "{target} is both where the build comes from and where it goes; name another target with -e"
        )));
    }
    if let Some(environment) = state.environment(project, from) {
        if let Some(pending) = state.pending_deployment(environment.id).filter(|d| d.phase != Phase::Watching)
        {
            return Err(Status::already_exists(format!(
                "{project} ({from}) is in the middle of deployment {}; wait for it, or name a deployment or a commit",
                pending.id
            )));
        }
        let live =
            releasing::deployment_to_restart(state, environment).and_then(|id| state.deployments.get(&id));
        return live.ok_or_else(|| Status::not_found(format!("{project} ({from}) has no live release")));
    }
    let environments = || state.environments_of(owner.id).filter(|e| e.preview.is_none());
    let reference: Reference = from.parse().map_err(|_| {
        let names: Vec<_> = environments().map(|e| e.name.as_str()).filter(|name| *name != target).collect();
        Status::not_found(truncate_message(format!(
            "there is no environment {from:?} in project {project:?}; name one of {}, or a deployment, a release or a commit",
            names.join(", ")
        )))
    })?;
    // A commit stands for what was tested elsewhere, also once the target has it.
    let is_commit = matches!(reference, Reference::Commit(_));
    let views = ViewBuilder::new(state, state.clock);
    let deployments =
        environments().filter(|e| !is_commit || e.name != target).flat_map(|e| state.deployments_of(e.id));
    let matches: Vec<_> = deployments.filter(|d| reference.matches_exactly(&views.deployment(d))).collect();
    let found = matches.iter().max_by_key(|d| (check(state, d).is_ok(), d.id)).ok_or_else(|| {
        Status::not_found(format!(
            "{project} has no {reference} whose build {target} could take, or only one with uncommitted changes; see `temps deployments list -p {project}`"
        ))
    })?;
    let image = |d| check(state, d).ok().map(|(_, release)| &release.artifact);
    match matches
        .iter()
        .find(|d| d.environment != found.environment && image(d).is_some_and(|i| Some(i) != image(found)))
    {
        Some(other) => Err(Status::already_exists(format!(
            "deployments {} and {} are different builds of {reference}, in different environments; name the one that you have tested",
            other.id, found.id
        ))),
        None => Ok(found),
    }
}

/// Returns the deployment's environment and release, or the reason why its build must not be taken.
fn check<'a>(
    state: &'a ClusterState,
    deployment: &Deployment,
) -> Result<(&'a Environment, &'a Release), String> {
    let id = deployment.id;
    let found = state.environments.get(&deployment.environment).zip(state.releases.get(&deployment.to));
    let (environment, release) = found.ok_or_else(|| format!("deployment {id} is no longer stored"))?;
    let was_live =
        deployment.took_effect() || deployment.phase == Phase::Watching && deployment.cancelled_by.is_none();
    if environment.preview.is_some() || state.databases.contains_key(&environment.project) {
        Err(format!("deployment {id} belongs to a preview or a database, whose builds stay where they are"))
    } else if !was_live || release.verdict.is_bad() {
        Err(format!(
            "deployment {id} has not gone live in {}, has failed there, or was rolled back; see `temps deployments show {}`",
            environment.name, id.0
        ))
    } else {
        Ok((environment, release))
    }
}

fn fill_settings(
    (environment, release): (&Environment, &Release),
    target: &str,
    deploy: &mut Deploy,
) -> ApiResult<()> {
    let (mut spec, name) = (release.file_spec(), environment.name.as_str());
    let origin = release.spec.origin.as_deref();
    if let Some(text) = origin.and_then(|origin| origin.file.as_ref()) {
        let file = file::for_other_environment(&text.0, (name, &spec), target)
            .map_err(|error| Status::invalid_argument(truncate_message(error.to_string())))?;
        deploy.settings = GivenSettings::Written(file.spec);
        (deploy.production_domains, deploy.declared_environments) =
            (file.production_domains, file.environments);
    } else if origin.is_some_and(|origin| !origin.has_file) {
        // Without a temps.toml, an environment keeps its own settings.
        spec.routes.domains.clear();
        spec.routes.options.redirect_from.clear();
        deploy.settings = GivenSettings::Defaults(spec);
    } else {
        return Err(Status::already_exists(format!(
            "the release of {name} has no record of its temps.toml, so the settings for {target} are unknown; \
             deploy to {name} once more from a checkout, with a temps.toml of at most 64 KiB"
        )));
    }
    Ok(())
}
