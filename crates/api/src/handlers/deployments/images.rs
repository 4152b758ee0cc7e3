//! Resolves image names by querying this node first and then the other nodes that run containers.
//!
//! A name is resolved once, before a deployment; after that only the image ID is used. This module knows
//! nothing about registries or image storage.
//!
//! Any deployer may use an image that a registry or the operator has named. Other images, such as those built
//! for a release, are restricted. To use one, the caller needs either a cluster-wide role or access to a
//! release that already uses the image.

use std::time::Duration;

use temps_core::model::{ArtifactKind, ClusterState, Node, NodeId, Release, RuntimeKind, Source};
use temps_core::text::docker::DockerMessage;
use temps_wire::proto::{FindImageRequest, ResolveImageRequest, ResolveImageResponse};
use tonic::{Code, Status};
use tracing::info;

use crate::auth::caller::Caller;
use crate::backends::{FindImageError, ResolvedImage};
use crate::context::ApiContext;
use crate::refusal::truncate_message;
use crate::result::ApiResult;
use crate::validate;

/// Timeout for looking up an image that a node already has.
const FIND_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a lookup that pulls from the registry first. If the registry is unresponsive, the node aborts
/// the pull much sooner.
const PULL_TIMEOUT: Duration = Duration::from_secs(20 * 60);

pub(crate) async fn resolve_image(
    context: &ApiContext,
    caller: Caller,
    request: ResolveImageRequest,
) -> ApiResult<ResolveImageResponse> {
    let reference = request.reference;
    validate::check_image_reference(&reference)?;
    let state = context.ledger.state();
    let mut errors = Vec::new();
    // Once one node has queried the registry, only a node that has the image needs to pull.
    let mut should_pull = true;
    let hide_if_forbidden = |image: ResolvedImage| {
        let is_in_visible_release =
            || caller.visible_releases(&state).any(|release| has_image(release, &image.id));
        if caller.grant.global_role().is_some() || is_public_image(&image) || is_in_visible_release() {
            return Ok(image);
        }
        // Use the same message as for a missing image, so that the response does not reveal that the image
        // exists.
        Err(FindImageError::NotFound(format!("there is no image {reference}: this node does not have it")))
    };
    let local_result = with_timeout(should_pull, context.images.find(&reference, should_pull))
        .await
        .and_then(hide_if_forbidden);
    if let Some(image) =
        handle_lookup_result(local_result, &context.node_name(&state), &mut should_pull, &mut errors)
    {
        return Ok(to_response(&state, context.ledger.node(), &reference, image));
    }
    for node in context.live_peers(&state).filter(|node| node.facts.runtime == Some(RuntimeKind::Docker)) {
        let find = |pull| with_timeout(pull, find_on_peer(context, node, &reference, pull));
        let peer_result = match find(should_pull).await {
            // The node's image may be an outdated copy.
            Ok(_) if !should_pull => find(true).await,
            result => result,
        };
        let peer_result = peer_result.and_then(hide_if_forbidden);
        if let Some(image) = handle_lookup_result(peer_result, &node.name, &mut should_pull, &mut errors) {
            return Ok(to_response(&state, node.id, &reference, image));
        }
    }
    Err(Status::not_found(truncate_message(if errors.is_empty() {
        "no live node runs containers; start a node with `runtime = \"docker\"`, or deploy a directory without a Dockerfile"
            .to_owned()
    } else {
        let errors = errors.join("; ");
        format!("no node can provide the image {reference} ({errors}); {}, then try again", advice(&errors))
    })))
}

/// Says what to do about an image that could not be pulled, given the engines' errors.
fn advice(errors: &str) -> &'static str {
    if DockerMessage::PullRefused.matches(errors) {
        "the registry refused access, so check the image name, or log in with `temps registries add`"
    } else {
        "push the image to its registry or load it on one of these nodes"
    }
}

/// Checks that the caller may run the image. The ID in a request is client-supplied and may not come from
/// [`resolve_image`].
pub(crate) async fn authorize_image(
    context: &ApiContext,
    caller: &Caller,
    source: &Source,
    is_preview: bool,
) -> ApiResult<()> {
    let Source::Image { reference, id, node } = source else { return Ok(()) };
    if caller.grant.global_role().is_some() {
        return Ok(());
    }
    let state = context.ledger.state();
    // A preview's branch can name any image, so previews may only reuse images of other previews. Other
    // images may contain production secrets.
    let is_eligible = |release: &&Release| !is_preview || release.spec.preview.is_some();
    if caller.visible_releases(&state).filter(is_eligible).any(|release| has_image(release, id)) {
        return Ok(());
    }
    let result = match state.nodes.get(node) {
        Some(node) if node.id == context.ledger.node() => {
            with_timeout(false, context.images.find(id, false)).await
        }
        Some(node) => with_timeout(false, find_on_peer(context, node, id, false)).await,
        None => Err(FindImageError::NoContainers),
    };
    let node = state.node_name(*node);
    match result {
        Ok(image) if image.id == *id && is_public_image(&image) => Ok(()),
        Err(FindImageError::Unavailable(reason)) => Err(Status::unavailable(truncate_message(format!(
            "{node} is temporarily unable to look up the image {reference}: {reason}"
        )))),
        Ok(_) | Err(FindImageError::NotFound(_) | FindImageError::NoContainers) => {
            Err(Status::not_found(truncate_message(format!(
                "{node} has no deployable image {reference}; use an image from a registry, or one that an operator has tagged"
            ))))
        }
    }
}

/// Returns whether every deployer may run the image.
fn is_public_image(image: &ResolvedImage) -> bool {
    image.has_external_name == Some(true)
}

fn has_image(release: &Release, image: &str) -> bool {
    let kind = release.artifact.as_ref().map(|artifact| &artifact.kind);
    matches!(kind, Some(ArtifactKind::Image { id, .. }) if id == image)
        || matches!(&release.source, Source::Image { id, .. } if id == image)
}

/// Builds the deployment source for a resolved image name.
pub(crate) fn image_source(reference: String, image: ResolveImageResponse) -> Source {
    Source::Image { reference, id: image.id, node: NodeId(image.node) }
}

/// Returns the image if the node found it. Otherwise, records the node's error. A not-found error also clears
/// `pull`.
fn handle_lookup_result(
    result: Result<ResolvedImage, FindImageError>,
    node_name: &str,
    pull: &mut bool,
    errors: &mut Vec<String>,
) -> Option<ResolvedImage> {
    match result {
        Ok(image) => return Some(image),
        Err(FindImageError::NoContainers) => {}
        Err(FindImageError::NotFound(reason)) => {
            *pull = false;
            errors.push(format!("{node_name}: {reason}"));
        }
        Err(FindImageError::Unavailable(reason)) => errors.push(format!("{node_name}: {reason}")),
    }
    None
}

fn to_response(
    state: &ClusterState,
    node: NodeId,
    reference: &str,
    image: ResolvedImage,
) -> ResolveImageResponse {
    info!(reference, id = image.id, %node, "resolved image name");
    ResolveImageResponse {
        id: image.id,
        node: node.0,
        node_name: state.node_name(node),
        warning: image.warning.unwrap_or_default(),
    }
}

async fn with_timeout(
    pull: bool,
    lookup: impl Future<Output = Result<ResolvedImage, FindImageError>>,
) -> Result<ResolvedImage, FindImageError> {
    let timeout = if pull { PULL_TIMEOUT } else { FIND_TIMEOUT };
    tokio::time::timeout(timeout, lookup).await.unwrap_or_else(|_| {
        Err(FindImageError::Unavailable(format!("no response within {} s", timeout.as_secs())))
    })
}

async fn find_on_peer(
    context: &ApiContext,
    node: &Node,
    reference: &str,
    pull: bool,
) -> Result<ResolvedImage, FindImageError> {
    let request = FindImageRequest { reference: reference.to_owned(), pull };
    // Use the bulk connection: a pull is slow and must not delay consensus messages.
    match context.peers.bulk_client(node.id, &node.control_addr).find_image(request).await {
        Ok(response) => {
            let response = response.into_inner();
            Ok(ResolvedImage {
                id: response.id,
                has_external_name: response.named,
                warning: Some(response.warning).filter(|warning| !warning.is_empty()),
            })
        }
        Err(status) => Err(match status.code() {
            Code::NotFound => FindImageError::NotFound(status.message().to_owned()),
            Code::FailedPrecondition => FindImageError::NoContainers,
            _ => FindImageError::Unavailable(status.message().to_owned()),
        }),
    }
}
