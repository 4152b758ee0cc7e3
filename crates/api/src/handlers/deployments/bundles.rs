//! Bundle uploads. In a multi-node cluster, a bundle is stored on two nodes before the upload succeeds.
//!
//! A caller with per-project roles can see only these bundles:
//!
//! - bundles that the caller uploaded
//! - bundles used by a release in one of the caller's projects

use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use temps_core::model::{ClusterState, Node, Release};
use temps_wire::proto::{
    BundleChunk, FetchArtifactRequest, HasBundleRequest, HasBundleResponse, PutBundleResponse,
};
use tonic::{Status, Streaming};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::deltas::Delta;
use crate::limits;
use crate::refusal::store_status;
use crate::result::ApiResult;
use crate::transfer::{self, IncomingArtifact};

/// Timeout for asking another node whether it has a bundle.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn put_bundle(
    context: &ApiContext,
    caller: Caller,
    chunks: Streaming<BundleChunk>,
) -> ApiResult<PutBundleResponse> {
    store(context, &caller, transfer::receive(chunks).await?).await
}

/// Stores an uploaded bundle and, in a multi-node cluster, replicates it to a second node before returning.
pub(crate) async fn store(
    context: &ApiContext,
    caller: &Caller,
    upload: IncomingArtifact,
) -> ApiResult<PutBundleResponse> {
    let (digest, bytes) = (upload.digest.clone(), upload.bytes);
    transfer::store(&*context.artifacts, upload).await?;
    let uploader = caller.principal.to_string();
    context.uploads.record(&digest, &uploader);
    let nodes = replicate(context, &digest, Some(&uploader), None).await?;
    info!(%digest, bytes, ?nodes, "stored bundle");
    Ok(PutBundleResponse { nodes })
}

pub(crate) async fn has_bundle(
    context: &ApiContext,
    caller: Caller,
    request: HasBundleRequest,
) -> ApiResult<HasBundleResponse> {
    limits::check_digest_format(&request.digest)?;
    if !may_use_bundle(context, &caller, &request.digest).await {
        return Ok(HasBundleResponse { stored: false });
    }
    // A bundle counts as stored only once it is replicated. If replication fails here, the client's next
    // upload retries it.
    let is_stored = if context.artifacts.has(&request.digest).await {
        replicate(context, &request.digest, None, None).await.is_ok()
    } else {
        let state = context.ledger.state();
        count_replicas(&state, &request.digest) >= 2.min(state.up_nodes().count().max(1))
    };
    Ok(HasBundleResponse { stored: is_stored })
}

/// Returns whether the bundle is on a reachable node and the caller may deploy it.
pub(crate) async fn is_available(context: &ApiContext, caller: &Caller, digest: &str) -> bool {
    may_use_bundle(context, caller, digest).await && exists_in_cluster(context, digest).await
}

pub(crate) async fn may_use_bundle(context: &ApiContext, caller: &Caller, digest: &str) -> bool {
    let uploader = caller.principal.to_string();
    if caller.grant.global_role().is_some() || context.uploads.contains(digest, &uploader) {
        return true;
    }
    let state = context.ledger.state();
    let uses_bundle =
        |release: &Release| release.source.uploaded_artifact().is_some_and(|file| file.digest == digest);
    if caller.visible_releases(&state).any(uses_bundle) {
        return true;
    }
    let request = FetchArtifactRequest { require_uploader: uploader, ..header_request(digest) };
    any_peer_has_bundle(context, &state, request).await
}

/// Returns whether any reachable node has the bundle.
async fn exists_in_cluster(context: &ApiContext, digest: &str) -> bool {
    let state = context.ledger.state();
    if context.artifacts.has(digest).await || count_replicas(&state, digest) > 0 {
        return true;
    }
    // The artifact lists in the cluster state may be out of date, so ask the nodes directly.
    any_peer_has_bundle(context, &state, header_request(digest)).await
}

/// Queries all live peers concurrently and returns as soon as one has the bundle.
async fn any_peer_has_bundle(
    context: &ApiContext,
    state: &ClusterState,
    request: FetchArtifactRequest,
) -> bool {
    let queries: FuturesUnordered<_> =
        context.live_peers(state).map(|node| peer_has_bundle(context, node, request.clone())).collect();
    queries.any(std::future::ready).await
}

fn header_request(digest: &str) -> FetchArtifactRequest {
    FetchArtifactRequest { digest: digest.to_owned(), header_only: true, ..FetchArtifactRequest::default() }
}

fn count_replicas(state: &ClusterState, digest: &str) -> usize {
    state.up_nodes().filter(|node| node.artifacts.contains(digest)).count()
}

/// Copies the bundle to a second node, unless the cluster has only one. Returns the names of the nodes that
/// store the bundle. The second node also records `uploader`.
///
/// If `delta` is set, prefers a node that has the delta's base bundle, and sends that node only the delta.
pub(crate) async fn replicate(
    context: &ApiContext,
    digest: &str,
    uploader: Option<&str>,
    delta: Option<&Delta>,
) -> ApiResult<Vec<String>> {
    let state = context.ledger.state();
    let local_name = context.node_name(&state);
    if state.nodes.len() <= 1 {
        return Ok(vec![local_name]);
    }
    let mut peers: Vec<_> = context.live_peers(&state).collect();
    let delta_for = |node: &Node| delta.filter(|delta| node.artifacts.contains(&delta.base));
    peers.sort_by_key(|node| {
        (!node.artifacts.contains(digest), node.cordoned, delta_for(node).is_none(), node.id)
    });
    let mut failures = Vec::new();
    for node in peers {
        match copy_to_peer(context, node, digest, uploader, delta_for(node)).await {
            Ok(()) => return Ok(vec![local_name, node.name.clone()]),
            Err(status) => {
                warn!(node = %node.id, %digest, status = status.message(), "failed to copy bundle");
                failures.push(format!("{}: {}", node.name, status.message()));
            }
        }
    }
    let failure_summary =
        if failures.is_empty() { "no other node is up".to_owned() } else { failures.join("; ") };
    Err(Status::unavailable(format!(
        "the bundle is stored only on {local_name} and could not be replicated to a second node ({failure_summary})"
    )))
}

/// Copies the bundle to `node` unless the bundle is already there.
async fn copy_to_peer(
    context: &ApiContext,
    node: &Node,
    digest: &str,
    uploader: Option<&str>,
    delta: Option<&Delta>,
) -> ApiResult<()> {
    let record_uploader = uploader.unwrap_or_default().to_owned();
    if peer_has_bundle(context, node, FetchArtifactRequest { record_uploader, ..header_request(digest) })
        .await
    {
        return Ok(());
    }
    if let Some(delta) = delta {
        let result = delta.send(context, node, None).await.map(drop);
        // Do not retry with the whole bundle after a timeout, because a hung node would time out again.
        if result.as_ref().err().is_none_or(|status| status.code() == tonic::Code::DeadlineExceeded) {
            return result;
        }
    }
    let artifact = context.artifacts.open(digest, 0).await.map_err(|e| store_status(&e))?;
    let bytes = artifact.bytes;
    // A read error ends the stream early, so the peer receives a truncated copy and rejects it.
    let chunks = transfer::artifact_chunks(digest, artifact)
        .filter_map(|chunk| std::future::ready(chunk.ok()))
        .boxed();
    let mut client = context.peers.bulk_client(node.id, &node.control_addr);
    transfer::with_timeout(bytes, client.store_artifact(chunks).boxed()).await.map(drop)
}

/// Checks whether `node` has the bundle by starting a download and waiting for the first message.
async fn peer_has_bundle(context: &ApiContext, node: &Node, request: FetchArtifactRequest) -> bool {
    let mut client = context.peers.bulk_client(node.id, &node.control_addr);
    let first_message = async { client.fetch_artifact(request).await?.into_inner().message().await };
    matches!(tokio::time::timeout(QUERY_TIMEOUT, first_message).await, Ok(Ok(Some(_))))
}
