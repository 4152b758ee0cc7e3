//! openraft's calls to other members, over a [`Transport`].

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use temps_core::model::NodeId;

use crate::clock::Clock;
use crate::commits::{SOON, piggybacked};
use crate::heartbeats::Heartbeats;
use crate::machine::blocking;
use crate::message::{self, Chunk, ChunkAnswer, kind};
use crate::pipeline::{self, Outcome, Recipient};
use crate::snapshot::Packed;
use crate::transport::{Peer, Pipeline, Transport, TransportError};
use crate::types::{Member, Snapshot, StoredMembership, TypeConfig, Vote};

/// How long the answer to entries may take. openraft offers the heartbeat interval, which a batch on a
/// busy disk misses again and again without anything being wrong.
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the answer to one part of a snapshot may take. The last one includes the installation, which goes on where it
/// takes longer: a later try finds it done.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// The newest known address of each member. A running stream of openraft keeps the address it began with.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    members: RwLock<BTreeMap<u64, Member>>,
}

impl AddressBook {
    /// Takes over the members of a membership.
    pub(crate) fn update(&self, membership: &StoredMembership) {
        let members = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
        *self.members.write().unwrap_or_else(PoisonError::into_inner) = members;
    }

    /// A member.
    pub(crate) fn get(&self, node: u64) -> Option<Member> {
        self.members.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }
}

/// Makes clients.
pub(crate) struct Network {
    /// This node.
    pub(crate) node: u64,
    /// The way to the others.
    pub(crate) transport: Arc<dyn Transport>,
    /// Where they are.
    pub(crate) book: Arc<AddressBook>,
    /// What they are told while this node leads.
    pub(crate) clock: Arc<Clock>,
}

impl Network {
    fn client(&self, target: u64, member: &Member, patience: Duration) -> Client {
        Client {
            node: self.node,
            target,
            member: member.clone(),
            transport: Arc::clone(&self.transport),
            book: Arc::clone(&self.book),
            clock: Arc::clone(&self.clock),
            patience,
            heartbeats: Heartbeats::Closed,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node, ENTRIES_TIMEOUT)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node, Duration::ZERO)
    }
}

/// Calls one member.
pub(crate) struct Client {
    node: u64,
    target: u64,
    member: Member,
    transport: Arc<dyn Transport>,
    book: Arc<AddressBook>,
    clock: Arc<Clock>,
    /// How long an answer to entries is waited for at least. Heartbeats have a limit of their own.
    patience: Duration,
    heartbeats: Heartbeats,
}

impl Client {
    /// Opens a stream for entries; `None` where the member takes none.
    fn open(&self) -> impl Future<Output = Result<Option<Pipeline>, TransportError>> + Send + use<> {
        let (transport, node, address) = (Arc::clone(&self.transport), NodeId(self.target), self.address());
        async move { transport.pipeline(Peer { node, address: &address }).await }
    }

    /// The member, for messages that may wait so long for their answers.
    fn recipient(&self, patience: Duration) -> Recipient {
        Recipient {
            from: self.node,
            to: self.target,
            store: self.member.store,
            clock: Arc::clone(&self.clock),
            patience,
        }
    }

    /// Sends a heartbeat through the open stream, or as a call where there is none.
    async fn beat<S>(&mut self, mut input: S, option: RPCOption) -> Result<Answers<'_>, RPCError<TypeConfig>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let Some(heartbeat) = input.next().await else { return Ok(futures_util::stream::empty().boxed()) };
        let recipient = self.recipient(ENTRIES_TIMEOUT);
        let outcome = match self.heartbeats.send(&heartbeat, recipient).await {
            Some(outcome) => outcome,
            None => {
                let last = heartbeat.prev_log_id;
                let answer = self.append_entries(heartbeat, option).await;
                if answer.is_ok() && matches!(self.heartbeats, Heartbeats::Closed) {
                    self.heartbeats = Heartbeats::Opening(tokio::spawn(self.open()));
                }
                answer.map(|answer| answer.into_stream_result(last, last))
            }
        };
        Ok(futures_util::stream::iter([outcome]).boxed())
    }

    fn address(&self) -> String {
        let member = self.book.get(self.target).filter(|known| known.store == self.member.store);
        member.map_or_else(|| self.member.address.clone(), |known| known.address)
    }

    async fn call<Q, A>(
        &self,
        kind: &'static str,
        request: Q,
        timeout: Duration,
        action: RPCTypes,
    ) -> Result<A, RPCError<TypeConfig>>
    where
        Q: Serialize + Send,
        A: DeserializeOwned,
    {
        let address = self.address();
        let recipient = self.recipient(timeout);
        let body = recipient.seal(request);
        let peer = Peer { node: NodeId(self.target), address: &address };
        match tokio::time::timeout(timeout, self.transport.raft(peer, kind, body)).await {
            Err(_) => Err(recipient.timeout(action)),
            Ok(Err(error)) => Err(RPCError::Unreachable(Unreachable::new(&error))),
            Ok(Ok(answer)) => {
                message::decode(&answer).map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
            }
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        chunk: usize,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        let Snapshot { meta, snapshot: Packed { bytes: data, .. } } = snapshot;
        let whole = data.clone();
        let digest = blocking(move || Ok(Sha256::digest(&whole).into())).await;
        let digest = digest.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        let mut offset = 0;
        loop {
            let part = Chunk {
                vote,
                meta: meta.clone(),
                digest,
                total: data.len() as u64,
                offset: offset as u64,
                data: part_of(&data, offset, chunk),
            };
            let answer = self.call(kind::SNAPSHOT, part, CHUNK_TIMEOUT, RPCTypes::InstallSnapshot).await?;
            match answer {
                ChunkAnswer::Installed(response) => return Ok(response),
                ChunkAnswer::Next(next) => match usize::try_from(next) {
                    Ok(next) if next <= data.len() => offset = next,
                    Ok(_) | Err(_) => {
                        let why = format!("asked for offset {next} of {}", data.len());
                        return Err(RPCError::Unreachable(Unreachable::from_string(why)));
                    }
                },
            }
        }
    }
}

fn part_of(data: &Bytes, offset: usize, chunk: usize) -> Bytes {
    data.slice(offset..data.len().min(offset.saturating_add(chunk)))
}

/// What became of messages with entries.
type Answers<'s> = BoxStream<'s, Outcome>;

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = Packed;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        let timeout = option.soft_ttl().max(self.patience);
        self.call(kind::APPEND, rpc, timeout, RPCTypes::AppendEntries).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Answers<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.patience.is_zero() {
                return self.beat(input, option).await;
            }
            // openraft waits between its tries when it is asked for the first request, and not before.
            let Some(first) = input.next().await else { return Ok(futures_util::stream::empty().boxed()) };
            let input = futures_util::stream::iter([first]).chain(input);
            let recipient = self.recipient(self.patience);
            let opened = tokio::time::timeout(self.patience, self.open()).await;
            match opened
                .map_err(|_| recipient.timeout(RPCTypes::AppendEntries))?
                .map_err(|error| Unreachable::new(&error))?
            {
                Some(pipeline) => {
                    Ok(pipeline::send_in_turn(pipeline, piggybacked(input, SOON), recipient).boxed())
                }
                None => stream_append_sequential(self, input, option).await,
            }
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(kind::VOTE, rpc, option.soft_ttl(), RPCTypes::Vote).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(kind::PRE_VOTE, rpc, option.soft_ttl(), RPCTypes::Vote).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let chunk = option.snapshot_chunk_size().unwrap_or(1024 * 1024).max(1);
        let timeout = option.soft_ttl();
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = tokio::time::timeout(timeout, self.send_snapshot(vote, snapshot, chunk)) => match sent {
                Ok(sent) => Ok(sent?),
                Err(_) => Err(StreamingError::Timeout(Timeout {
                    action: RPCTypes::InstallSnapshot,
                    id: self.node,
                    target: self.target,
                    timeout,
                })),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(kind::TRANSFER, req, option.soft_ttl(), RPCTypes::TransferLeader).await
    }
}
