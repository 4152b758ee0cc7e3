//! Handles the upload of a bundle as a delta against an earlier bundle (the base). A node that lacks the base
//! relays the upload to a node that has it.
//!
//! Deltas reveal nothing about other projects. A delta can refer only to its base, which must be a bundle
//! that the caller may deploy. A client cannot ask whether a given chunk is stored, and no response depends
//! on what other projects have stored.

use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use temps_core::model::{Artifact, ClusterState, Node};
use temps_wire::proto::{
    BundleBase, BundleDeltaChunk, GetBundleBaseRequest, IndexBundleRequest, PutBundleResponse,
    StoreDeltaRequest,
};
use tonic::{Status, Streaming};
use tracing::info;

use super::{Delta, index, possible_bases, unusable};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::deployments::bundles;
use crate::limits;
use crate::refusal::store_status;
use crate::result::{ApiResult, ApiStream};

/// Timeout for building the chunk index of a base bundle. `INDEX_TIMEOUT_PER_MB` is added for each megabyte
/// of the bundle.
const INDEX_TIMEOUT: Duration = Duration::from_secs(10);
const INDEX_TIMEOUT_PER_MB: Duration = Duration::from_millis(100);
/// The error message for a base bundle that is not stored. It is also used if the caller lacks access to the
/// base, so that the caller cannot find out whether that bundle exists.
const MISSING_BASE: &str = "the base of the delta is not stored in the cluster";

pub(crate) async fn get_bundle_base(
    context: &ApiContext,
    _: Caller,
    request: GetBundleBaseRequest,
) -> ApiResult<BundleBase> {
    let state = context.ledger.state();
    let Some(project) = state.project(&request.project) else { return Ok(BundleBase::default()) };
    for base in possible_bases(&state, project.id) {
        if context.artifacts.has(&base.digest).await {
            return with_index_timeout(base.bytes, index(&context.artifacts, base.digest.clone())).await;
        }
        if let Some(node) = holder(context, &state, &base.digest) {
            let mut client = context.peers.bulk_client(node.id, &node.control_addr);
            let request = IndexBundleRequest { digest: base.digest.clone() };
            let result = with_index_timeout(base.bytes, client.index_bundle(request)).await;
            return result.map(tonic::Response::into_inner).map_err(|status| peer_failure(node, &status));
        }
    }
    Ok(BundleBase::default())
}

async fn with_index_timeout<T>(bytes: u64, call: impl Future<Output = ApiResult<T>>) -> ApiResult<T> {
    let timeout = INDEX_TIMEOUT + INDEX_TIMEOUT_PER_MB * u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
    tokio::time::timeout(timeout, call).await.map_err(|_| unusable("timed out reading the base"))?
}

pub(crate) async fn put_bundle_delta(
    context: &ApiContext,
    caller: Caller,
    mut chunks: Streaming<BundleDeltaChunk>,
) -> ApiResult<PutBundleResponse> {
    let first = chunks.message().await?.unwrap_or_default();
    limits::check_digest_format(&first.base)?;
    if !bundles::may_use_bundle(context, &caller, &first.base).await {
        return Err(unusable(MISSING_BASE));
    }
    let delta = receive(context, first, chunks.boxed()).await?;
    let uploader = caller.principal.to_string();
    if context.artifacts.has(&delta.base).await {
        return store(context, &delta, Some(&uploader)).await;
    }
    let state = context.ledger.state();
    let node = holder(context, &state, &delta.base).ok_or_else(|| unusable(MISSING_BASE))?;
    delta.send(context, node, Some(&uploader)).await.map_err(|status| peer_failure(node, &status))
}

pub(crate) async fn store_for_peer(
    context: &ApiContext,
    mut messages: Streaming<StoreDeltaRequest>,
) -> ApiResult<PutBundleResponse> {
    let StoreDeltaRequest { chunk, relayed_for } = messages.message().await?.unwrap_or_default();
    let rest = messages.map_ok(|message| message.chunk.unwrap_or_default()).boxed();
    let delta = receive(context, chunk.unwrap_or_default(), rest).await?;
    store(context, &delta, (!relayed_for.is_empty()).then_some(relayed_for.as_str())).await
}

async fn receive(
    context: &ApiContext,
    first: BundleDeltaChunk,
    rest: ApiStream<BundleDeltaChunk>,
) -> ApiResult<Delta> {
    let parts = stream::iter([Ok(first.data)]).chain(rest.map_ok(|chunk| chunk.data)).boxed();
    Delta::receive(&context.artifacts, Artifact::bundle(first.digest, first.bytes), first.base, parts).await
}

/// Rebuilds the bundle from `delta` and stores it on this node. If `uploader` is set, also records the
/// uploader and copies the bundle to a second node.
async fn store(context: &ApiContext, delta: &Delta, uploader: Option<&str>) -> ApiResult<PutBundleResponse> {
    let Artifact { digest, bytes, .. } = &delta.bundle;
    // Rebuild the bundle even if it is already stored. Only a successful rebuild proves that the caller has
    // the content, and does not just know the digest.
    let content = delta.apply(&context.artifacts).await?;
    context.artifacts.store(digest, *bytes, content).await.map_err(|e| store_status(&e))?;
    let Some(uploader) = uploader else { return Ok(PutBundleResponse::default()) };
    context.uploads.record(digest, uploader);
    let nodes = bundles::replicate(context, digest, Some(uploader), Some(delta))
        .await
        .map_err(|status| unusable(status.message()))?;
    info!(%digest, bytes, base = delta.base, ?nodes, "stored bundle from a delta");
    Ok(PutBundleResponse { nodes })
}

/// Chooses a node that stores the base bundle `digest`. The choice is deterministic, so that a client's two
/// requests reach the same node: first the request for the base's chunk index, then the upload of the delta.
fn holder<'a>(context: &ApiContext, state: &'a ClusterState, digest: &str) -> Option<&'a Node> {
    let nodes = context.live_peers(state).filter(|node| node.artifacts.contains(digest));
    nodes.min_by_key(|node| (node.unreachable, node.cordoned))
}

fn peer_failure(node: &Node, status: &Status) -> Status {
    unusable(format!("{}: {}", node.name, status.message()))
}
