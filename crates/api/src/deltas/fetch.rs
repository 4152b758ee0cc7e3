//! Fetches a bundle as a delta. This node sends the chunk index of an earlier bundle (the base) to a node
//! that has the wanted bundle, and that node responds with the delta.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use temps_core::model::{Artifact, ClusterState, NodeId};
use temps_project::bundle::delta;
use temps_wire::peers::Peers;
use temps_wire::proto::{ArtifactChunk, FetchDeltaRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tracing::info;

use super::{Delta, index, possible_bases, read_parts, run_task, unusable};
use crate::backends::Artifacts;
use crate::result::{ApiResult, ApiStream};
use crate::{limits, transfer};

/// Interval between the empty keepalive messages that the source node sends while it encodes the delta. They
/// let the receiver distinguish a slow node from a hung one.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the next message. Must exceed `PERMIT_TIMEOUT`, which the source node may spend
/// waiting before it starts to encode.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const STALLED: &str = "the node made no progress with the delta";

/// Returns the verified content of `bundle`, rebuilt from a base on this node and a delta from the first of `sources`.
/// Returns `None` if the bundle must be fetched whole.
pub async fn fetch_as_delta(
    state: &ClusterState,
    peers: &Peers,
    artifacts: &Arc<dyn Artifacts>,
    sources: &[NodeId],
    bundle: &Artifact,
) -> Option<BoxStream<'static, io::Result<Bytes>>> {
    let node = state.nodes.get(sources.first()?)?;
    let base = local_base(state, artifacts, bundle).await?;
    let fetch = async {
        let index = index(artifacts, base.clone()).await?;
        let request = FetchDeltaRequest { digest: bundle.digest.clone(), base: Some(index) };
        let mut client = peers.bulk_client(node.id, &node.control_addr);
        let response = tokio::time::timeout(IDLE_TIMEOUT, client.fetch_delta(request)).await;
        let chunks = response.map_err(|_| unusable(STALLED))??.into_inner();
        let chunks = tokio_stream::StreamExt::timeout(chunks, IDLE_TIMEOUT);
        let parts = chunks.map(|chunk| ApiResult::Ok(chunk.map_err(|_| unusable(STALLED))??.data)).boxed();
        Delta::receive(artifacts, bundle.clone(), base, parts).await?.apply(artifacts).await
    };
    let result = transfer::with_timeout(bundle.bytes, fetch).await;
    if let Err(status) = &result {
        info!(node = %node.id, digest = bundle.digest, status = status.message(), "no usable delta; fetching the whole bundle");
    }
    result.ok()
}

pub(crate) fn serve(
    artifacts: &Arc<dyn Artifacts>,
    request: FetchDeltaRequest,
) -> ApiResult<ApiStream<ArtifactChunk>> {
    limits::check_digest_format(&request.digest)?;
    let (progress_tx, progress_rx) = mpsc::channel(1);
    let parts = stream::once(encode(Arc::clone(artifacts), request, progress_tx)).try_flatten();
    let parts = stream::select(ReceiverStream::new(progress_rx).map(|()| Ok(Bytes::new())), parts);
    Ok(parts.map_ok(|data| ArtifactChunk { data, ..ArtifactChunk::default() }).boxed())
}

/// Encodes the requested delta, and returns it as a stream of bytes. While encoding, signals progress on
/// `progress_tx` at regular intervals, and stops with an error if that channel is closed.
async fn encode(
    artifacts: Arc<dyn Artifacts>,
    request: FetchDeltaRequest,
    progress_tx: mpsc::Sender<()>,
) -> ApiResult<ApiStream<Bytes>> {
    let mut reported_at = Instant::now();
    let on_progress = move || {
        if reported_at.elapsed() >= PROGRESS_INTERVAL && progress_tx.try_send(()).is_ok() {
            reported_at = Instant::now();
        }
        if progress_tx.is_closed() { Err(io::Error::other("the request was cancelled")) } else { Ok(()) }
    };
    let task = run_task(&artifacts, move |artifacts| {
        let bundle = artifacts.open_file(&request.digest)?;
        let out = artifacts.scratch_file(bundle.metadata()?.len())?;
        Ok(delta::encode(&bundle, &request.base.unwrap_or_default().index, &out, on_progress)?.map(|_| out))
    });
    let file = task.await?.ok_or_else(|| unusable("the bundle has little in common with the base"))?;
    Ok(read_parts(Arc::new(file)).map_err(unusable).boxed())
}

/// Returns the digest of the newest bundle on this node that belongs to the same project as `bundle`.
async fn local_base(
    state: &ClusterState,
    artifacts: &Arc<dyn Artifacts>,
    bundle: &Artifact,
) -> Option<String> {
    if bundle.bytes < delta::MIN_BUNDLE_BYTES {
        return None;
    }
    let release =
        state.releases.values().rev().find(|release| release.source.uploaded_artifact() == Some(bundle))?;
    for base in possible_bases(state, state.environments.get(&release.environment)?.project) {
        if artifacts.has(&base.digest).await {
            return Some(base.digest.clone());
        }
    }
    None
}
