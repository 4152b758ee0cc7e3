//! Performs the equivalent of `temps deploy --rebuild` with the source of an earlier deployment.

use temps_core::model::{ClusterState, DeploymentId, Source};
use temps_wire::codec;
use temps_wire::proto::{Accepted, DeployRequest, ResolveImageRequest};
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::deployments::{self, bundles, images};
use crate::refusal::truncate_message;
use crate::result::ApiResult;

pub(super) async fn rebuild(
    context: &ApiContext,
    caller: Caller,
    id: DeploymentId,
    no_rollback: bool,
) -> ApiResult<Accepted> {
    let (mut source, request) = original_request(context, id).await?;
    let newest = newest_deployment(&context.ledger.state(), id);
    let refusal = |reason: &str| {
        Status::invalid_argument(truncate_message(format!("deployment {id} cannot be rebuilt: {reason}")))
    };
    match &mut source {
        Source::Bundle { .. } => return Err(refusal("it runs as local processes, without an image")),
        Source::Build { context: files, options, .. } => {
            if !bundles::is_available(context, &caller, &files.digest).await {
                return Err(refusal(
                    "no live node has its source any more; run `temps deploy --rebuild` in a checkout, or push a change and rebuild that deployment",
                ));
            }
            options.rebuild = true;
        }
        Source::Image { reference, .. } => {
            let lookup = ResolveImageRequest { reference: reference.clone() };
            let image = images::resolve_image(context, caller.clone(), lookup).await?;
            if !image.warning.is_empty() {
                return Err(refusal(&format!(
                    "{reference} could not be pulled; check the registry and `temps registries list`"
                )));
            }
            source = images::image_source(reference.clone(), image);
        }
    }
    // Check that the environment has not changed during the pull, which can take minutes. Deploying after
    // such a change could recreate a removed environment, or undo a newer deployment.
    if newest.is_none() || newest_deployment(&*context.read_fresh().await?, id) != newest {
        return Err(refusal("its environment was deployed to or removed in the meantime"));
    }
    let request = DeployRequest { source: codec::encode(&source).into(), no_rollback, ..request };
    deployments::deploy(context, caller, request).await
}

/// Returns the newest deployment in the environment of deployment `id`.
fn newest_deployment(state: &ClusterState, id: DeploymentId) -> Option<DeploymentId> {
    let environment = state.environments.get(&state.deployments.get(&id)?.environment)?;
    state.deployments_of(environment.id).next().map(|deployment| deployment.id)
}

/// Returns a deployment's source, and a request to deploy it again with the same settings. The request's
/// source is left unset.
async fn original_request(context: &ApiContext, id: DeploymentId) -> ApiResult<(Source, DeployRequest)> {
    let state = context.read_fresh().await?;
    let deployment = deployments::find(&state, id)?;
    let (Some(release), Some(environment), Some(project)) = (
        state.releases.get(&deployment.to),
        state.environments.get(&deployment.environment),
        state.project_of(id),
    ) else {
        return Err(Status::not_found(format!("there is no deployment {id}")));
    };
    if state.databases.contains_key(&environment.project) {
        return Err(Status::invalid_argument(format!(
            "{project} is a database; use `temps databases update {project}`"
        )));
    }
    let request = DeployRequest {
        project: project.to_owned(),
        environment: environment.name.clone(),
        spec: codec::encode(&release.file_spec()).into(),
        ..DeployRequest::default()
    };
    Ok((release.source.clone(), request))
}
