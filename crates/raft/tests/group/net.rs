//! The transport between nodes in one process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use temps_core::model::NodeId;
use temps_ledger::Ledger;
use temps_raft::{Peer, Pipeline, RaftLedger, Transport, TransportError};
use temps_wire::proto::{ProposeRequest, ProposeResponse, ReadIndexResponse};
use tokio::sync::{mpsc, oneshot};

/// All connections between the nodes.
#[derive(Default)]
pub(crate) struct Net {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    listening: BTreeMap<String, RaftLedger>,
    cut: BTreeSet<(u64, u64)>,
    weather: Weather,
    /// Calls of this kind end unless they are answered at once.
    impatient: Option<&'static str>,
    random: u64,
    /// Messages of a kind that were sent, and streams that were asked for.
    sent: BTreeMap<String, u64>,
    /// Responses to messages that contain this text are held back.
    holding: Option<&'static str>,
    /// The held response of each node. Dropping the sender releases it.
    held: BTreeMap<u64, oneshot::Sender<()>>,
}

/// How bad the network is.
#[derive(Clone, Copy, Default)]
pub(crate) struct Weather {
    /// Of a thousand messages, so many get no answer.
    pub(crate) lost_per_mille: u64,
    /// Messages take up to this long.
    pub(crate) delay: Duration,
}

impl Net {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn seeded(seed: u64) -> Arc<Self> {
        let net = Self::default();
        net.inner().random = seed;
        Arc::new(net)
    }

    pub(crate) fn listen(&self, address: &str, node: RaftLedger) {
        self.inner().listening.insert(address.to_owned(), node);
    }

    pub(crate) fn hang_up(&self, address: &str) {
        self.inner().listening.remove(address);
    }

    /// Nothing passes between `node` and the others, in both directions, and nobody notices at once.
    pub(crate) fn isolate(&self, node: u64, others: impl IntoIterator<Item = u64>) {
        let mut inner = self.inner();
        for other in others {
            inner.cut.insert((node, other));
            inner.cut.insert((other, node));
        }
    }

    pub(crate) fn heal(&self) {
        self.inner().cut.clear();
        self.inner().impatient = None;
    }

    pub(crate) fn weather(&self, weather: Weather) {
        self.inner().weather = weather;
    }

    /// Until it is healed, whoever sends this kind of message gives up before an answer that takes any time.
    pub(crate) fn give_up_on(&self, kind: &'static str) {
        self.inner().impatient = Some(kind);
    }

    /// Holds back the responses to messages that contain a text, until they are released.
    pub(crate) fn hold_responses_to(&self, text: &'static str) {
        self.inner().holding = Some(text);
    }

    pub(crate) fn held(&self) -> usize {
        self.inner().held.len()
    }

    pub(crate) fn release(&self, node: u64) {
        self.inner().held.remove(&node);
    }

    async fn hold(&self, node: u64, message: &[u8]) {
        let holding = self.inner().holding;
        if holding.is_some_and(|text| message.windows(text.len()).any(|part| part == text.as_bytes())) {
            let (release, released) = oneshot::channel();
            self.inner().held.insert(node, release);
            let _ = released.await;
        }
    }

    pub(crate) fn sent(&self, kind: &str) -> u64 {
        self.inner().sent.get(kind).copied().unwrap_or(0)
    }

    /// How long a message takes; none where it is lost.
    fn fate(&self, from: u64, to: u64) -> Option<Duration> {
        let mut inner = self.inner();
        if inner.cut.contains(&(from, to)) {
            return None;
        }
        if inner.weather.lost_per_mille > 0 && inner.roll() % 1000 < inner.weather.lost_per_mille {
            return None;
        }
        let most = u64::try_from(inner.weather.delay.as_micros()).unwrap_or(u64::MAX);
        Some(Duration::from_micros(if most == 0 { 0 } else { inner.roll() % most }))
    }
}

impl Inner {
    /// splitmix64.
    fn roll(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// One node's way to the others.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) net: Arc<Net>,
    pub(crate) from: u64,
}

impl Link {
    async fn pass(&self, to: u64) {
        match self.net.fate(self.from, to) {
            None => std::future::pending().await,
            Some(Duration::ZERO) => {}
            Some(delay) => tokio::time::sleep(delay).await,
        }
    }

    fn find(&self, address: &str) -> Result<RaftLedger, TransportError> {
        let found = self.net.inner().listening.get(address).cloned();
        found.ok_or_else(|| TransportError::Unreachable(format!("nobody listens at {address}")))
    }

    async fn carry<T, E: std::fmt::Display>(
        &self,
        to: Peer<'_>,
        call: impl AsyncFnOnceSend<T, E>,
    ) -> Result<T, TransportError> {
        self.pass(to.node.0).await;
        let node = self.find(to.address)?;
        let answering = node.node().0;
        let answer = call.call(node).await.map_err(|error| TransportError::Refused(error.to_string()))?;
        match self.net.fate(answering, self.from) {
            None => std::future::pending().await,
            Some(_) => Ok(answer),
        }
    }
}

/// A call on the node that answers.
#[async_trait]
trait AsyncFnOnceSend<T, E>: Send {
    async fn call(self, node: RaftLedger) -> Result<T, E>;
}

struct RaftCall(&'static str, Bytes);
struct ProposeCall(ProposeRequest);
struct ReadIndexCall;

#[async_trait]
impl AsyncFnOnceSend<Bytes, temps_raft::MessageError> for RaftCall {
    async fn call(self, node: RaftLedger) -> Result<Bytes, temps_raft::MessageError> {
        node.handle_raft(self.0, self.1).await
    }
}

#[async_trait]
impl AsyncFnOnceSend<ProposeResponse, temps_raft::MessageError> for ProposeCall {
    async fn call(self, node: RaftLedger) -> Result<ProposeResponse, temps_raft::MessageError> {
        node.handle_propose(self.0).await
    }
}

#[async_trait]
impl AsyncFnOnceSend<ReadIndexResponse, temps_raft::MessageError> for ReadIndexCall {
    async fn call(self, node: RaftLedger) -> Result<ReadIndexResponse, temps_raft::MessageError> {
        node.handle_read_index().await
    }
}

#[async_trait]
impl Transport for Link {
    async fn raft(&self, to: Peer<'_>, kind: &'static str, body: Bytes) -> Result<Bytes, TransportError> {
        *self.net.inner().sent.entry(kind.to_owned()).or_default() += 1;
        let call = self.carry(to, RaftCall(kind, body.clone()));
        if self.net.inner().impatient == Some(kind) {
            return call.now_or_never().unwrap_or(Err(TransportError::Unreachable("too late".to_owned())));
        }
        let response = call.await;
        self.net.hold(to.node.0, &body).await;
        response
    }

    async fn pipeline(&self, to: Peer<'_>) -> Result<Option<Pipeline>, TransportError> {
        *self.net.inner().sent.entry("stream".to_owned()).or_default() += 1;
        self.find(to.address)?;
        let (messages, given) = Pipeline::entrance();
        let (link, node, address) = (self.clone(), to.node, to.address.to_owned());
        // Like a socket, this takes messages without waiting for responses.
        let (buffer, mut buffered) = mpsc::unbounded_channel();
        tokio::spawn(given.for_each(move |body| {
            let _ = buffer.send(body);
            std::future::ready(())
        }));
        let given = futures_util::stream::poll_fn(move |context| buffered.poll_recv(context));
        let answers = given.then(move |body| {
            let (link, address) = (link.clone(), address.clone());
            async move { link.raft(Peer { node, address: &address }, "append", body).await }
        });
        Ok(Some(Pipeline { messages, answers: answers.boxed() }))
    }

    async fn propose(
        &self,
        to: Peer<'_>,
        request: ProposeRequest,
    ) -> Result<ProposeResponse, TransportError> {
        self.carry(to, ProposeCall(request)).await
    }

    async fn read_index(&self, to: Peer<'_>) -> Result<ReadIndexResponse, TransportError> {
        self.carry(to, ReadIndexCall).await
    }
}

/// The address of a node.
pub(crate) fn address(node: u64) -> String {
    format!("{}.test:7000", NodeId(node))
}
