//! Adapters that implement the API's and the agent's traits on top of the node's components.

pub(crate) mod commands;
pub(crate) mod containers;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use temps_agent::logs::Until;
use temps_agent::store::{ByteStream, Fetch, Store};
use temps_agent::{InstanceLogs, LogArchive};
use temps_api::backends::{
    Artifacts, LogSource, Membership, MetricsHistory, StoredArtifact, UsageByInstance,
};
use temps_core::history::{NodeSeries, Point, Span};
use temps_core::model::{Artifact, EnvironmentId, InstanceId, Millis, NodeId, Traffic};
use temps_history::History;
use temps_ledger::Ledger;
use temps_logs::requests::PathRow;
use temps_logs::{Page, Query};
use temps_raft::{MemberError, RaftLedger};
use temps_wire::peers::Peers;
use temps_wire::proto::{FetchArtifactRequest, InstanceLogLine};
use temps_wire::states::LogStream;
use tokio_util::io::StreamReader;
use tracing::{debug, warn};

use containers::line_to_proto;

/// Maximum number of attempts to add a joining node to the Raft group. Each attempt waits up to 30 seconds.
const MAX_ADD_MEMBER_ATTEMPTS: usize = 10;

/// Exposes Raft membership changes to the API.
pub(super) struct MembershipAdapter(pub(super) RaftLedger);

#[async_trait]
impl Membership for MembershipAdapter {
    /// Adds the member in the background, because the joining node cannot respond to Raft until it has
    /// received its certificate. If this server exits in the meantime, the joining node repeats its request.
    async fn add_member(&self, node: NodeId, control_addr: String) -> Result<(), String> {
        let ledger = self.0.clone();
        tokio::spawn(async move {
            for _ in 0..MAX_ADD_MEMBER_ATTEMPTS {
                match ledger.add_member(node, &control_addr).await {
                    Ok(()) => return,
                    Err(MemberError::NotReady { reason }) => {
                        debug!(%node, reason, "the new member is not ready")
                    }
                    Err(MemberError::NoQuorum { reason }) => {
                        debug!(%node, reason, "no quorum to add the new member")
                    }
                    Err(error @ (MemberError::Refused { .. } | MemberError::ShuttingDown)) => {
                        warn!(%node, %error, "failed to add node as a member");
                        return;
                    }
                }
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        });
        Ok(())
    }

    async fn yield_leadership(&self, node: NodeId) -> Result<(), String> {
        self.0.yield_leadership(node).await.map_err(|error| error.to_string())
    }

    async fn remove_member(&self, node: NodeId) -> Result<(), String> {
        self.0.remove_member(node).await.map_err(|error| error.to_string())
    }
}

/// Exposes this node's artifact store to the API.
pub(super) struct ArtifactAdapter(pub(super) Arc<Store>);

#[async_trait]
impl Artifacts for ArtifactAdapter {
    async fn has(&self, digest: &str) -> bool {
        self.0.has(digest)
    }

    async fn open(&self, digest: &str, offset: u64) -> io::Result<StoredArtifact> {
        let not_found = || {
            io::Error::new(io::ErrorKind::NotFound, format!("artifact {digest} is not stored on this node"))
        };
        // The digest may refer to an artifact or to an image chunk.
        let bytes = self.0.size_of(digest).ok_or_else(not_found)?;
        if offset > bytes {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("offset exceeds the artifact size of {bytes} bytes"),
            ));
        }
        let content = StreamReader::new(self.0.read(digest, offset).await?);
        Ok(StoredArtifact { bytes, content: Box::pin(content) })
    }

    fn open_file(&self, digest: &str) -> io::Result<std::fs::File> {
        std::fs::File::open(self.0.find(digest).ok_or(io::ErrorKind::NotFound)?)
    }

    fn scratch_file(&self, bytes: u64) -> io::Result<std::fs::File> {
        // Let a delta file use at most a third of the free disk space. Deltas only speed up transfers, so
        // they are not worth filling the disk for.
        let space = self.0.check_space(bytes.saturating_mul(3));
        space.map_err(|error| io::Error::new(io::ErrorKind::StorageFull, error))?;
        self.0.scratch_file()
    }

    async fn store(
        &self,
        digest: &str,
        bytes: u64,
        content: BoxStream<'static, io::Result<Bytes>>,
    ) -> io::Result<()> {
        let artifact = Artifact::bundle(digest.to_owned(), bytes);
        self.0.store(&artifact, content).await.map_err(io::Error::other)
    }
}

/// Exposes the logs of this node's instances to the API.
pub(super) struct LogAdapter(pub(super) InstanceLogs, pub(super) LogArchive);

#[async_trait]
impl LogSource for LogAdapter {
    async fn search(&self, query: Query) -> io::Result<Page> {
        self.1.search(query).await
    }

    async fn count_paths(
        &self,
        environment: EnvironmentId,
        period: Range<Millis>,
    ) -> io::Result<Vec<PathRow>> {
        self.1.count_paths(environment, period).await
    }

    fn lines(
        &self,
        instances: Vec<InstanceId>,
        follow: bool,
        tail: u32,
    ) -> BoxStream<'static, InstanceLogLine> {
        let until = if follow { Until::Exited } else { Until::Now };
        let tail = usize::try_from(tail).unwrap_or(usize::MAX);
        let streams = instances.into_iter().map(|id| {
            // End the stream at the first read error, with a line that reports it.
            let lines = self.0.lines(id, tail, until).scan(false, move |has_failed, line| {
                let line = (!std::mem::replace(has_failed, line.is_err())).then(|| match line {
                    Ok(line) => line_to_proto(id.0, line),
                    Err(error) => InstanceLogLine {
                        instance: id.0,
                        wall_ms: temps_ledger::wall_clock(),
                        stream: LogStream::Notice.into(),
                        text: format!("temps: cannot read the log: {error}").into(),
                    },
                });
                std::future::ready(line)
            });
            lines.boxed()
        });
        futures_util::stream::select_all(streams).boxed()
    }
}

/// Exposes this node's metrics history to the API.
pub(super) struct HistoryAdapter(pub(super) Arc<History>);

#[async_trait]
impl MetricsHistory for HistoryAdapter {
    async fn series(&self, environment: EnvironmentId, span: Span) -> NodeSeries {
        let history = Arc::clone(&self.0);
        let query = tokio::task::spawn_blocking(move || history.query_environment(environment, span));
        // The query fails only if the Tokio runtime is shutting down.
        query.await.unwrap_or_default()
    }

    async fn traffic(&self, from: u64, to: u64) -> BTreeMap<EnvironmentId, Vec<Point<Traffic>>> {
        let history = Arc::clone(&self.0);
        let query = tokio::task::spawn_blocking(move || history.traffic(from, to));
        query.await.unwrap_or_default()
    }

    async fn usage(&self, environment: EnvironmentId, span: Span) -> UsageByInstance {
        let history = Arc::clone(&self.0);
        let query = tokio::task::spawn_blocking(move || history.usage(environment, span));
        query.await.unwrap_or_default()
    }
}

/// Fetches artifacts from other nodes for the agent.
pub(super) struct PeerFetcher {
    ledger: Arc<dyn Ledger>,
    peers: Peers,
    artifacts: Arc<dyn Artifacts>,
}

impl PeerFetcher {
    pub(super) fn new(ledger: Arc<dyn Ledger>, peers: Peers, store: Arc<Store>) -> Self {
        Self { ledger, peers, artifacts: Arc::new(ArtifactAdapter(store)) }
    }
}

#[async_trait]
impl Fetch for PeerFetcher {
    async fn fetch(&self, sources: &[NodeId], digest: &str, offset: u64) -> io::Result<ByteStream> {
        let mut last_error = io::Error::new(io::ErrorKind::NotFound, "no node has the artifact");
        for node in sources {
            match self.fetch_from(*node, digest, offset).await {
                Ok(chunks) => return Ok(chunks),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    async fn rebuild(&self, sources: &[NodeId], bundle: &Artifact) -> Option<ByteStream> {
        temps_api::fetch_as_delta(&self.ledger.state(), &self.peers, &self.artifacts, sources, bundle).await
    }
}

impl PeerFetcher {
    async fn fetch_from(&self, node: NodeId, digest: &str, offset: u64) -> io::Result<ByteStream> {
        let address = self.ledger.state().nodes.get(&node).map(|n| n.control_addr.clone());
        let address = address.ok_or_else(|| io::Error::other(format!("{node} is not in the cluster")))?;
        let request = FetchArtifactRequest { digest: digest.to_owned(), offset, ..Default::default() };
        let mut client = self.peers.bulk_client(node, &address);
        let chunks = client.fetch_artifact(request).await.map_err(io::Error::other)?.into_inner();
        // The copy lets the decoder reuse its buffer. Otherwise it allocates one for each message, in many sizes, and the
        // allocator keeps megabytes for each size.
        Ok(Box::pin(chunks.map_ok(|chunk| chunk.data.to_vec().into()).map_err(io::Error::other)))
    }
}
