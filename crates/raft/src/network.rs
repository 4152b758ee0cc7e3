//! Implements openraft's network interface over a [`Transport`].

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RPCTypes,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use temps_core::model::NodeId;

use crate::clock::Clock;
use crate::commits::{PIGGYBACK_WINDOW, piggyback_commits};
use crate::failed_entries::FailedEntries;
use crate::message::{self, Candidacy, ChunkResponse, SnapshotChunk, kind};
use crate::pipeline::{AppendOutcome, AppendStream, Recipient};
use crate::snapshot::SnapshotPayload;
use crate::state_machine::run_blocking;
use crate::transport::{Peer, Transport};
use crate::types::{Member, Snapshot, StoredMembership, TypeConfig, Vote};

/// Response timeout for append requests. openraft suggests using the heartbeat interval, but a healthy member
/// with a busy disk often takes longer to respond.
const APPEND_ENTRIES_TIMEOUT: Duration = Duration::from_secs(1);
/// Response timeout for votes. It is far longer than an election, because a voter must sync its disk first.
const VOTE_TIMEOUT: Duration = Duration::from_secs(3);
/// Response timeout for one snapshot chunk. The last chunk is acknowledged only after the snapshot is
/// installed. After a timeout, the installation continues, so a retry can succeed.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// The latest known address of each member. Needed because openraft's replication streams never update the
/// address they started with.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    members: RwLock<BTreeMap<u64, Member>>,
}

impl AddressBook {
    /// Replaces all addresses with those in `membership`.
    pub(crate) fn update(&self, membership: &StoredMembership) {
        let members = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
        *self.members.write() = members;
    }

    pub(crate) fn get(&self, node: u64) -> Option<Member> {
        self.members.read().get(&node).cloned()
    }
}

/// Creates a [`Client`] for each member.
#[derive(Clone)]
pub(crate) struct Network {
    /// This node's ID.
    pub(crate) node: u64,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) addresses: Arc<AddressBook>,
    /// The cluster clock. While this node is the leader, each message carries the clock's time.
    pub(crate) clock: Arc<Clock>,
    pub(crate) failed_entries: Arc<FailedEntries>,
}

impl Network {
    fn client(&self, target: u64, member: &Member, purpose: Purpose) -> Client {
        Client { network: self.clone(), target, member: member.clone(), purpose }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node, Purpose::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node, Purpose::Heartbeats(None))
    }
}

/// An RPC client for one member.
pub(crate) struct Client {
    network: Network,
    target: u64,
    member: Member,
    purpose: Purpose,
}

/// Which append requests a client sends.
enum Purpose {
    Entries,
    /// openraft passes each heartbeat separately. An idle cluster sends twenty per second, so their stream
    /// stays open until one fails.
    Heartbeats(Option<AppendStream>),
}

impl Client {
    async fn open_stream(&self) -> Result<AppendStream, RPCError<TypeConfig>> {
        let recipient = self.recipient(APPEND_ENTRIES_TIMEOUT);
        let peer = Peer { node: NodeId(self.target), address: &self.address() };
        let result =
            tokio::time::timeout(APPEND_ENTRIES_TIMEOUT, self.network.transport.pipeline(peer)).await;
        let result = result.map_err(|_| recipient.timeout_error(RPCTypes::AppendEntries))?;
        Ok(AppendStream::new(result.map_err(|error| Unreachable::new(&error))?, recipient))
    }

    fn recipient(&self, timeout: Duration) -> Recipient {
        Recipient {
            sender: self.network.node,
            target: self.target,
            store: self.member.store,
            clock: Arc::clone(&self.network.clock),
            skipped: self.network.failed_entries.skipped(),
            response_timeout: timeout,
        }
    }

    async fn send_heartbeat(
        &mut self,
        stream: Option<AppendStream>,
        heartbeat: AppendEntriesRequest<TypeConfig>,
    ) -> AppendOutcome {
        let mut stream = match stream {
            Some(stream) => stream,
            None => self.open_stream().await?,
        };
        stream.send(heartbeat);
        let outcome = stream.receive().await;
        self.purpose = Purpose::Heartbeats(matches!(outcome, Ok(Ok(_))).then_some(stream));
        outcome
    }

    fn address(&self) -> String {
        let member =
            self.network.addresses.get(self.target).filter(|member| member.store == self.member.store);
        member.map_or_else(|| self.member.address.clone(), |member| member.address)
    }

    async fn call<Req, Resp>(
        &self,
        kind: &'static str,
        request: Req,
        timeout: Duration,
        action: RPCTypes,
    ) -> Result<Resp, RPCError<TypeConfig>>
    where
        Req: Serialize + Send,
        Resp: DeserializeOwned,
    {
        let address = self.address();
        let recipient = self.recipient(timeout);
        let body = recipient.encode(request);
        let peer = Peer { node: NodeId(self.target), address: &address };
        match tokio::time::timeout(timeout, self.network.transport.raft(peer, kind, body)).await {
            Err(_) => Err(recipient.timeout_error(action)),
            Ok(Err(error)) => Err(RPCError::Unreachable(Unreachable::new(&error))),
            Ok(Ok(response)) => {
                message::decode(&response).map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
            }
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        chunk_size: usize,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        let Snapshot { meta, snapshot: SnapshotPayload { bytes: data, .. } } = snapshot;
        let data_to_hash = data.clone();
        let digest = run_blocking(move || Ok(Sha256::digest(&data_to_hash).into())).await;
        let digest = digest.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        let mut offset = 0;
        loop {
            let chunk = SnapshotChunk {
                vote,
                meta: meta.clone(),
                digest,
                total_bytes: data.len() as u64,
                offset: offset as u64,
                data: chunk_at(&data, offset, chunk_size),
            };
            let response = self.call(kind::SNAPSHOT, chunk, CHUNK_TIMEOUT, RPCTypes::InstallSnapshot).await?;
            match response {
                ChunkResponse::Installed(response) => return Ok(response),
                ChunkResponse::Next(next_offset) => match usize::try_from(next_offset) {
                    Ok(next_offset) if next_offset <= data.len() => offset = next_offset,
                    Ok(_) | Err(_) => {
                        let reason = format!(
                            "the member requested offset {next_offset}, which is past the end of the {}-byte snapshot",
                            data.len()
                        );
                        return Err(RPCError::Unreachable(Unreachable::from_string(reason)));
                    }
                },
            }
        }
    }
}

fn chunk_at(data: &Bytes, offset: usize, chunk_size: usize) -> Bytes {
    data.slice(offset..data.len().min(offset.saturating_add(chunk_size)))
}

impl NetStreamAppend<TypeConfig> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendOutcome>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Purpose::Heartbeats(stream) = &mut self.purpose else {
                let stream = self.open_stream().await?;
                return Ok(stream.send_all(piggyback_commits(input, PIGGYBACK_WINDOW)).boxed());
            };
            let stream = stream.take();
            let Some(heartbeat) = input.next().await else {
                return Ok(futures_util::stream::empty().boxed());
            };
            Ok(futures_util::stream::iter([self.send_heartbeat(stream, heartbeat).await]).boxed())
        })
    }
}

impl NetBackoff<TypeConfig> for Client {
    /// Defers to the backoff in the configuration.
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetVote<TypeConfig> for Client {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(kind::VOTE, Candidacy::from(rpc), VOTE_TIMEOUT, RPCTypes::Vote).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(kind::PRE_VOTE, Candidacy::from(rpc), VOTE_TIMEOUT, RPCTypes::Vote).await
    }
}

impl NetSnapshot<TypeConfig> for Client {
    type SnapshotData = SnapshotPayload;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let chunk_size = option.snapshot_chunk_size().unwrap_or(1024 * 1024).max(1);
        let timeout = option.soft_ttl();
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = tokio::time::timeout(timeout, self.send_snapshot(vote, snapshot, chunk_size)) => match result {
                Ok(result) => Ok(result?),
                Err(_) => Err(StreamingError::Timeout(Timeout {
                    action: RPCTypes::InstallSnapshot,
                    id: self.network.node,
                    target: self.target,
                    timeout,
                })),
            },
        }
    }
}

impl NetTransferLeader<TypeConfig> for Client {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(kind::TRANSFER_LEADER, req, option.soft_ttl(), RPCTypes::TransferLeader).await
    }
}
