//! An in-process transport with fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use temps_core::model::NodeId;
use temps_ledger::Ledger;
use temps_raft::{Peer, Pipeline, RaftLedger, Transport, TransportError};
use temps_wire::proto::{ProposeRequest, ProposeResponse, ReadIndexResponse};
use tokio::sync::oneshot;

#[derive(Default)]
pub(crate) struct SimNetwork {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    listeners: BTreeMap<String, RaftLedger>,
    partitions: BTreeSet<(u64, u64)>,
    faults: Faults,
    /// Calls of this message kind time out unless they complete immediately.
    timeout_message_kind: Option<&'static str>,
    /// How long a voter takes to store its vote.
    vote_delay: Duration,
    rng_state: u64,
    /// Number of messages sent, by kind. Attempts to open a stream count as `stream`.
    sent_counts: BTreeMap<String, u64>,
    /// Responses to messages that contain this text are held back.
    hold_pattern: Option<&'static str>,
    /// The response held back for each node. Dropping the sender releases the response.
    held_responses: BTreeMap<u64, oneshot::Sender<()>>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Faults {
    /// Message drop rate, in parts per thousand.
    pub(crate) drops_per_mille: u64,
    pub(crate) max_delay: Duration,
}

impl SimNetwork {
    pub(crate) fn seeded(seed: u64) -> Arc<Self> {
        let net = Self::default();
        net.inner.lock().rng_state = seed;
        Arc::new(net)
    }

    pub(crate) fn listen(&self, address: &str, node: RaftLedger) {
        self.inner.lock().listeners.insert(address.to_owned(), node);
    }

    pub(crate) fn disconnect(&self, address: &str) {
        self.inner.lock().listeners.remove(address);
    }

    /// Silently drops all messages between `node` and `others`, in both directions.
    pub(crate) fn isolate(&self, node: u64, others: impl IntoIterator<Item = u64>) {
        let mut inner = self.inner.lock();
        for other in others {
            inner.partitions.insert((node, other));
            inner.partitions.insert((other, node));
        }
    }

    pub(crate) fn heal(&self) {
        self.inner.lock().partitions.clear();
        self.inner.lock().timeout_message_kind = None;
    }

    pub(crate) fn set_faults(&self, faults: Faults) {
        self.inner.lock().faults = faults;
    }

    pub(crate) fn delay_votes(&self, delay: Duration) {
        self.inner.lock().vote_delay = delay;
    }

    /// Until the network is healed, calls of this kind time out unless they complete immediately.
    pub(crate) fn time_out_calls(&self, kind: &'static str) {
        self.inner.lock().timeout_message_kind = Some(kind);
    }

    /// Holds back the responses to messages that contain `text`, until [`Self::release_response`] is called.
    pub(crate) fn hold_responses_to(&self, text: &'static str) {
        self.inner.lock().hold_pattern = Some(text);
    }

    pub(crate) fn held_count(&self) -> usize {
        self.inner.lock().held_responses.len()
    }

    pub(crate) fn release_response(&self, node: u64) {
        self.inner.lock().held_responses.remove(&node);
    }

    async fn hold_if_matching(&self, node: u64, message: &[u8]) {
        let hold_pattern = self.inner.lock().hold_pattern;
        if hold_pattern
            .is_some_and(|text| message.windows(text.len()).any(|window| window == text.as_bytes()))
        {
            let (release_tx, release_rx) = oneshot::channel();
            self.inner.lock().held_responses.insert(node, release_tx);
            let _ = release_rx.await;
        }
    }

    pub(crate) fn sent_count(&self, kind: &str) -> u64 {
        self.inner.lock().sent_counts.get(kind).copied().unwrap_or(0)
    }

    /// Returns the delay for a message, or `None` if it is dropped.
    fn sample_delay(&self, from: u64, to: u64) -> Option<Duration> {
        let mut inner = self.inner.lock();
        if inner.partitions.contains(&(from, to)) {
            return None;
        }
        if inner.faults.drops_per_mille > 0 && inner.next_random() % 1000 < inner.faults.drops_per_mille {
            return None;
        }
        let max_delay = u64::try_from(inner.faults.max_delay.as_micros()).unwrap_or(u64::MAX);
        Some(Duration::from_micros(if max_delay == 0 { 0 } else { inner.next_random() % max_delay }))
    }
}

impl Inner {
    /// Returns the next pseudorandom number, using SplitMix64.
    fn next_random(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.rng_state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// One node's connection to the simulated network.
#[derive(Clone)]
pub(crate) struct SimTransport {
    pub(crate) net: Arc<SimNetwork>,
    pub(crate) from: u64,
}

impl SimTransport {
    async fn simulate_latency_to(&self, target: u64) {
        match self.net.sample_delay(self.from, target) {
            None => std::future::pending().await,
            Some(Duration::ZERO) => {}
            Some(delay) => tokio::time::sleep(delay).await,
        }
    }

    fn find_node(&self, address: &str) -> Result<RaftLedger, TransportError> {
        let node = self.net.inner.lock().listeners.get(address).cloned();
        node.ok_or_else(|| TransportError::Unreachable(format!("no node is listening at {address}")))
    }

    async fn round_trip<T, E: std::fmt::Display>(
        &self,
        peer: Peer<'_>,
        call: impl RemoteCall<T, E>,
    ) -> Result<T, TransportError> {
        self.simulate_latency_to(peer.node.0).await;
        let node = self.find_node(peer.address)?;
        let responder_id = node.node().0;
        let response = call.call(node).await.map_err(|error| TransportError::Refused(error.to_string()))?;
        match self.net.sample_delay(responder_id, self.from) {
            None => std::future::pending().await,
            Some(_) => Ok(response),
        }
    }
}

/// A call to run on the receiving node.
#[async_trait]
trait RemoteCall<T, E>: Send {
    async fn call(self, node: RaftLedger) -> Result<T, E>;
}

struct RaftCall(&'static str, Bytes);
struct ProposeCall(ProposeRequest);
struct ReadIndexCall;

#[async_trait]
impl RemoteCall<Bytes, temps_raft::MessageError> for RaftCall {
    async fn call(self, node: RaftLedger) -> Result<Bytes, temps_raft::MessageError> {
        node.handle_raft_message(self.0, self.1).await
    }
}

#[async_trait]
impl RemoteCall<ProposeResponse, temps_raft::MessageError> for ProposeCall {
    async fn call(self, node: RaftLedger) -> Result<ProposeResponse, temps_raft::MessageError> {
        node.handle_propose(self.0).await
    }
}

#[async_trait]
impl RemoteCall<ReadIndexResponse, temps_raft::MessageError> for ReadIndexCall {
    async fn call(self, node: RaftLedger) -> Result<ReadIndexResponse, temps_raft::MessageError> {
        node.handle_read_index().await
    }
}

#[async_trait]
impl Transport for SimTransport {
    async fn raft(&self, peer: Peer<'_>, kind: &'static str, body: Bytes) -> Result<Bytes, TransportError> {
        *self.net.inner.lock().sent_counts.entry(kind.to_owned()).or_default() += 1;
        let call = self.round_trip(peer, RaftCall(kind, body.clone()));
        if self.net.inner.lock().timeout_message_kind == Some(kind) {
            return call.now_or_never().unwrap_or(Err(TransportError::Unreachable("timed out".to_owned())));
        }
        let response = call.await;
        let delay = self.net.inner.lock().vote_delay;
        if kind == "vote" && !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        self.net.hold_if_matching(peer.node.0, &body).await;
        response
    }

    async fn pipeline(&self, peer: Peer<'_>) -> Result<Pipeline, TransportError> {
        *self.net.inner.lock().sent_counts.entry("stream".to_owned()).or_default() += 1;
        self.find_node(peer.address)?;
        let (messages, outgoing) = Pipeline::channel();
        let (link, node, address) = (self.clone(), peer.node, peer.address.to_owned());
        let responses = outgoing.then(move |body| {
            let (link, address) = (link.clone(), address.clone());
            async move { link.raft(Peer { node, address: &address }, "append", body).await }
        });
        Ok(Pipeline { messages, responses: responses.boxed() })
    }

    async fn propose(
        &self,
        peer: Peer<'_>,
        request: ProposeRequest,
    ) -> Result<ProposeResponse, TransportError> {
        self.round_trip(peer, ProposeCall(request)).await
    }

    async fn read_index(&self, peer: Peer<'_>) -> Result<ReadIndexResponse, TransportError> {
        self.round_trip(peer, ReadIndexCall).await
    }
}

pub(crate) fn address(node: u64) -> String {
    format!("{}.test:7000", NodeId(node))
}
