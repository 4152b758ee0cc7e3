//! Turns a restart or a redeployment into a deployment that builds or pulls the image again.

use temps_core::model::{ClusterState, Release, Source};
use temps_core::releasing::{self, Deploy, GivenSettings, Intent, Request};
use temps_wire::proto::ResolveImageRequest;
use tonic::Status;

use super::{bundles, images};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::refusal::{rejection_status, truncate_message};
use crate::result::ApiResult;

pub(super) async fn to_deployment(
    context: &ApiContext,
    caller: &Caller,
    request: Request,
) -> ApiResult<Request> {
    let state = context.read_fresh().await?;
    let (release, subject, no_rollback) = find_release(&state, &request)?;
    let refusal = |reason: &str| {
        Status::invalid_argument(truncate_message(format!("{subject} cannot be rebuilt: {reason}")))
    };
    let mut source = release.source.clone();
    match &mut source {
        Source::Bundle { .. } => return Err(refusal("it runs as local processes, without an image")),
        Source::Build { context: files, options, .. } => {
            if !bundles::is_available(context, caller, &files.digest).await {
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
    let settings = GivenSettings::Complete(release.file_spec());
    let deploy = Deploy { source: Some(source), settings, no_rollback, ..Deploy::default() };
    // A pull can take minutes. Deploying after a change during that time could recreate a removed environment, or
    // undo a newer deployment.
    let newest = state.deployments_of(release.environment).next().map(|deployment| deployment.id.0);
    Ok(Request { intent: Intent::Deploy(Box::new(deploy)), seen: request.seen.or(newest), ..request })
}

/// Returns the release to build again, its name in errors, and whether its automatic rollback is off.
fn find_release(state: &ClusterState, request: &Request) -> ApiResult<(Release, String, bool)> {
    let Request { project, environment, intent, .. } = request;
    if temps_core::databases::find(state, project).is_some() {
        return Err(Status::invalid_argument(format!(
            "{project} is a database; use `temps databases update {project}`"
        )));
    }
    let found = match *intent {
        Intent::Redeploy { deployment, no_rollback } => {
            let release = state.releases.get(&super::find(state, deployment)?.to);
            release.map(|release| (release.clone(), format!("deployment {deployment}"), no_rollback))
        }
        Intent::Restart { no_rollback } => {
            let release =
                state.environment(project, environment).and_then(|e| releasing::newest_release(state, e));
            release.map(|release| (release.into_owned(), format!("{project} ({environment})"), no_rollback))
        }
        Intent::Deploy(_) | Intent::Rollback { .. } => None,
    };
    found.ok_or_else(|| rejection_status(&releasing::no_release_error(project, environment)))
}
