//! The gRPC service that other nodes call.

pub(crate) mod firewall;
pub(crate) mod join;
pub(crate) mod ports;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use parking_lot::Mutex;
use temps_core::model::{DeploymentId, InstanceId, NodeId};
use temps_wire::proto::peer_server::Peer;
use temps_wire::proto::{
    ArchiveMessage, ArtifactChunk, BuildLinesRequest, BundleBase, CheckNodeRequest, CheckNodeResponse,
    CommandInput, CommandOutput, FetchArtifactRequest, FetchDeltaRequest, FindImageRequest,
    FindImageResponse, IndexBundleRequest, InstanceLogLine, InstanceLogsRequest, NodeHistoryRequest,
    NodeHistoryResponse, NodeTrafficRequest, NodeTrafficResponse, NodeUsageRequest, NodeUsageResponse,
    PutBundleResponse, StoreArtifactResponse, StoreDeltaRequest,
};
use temps_wire::serve::require_member;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use crate::backends::FindImageError;
use crate::context::ApiContext;
use crate::handlers::deployments::commands;
use crate::handlers::monitoring::{archives, history, usage};
use crate::handlers::routing::traffic;
use crate::refusal::{store_status, truncate_message};
use crate::result::{ApiResult, ApiStream};
use crate::{deltas, limits, transfer, validate};

/// Maximum number of artifacts that one peer may download concurrently. Further requests wait.
const MAX_DOWNLOADS_PER_PEER: usize = 2;

/// Serves requests from other cluster members.
pub(crate) struct PeerService {
    context: ApiContext,
    /// Limits concurrent artifact downloads per peer.
    download_semaphores: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl PeerService {
    pub(crate) fn new(context: ApiContext) -> Self {
        Self { context, download_semaphores: Mutex::default() }
    }

    fn download_semaphore(&self, node: NodeId) -> Arc<Semaphore> {
        let mut semaphores = self.download_semaphores.lock();
        Arc::clone(semaphores.entry(node).or_insert_with(|| Arc::new(Semaphore::new(MAX_DOWNLOADS_PER_PEER))))
    }

    /// Returns the ID of the calling node, which must be a cluster member.
    fn authenticate<T>(&self, request: &Request<T>) -> ApiResult<NodeId> {
        require_member(request, &self.context.ledger.state())
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type FetchArtifactStream = ApiStream<ArtifactChunk>;
    type FetchDeltaStream = ApiStream<ArtifactChunk>;
    type BuildLinesStream = ApiStream<InstanceLogLine>;
    type InstanceLogsStream = ApiStream<InstanceLogLine>;
    type SearchLogsStream = ApiStream<ArchiveMessage>;
    type CountPathsStream = ApiStream<ArchiveMessage>;
    type RunCommandStream = ApiStream<CommandOutput>;

    async fn fetch_artifact(
        &self,
        request: Request<FetchArtifactRequest>,
    ) -> ApiResult<Response<Self::FetchArtifactStream>> {
        let node = self.authenticate(&request)?;
        let FetchArtifactRequest { digest, offset, record_uploader, require_uploader, header_only } =
            request.into_inner();
        limits::check_digest_format(&digest)?;
        if !record_uploader.is_empty() {
            self.context.uploads.record(&digest, &record_uploader);
        }
        if !require_uploader.is_empty() && !self.context.uploads.contains(&digest, &require_uploader) {
            return Err(Status::not_found(format!(
                "{require_uploader} has not uploaded {digest} to this node"
            )));
        }
        let artifact = self.context.artifacts.open(&digest, offset).await.map_err(|e| store_status(&e))?;
        let chunks = transfer::throttled_chunks(&digest, artifact, self.download_semaphore(node));
        Ok(Response::new(if header_only { chunks.take(1).boxed() } else { chunks }))
    }

    async fn store_artifact(
        &self,
        request: Request<Streaming<ArtifactChunk>>,
    ) -> ApiResult<Response<StoreArtifactResponse>> {
        self.authenticate(&request)?;
        let upload = transfer::receive(request.into_inner()).await?;
        transfer::store(&*self.context.artifacts, upload).await?;
        Ok(Response::new(StoreArtifactResponse {}))
    }

    async fn index_bundle(&self, request: Request<IndexBundleRequest>) -> ApiResult<Response<BundleBase>> {
        self.authenticate(&request)?;
        deltas::index(&self.context.artifacts, request.into_inner().digest).await.map(Response::new)
    }

    async fn fetch_delta(
        &self,
        request: Request<FetchDeltaRequest>,
    ) -> ApiResult<Response<Self::FetchDeltaStream>> {
        self.authenticate(&request)?;
        deltas::fetch::serve(&self.context.artifacts, request.into_inner()).map(Response::new)
    }

    async fn store_delta(
        &self,
        request: Request<Streaming<StoreDeltaRequest>>,
    ) -> ApiResult<Response<PutBundleResponse>> {
        self.authenticate(&request)?;
        deltas::upload::store_for_peer(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn instance_logs(
        &self,
        request: Request<InstanceLogsRequest>,
    ) -> ApiResult<Response<Self::InstanceLogsStream>> {
        self.authenticate(&request)?;
        let InstanceLogsRequest { instances, follow, tail } = request.into_inner();
        let instances = instances.into_iter().map(InstanceId).collect();
        let lines = self.context.logs.lines(instances, follow, tail).map(Ok);
        Ok(Response::new(lines.boxed()))
    }

    async fn search_logs(
        &self,
        request: Request<ArchiveMessage>,
    ) -> ApiResult<Response<Self::SearchLogsStream>> {
        self.authenticate(&request)?;
        archives::serve::<temps_logs::Query>(&self.context, request.get_ref()).map(Response::new)
    }

    async fn count_paths(
        &self,
        request: Request<ArchiveMessage>,
    ) -> ApiResult<Response<Self::CountPathsStream>> {
        self.authenticate(&request)?;
        archives::serve::<archives::PathQuery>(&self.context, request.get_ref()).map(Response::new)
    }

    async fn run_command(
        &self,
        request: Request<Streaming<CommandInput>>,
    ) -> ApiResult<Response<Self::RunCommandStream>> {
        self.authenticate(&request)?;
        Ok(Response::new(commands::run_locally(&self.context, request.into_inner())))
    }

    async fn build_lines(
        &self,
        request: Request<BuildLinesRequest>,
    ) -> ApiResult<Response<Self::BuildLinesStream>> {
        self.authenticate(&request)?;
        let BuildLinesRequest { deployment, follow, tail } = request.into_inner();
        let id = DeploymentId(deployment);
        let lines = self.context.build_logs.lines(id, follow, tail);
        let lines = lines.ok_or_else(|| Status::not_found(format!("this node has no build log for {id}")))?;
        Ok(Response::new(lines.map(Ok).boxed()))
    }

    async fn node_history(
        &self,
        request: Request<NodeHistoryRequest>,
    ) -> ApiResult<Response<NodeHistoryResponse>> {
        self.authenticate(&request)?;
        history::local_history(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn node_usage(&self, request: Request<NodeUsageRequest>) -> ApiResult<Response<NodeUsageResponse>> {
        self.authenticate(&request)?;
        usage::local_usage(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn node_traffic(
        &self,
        request: Request<NodeTrafficRequest>,
    ) -> ApiResult<Response<NodeTrafficResponse>> {
        self.authenticate(&request)?;
        Ok(Response::new(traffic::local_traffic(&self.context, request.into_inner()).await))
    }

    async fn check_node(&self, request: Request<CheckNodeRequest>) -> ApiResult<Response<CheckNodeResponse>> {
        self.authenticate(&request)?;
        Ok(Response::new(ports::check_peers(&self.context).await))
    }

    async fn find_image(&self, request: Request<FindImageRequest>) -> ApiResult<Response<FindImageResponse>> {
        self.authenticate(&request)?;
        let FindImageRequest { reference, pull } = request.into_inner();
        validate::check_image_reference(&reference)?;
        let image = self.context.images.find(&reference, pull).await.map_err(|error| match error {
            FindImageError::NotFound(reason) => Status::not_found(truncate_message(reason)),
            FindImageError::NoContainers => Status::failed_precondition("this node does not run containers"),
            FindImageError::Unavailable(reason) => Status::unavailable(truncate_message(reason)),
        })?;
        Ok(Response::new(FindImageResponse {
            id: image.id,
            named: image.has_external_name,
            warning: image.warning.unwrap_or_default(),
        }))
    }
}
