//! Transfers a bundle as a delta: its differences from an earlier bundle of the same project. That earlier
//! bundle is called the base.
//!
//! Nodes store only whole bundles. A delta is an optimisation: after any failure, the whole bundle is sent.

pub(crate) mod fetch;
pub(crate) mod upload;

use std::cmp::Reverse;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use temps_core::model::{Artifact, ClusterState, Node, ProjectId};
use temps_project::bundle::delta;
use temps_wire::proto::{BundleBase, BundleDeltaChunk, PutBundleResponse, StoreDeltaRequest};
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::backends::Artifacts;
use crate::context::ApiContext;
use crate::result::{ApiResult, ApiStream};
use crate::{limits, transfer};

/// Limits concurrent delta tasks, because each uses a core and may unpack a bundle to disk.
static TASK_PERMITS: Semaphore = Semaphore::const_new(2);
/// How long to wait for a permit before falling back to the whole bundle. The timeout is short, so that one
/// project's deltas do not delay another project.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(2);
const PART_BYTES: usize = 64 << 10;

/// A received delta, in a temporary file.
#[derive(Clone)]
pub(crate) struct Delta {
    bundle: Artifact,
    /// The digest of the earlier bundle to which this delta is applied.
    pub(crate) base: String,
    file: Arc<File>,
}

impl Delta {
    async fn receive(
        artifacts: &Arc<dyn Artifacts>,
        bundle: Artifact,
        base: String,
        mut parts: ApiStream<Bytes>,
    ) -> ApiResult<Self> {
        limits::check_bundle(&bundle.digest, bundle.bytes)?;
        limits::check_digest_format(&base)?;
        let artifacts = Arc::clone(artifacts);
        let file = tokio::task::spawn_blocking(move || artifacts.scratch_file(bundle.bytes));
        let mut file = tokio::fs::File::from_std(file.await.map_err(unusable)?.map_err(unusable)?);
        let mut bytes = 0;
        while let Some(part) = parts.try_next().await? {
            bytes += part.len() as u64;
            if bytes > bundle.bytes {
                return Err(Status::invalid_argument(
                    "the delta is larger than its bundle; send the bundle instead",
                ));
            }
            file.write_all(&part).await.map_err(unusable)?;
        }
        file.flush().await.map_err(unusable)?;
        Ok(Self { bundle, base, file: Arc::new(file.into_std().await) })
    }

    /// Rebuilds the bundle from the delta and its base, and returns the verified content. The base must be on
    /// this node.
    async fn apply(
        &self,
        artifacts: &Arc<dyn Artifacts>,
    ) -> ApiResult<BoxStream<'static, io::Result<Bytes>>> {
        let Self { bundle, base, file } = self.clone();
        let rebuilt = run_task(artifacts, move |artifacts| {
            delta::apply(&artifacts.open_file(&base)?, &file, &bundle, |bytes| artifacts.scratch_file(bytes))
        });
        Ok(read_parts(Arc::new(rebuilt.await?)))
    }

    /// Sends the delta to `node`, which rebuilds and stores the bundle. If `relayed_for` is set, `node`
    /// treats the delta as an upload by that API caller.
    pub(crate) async fn send(
        &self,
        context: &ApiContext,
        node: &Node,
        relayed_for: Option<&str>,
    ) -> ApiResult<PutBundleResponse> {
        let Artifact { digest, bytes, .. } = self.bundle.clone();
        let mut header = BundleDeltaChunk { digest, bytes, base: self.base.clone(), data: Bytes::new() };
        let mut relayed_for = relayed_for.unwrap_or_default().to_owned();
        // A read error ends the stream early, so the peer receives a truncated delta and rejects it.
        let messages = read_parts(Arc::clone(&self.file)).filter_map(move |part| {
            std::future::ready(part.ok().map(|data| StoreDeltaRequest {
                chunk: Some(BundleDeltaChunk { data, ..std::mem::take(&mut header) }),
                relayed_for: std::mem::take(&mut relayed_for),
            }))
        });
        let mut client = context.peers.bulk_client(node.id, &node.control_addr);
        let result = transfer::with_timeout(bytes, client.store_delta(messages.boxed()).boxed()).await;
        if let Err(status) = &result {
            tracing::info!(node = %node.id, digest = self.bundle.digest, status = status.message(), "failed to send delta");
        }
        result.map(tonic::Response::into_inner)
    }
}

/// Returns the chunk index of a bundle that this node stores. The sender of a delta uses the index to leave
/// out the chunks that this node already has.
pub(crate) async fn index(artifacts: &Arc<dyn Artifacts>, digest: String) -> ApiResult<BundleBase> {
    limits::check_digest_format(&digest)?;
    run_task(artifacts, move |artifacts| {
        Ok(BundleBase { index: delta::index(&artifacts.open_file(&digest)?)?.into(), digest })
    })
    .await
}

/// Returns the bundles of a project's releases that are large enough to be the base of a delta, newest first.
fn possible_bases(state: &ClusterState, project: ProjectId) -> Vec<&Artifact> {
    let environments = state.environments_of(project);
    let mut releases: Vec<_> =
        environments.flat_map(|environment| state.releases.in_group(environment.id)).collect();
    releases.sort_by_key(|release| Reverse(release.id));
    let bundles = releases.into_iter().filter_map(|release| release.source.uploaded_artifact());
    let mut bundles: Vec<_> = bundles.filter(|bundle| bundle.bytes >= delta::MIN_BUNDLE_BYTES).collect();
    bundles.dedup();
    bundles
}

async fn run_task<T: Send + 'static>(
    artifacts: &Arc<dyn Artifacts>,
    task: impl FnOnce(&dyn Artifacts) -> io::Result<T> + Send + 'static,
) -> ApiResult<T> {
    let permit = tokio::time::timeout(PERMIT_TIMEOUT, TASK_PERMITS.acquire()).await;
    let permit = permit.map_err(|_| unusable("the node is busy with other deltas"))?;
    let artifacts = Arc::clone(artifacts);
    let task = tokio::task::spawn_blocking(move || {
        // Move the permit into the task, because the task keeps running if the request is cancelled.
        let _permit = permit;
        task(&*artifacts)
    });
    task.await.map_err(unusable)?.map_err(unusable)
}

/// Streams a file from its start. Reads at explicit offsets instead of using the file's cursor, so that a
/// cancelled stream cannot affect a later stream of the same file.
fn read_parts(file: Arc<File>) -> BoxStream<'static, io::Result<Bytes>> {
    stream::try_unfold((file, 0), |(file, offset)| async move {
        let mut part = vec![0; PART_BYTES];
        let read = move || {
            let length = file.read_at(&mut part, offset)?;
            part.truncate(length);
            io::Result::Ok((length > 0).then(|| (Bytes::from(part), (file, offset + length as u64))))
        };
        tokio::task::spawn_blocking(read).await?
    })
    .boxed()
}

/// Returns the error status for a delta that cannot be used. The sender then falls back to the whole bundle.
fn unusable(reason: impl std::fmt::Display) -> Status {
    Status::failed_precondition(reason.to_string())
}
