//! A worker thread with its own runtime, listeners, connections and current routing table.

mod choose;
mod forward;
mod internal_names;

use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use foldhash::HashMap;
use hyper::server::conn::http2;
use hyper_util::rt::TokioTimer;
use temps_core::model::{EnvironmentId, NodeId};
use temps_core::routing::table::Challenge;
use temps_identity::CertSubject;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::warn;

pub(crate) use self::choose::RouteDecision;
pub(crate) use self::forward::Forward;

use crate::client::connections::certificates::Keyring;
use crate::client::connections::connection_limit::ConnectionLimiter;
use crate::client::connections::{Connection, TickClock};
use crate::client::monitoring::access_log::AccessLog;
use crate::client::monitoring::request_reporter::RequestTallies;
use crate::client::network::Network;
use crate::client::requests::guesses::GuessLimiter;
use crate::client::requests::request_id::IdGenerator;
use crate::client::spool::SpoolSpace;
use crate::counters::{CounterHandle, ShardedCounter};
use crate::process::config::Limits;
use crate::routing::lookup::RouteLookup;
use crate::routing::table::{
    CompiledTable, Instance, Peer, PendingForwards, Route, TableUpdate, Uptime, Withdrawal,
};
use crate::upstream::lease::Lease;
use crate::upstream::peer_client::{self, PeerLink};
use crate::upstream::peer_tls::PeerTls;
use crate::upstream::pool::Pool;

/// Before acknowledging a routing table, a worker waits at most this long for requests routed by the previous
/// table to reach their peers.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum concurrent streams per HTTP/2 client connection.
const MAX_CLIENT_STREAMS: u32 = 100;

/// HTTP/2 flow-control windows for clients. The stream window limits upload throughput per round trip, and
/// the connection window limits how much body data is buffered here.
const STREAM_WINDOW: u32 = 1024 * 1024;
const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;

/// A hyper executor that spawns tasks on the worker's own thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalExecutor;

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, task: F) {
        tokio::task::spawn_local(task);
    }
}

/// State shared by the workers and the control thread.
#[derive(Debug)]
pub(crate) struct SharedState {
    pub(crate) uptime: Uptime,
    /// Wakes the control thread to send a report.
    pub(crate) wakeup: Arc<Notify>,
    /// For each worker, the sequence number of the newest routing table that it has acknowledged. A worker
    /// acknowledges a table once all requests routed by older tables have reached their peers.
    pub(crate) acknowledged_seqs: Vec<AtomicU64>,
    /// Number of retried requests, including retries on another connection.
    pub(crate) retries: ShardedCounter,
    /// Whether a server is connected and keeps the routing table up to date.
    pub(crate) server_connected: AtomicBool,
    pub(crate) limiter: Arc<ConnectionLimiter>,
    pub(crate) tls: PeerTls,
    /// Proxies whose forwarding headers are trusted.
    pub(crate) trusted_proxies: Arc<[Network]>,
    /// Networks whose connections start with a PROXY protocol header.
    pub(crate) proxy_protocol_networks: Vec<Network>,
    /// `None` if access logging is disabled.
    pub(crate) log: Option<AccessLog>,
    pub(crate) requests: RequestTallies,
    /// The socket at which the server accepts webhooks.
    pub(crate) webhook_socket: PathBuf,
    pub(crate) spool_space: SpoolSpace,
    pub(crate) guess_limiter: Arc<GuessLimiter>,
    /// Counts the webhooks in flight from each client address.
    pub(crate) webhook_limiter: Arc<ConnectionLimiter>,
}

/// A routing table whose acknowledgement is pending.
#[derive(Debug)]
struct PendingAck {
    seq: u64,
    deadline: Instant,
    forwards: Vec<Arc<PendingForwards>>,
}

/// Per-thread proxy state: the routing table, connection pools and open connections.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) index: usize,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) limits: Limits,
    pub(crate) ticks: TickClock,
    pub(crate) http2_builder: http2::Builder<LocalExecutor>,
    pub(crate) request_ids: IdGenerator,
    table: RefCell<Option<Arc<CompiledTable>>>,
    pools: RefCell<HashMap<u64, Rc<Pool>>>,
    counters: RefCell<HashMap<EnvironmentId, Rc<CounterHandle>>>,
    peer_links_by_node: RefCell<HashMap<NodeId, Rc<PeerLink>>>,
    connections: RefCell<HashMap<u64, Arc<Connection>>>,
    next_connection_id: Cell<u64>,
    tunnel_count: Cell<usize>,
    current_minute: Cell<u16>,
    /// The tick at which the worker stopped accepting connections.
    pub(crate) stopped_accepting_at: Cell<Option<u32>>,
    /// Whether the edge is shutting down without a successor.
    pub(crate) shutting_down: Cell<bool>,
    /// Tells the accept loops to drain their backlog and stop.
    pub(crate) backlog_drain_signal: Notify,
    pending_acks: RefCell<VecDeque<PendingAck>>,
    ack_wakeup: Notify,
    /// Wakes waiting requests when a new routing table is applied.
    pub(crate) table_changed: Notify,
    keyring: RefCell<Arc<Keyring>>,
    keyring_updates: RefCell<watch::Receiver<Arc<Keyring>>>,
    /// The HTTPS port that clients use.
    pub(crate) https_port: Option<u16>,
}

impl Worker {
    pub(crate) fn new(
        index: usize,
        shared: Arc<SharedState>,
        limits: Limits,
        mut keyring_updates: watch::Receiver<Arc<Keyring>>,
        https_port: Option<u16>,
    ) -> Self {
        let keyring = Arc::clone(&keyring_updates.borrow_and_update());
        let mut http2_builder = http2::Builder::new(LocalExecutor);
        http2_builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(256 * 1024)
            .max_concurrent_streams(MAX_CLIENT_STREAMS)
            .keep_alive_interval(Duration::from_secs(20))
            // A client that has paused reading does not see the ping either.
            .keep_alive_timeout(limits.send_timeout);
        Self {
            index,
            shared,
            limits,
            ticks: TickClock::default(),
            http2_builder,
            request_ids: IdGenerator::new(),
            table: RefCell::default(),
            pools: RefCell::default(),
            counters: RefCell::default(),
            peer_links_by_node: RefCell::default(),
            connections: RefCell::default(),
            next_connection_id: Cell::new(0),
            tunnel_count: Cell::new(0),
            current_minute: Cell::new(0),
            stopped_accepting_at: Cell::new(None),
            shutting_down: Cell::new(false),
            backlog_drain_signal: Notify::new(),
            pending_acks: RefCell::default(),
            ack_wakeup: Notify::new(),
            table_changed: Notify::new(),
            keyring: RefCell::new(keyring),
            keyring_updates: RefCell::new(keyring_updates),
            https_port,
        }
    }

    /// Returns the current certificates. Checks for updates on every call, so that all workers switch at the
    /// same moment. Without that, one worker could redirect a visitor to HTTPS while another still refuses
    /// the handshake.
    pub(crate) fn keyring(&self) -> Ref<'_, Arc<Keyring>> {
        let mut updates = self.keyring_updates.borrow_mut();
        if updates.has_changed().unwrap_or(false)
            && let Ok(mut keyring) = self.keyring.try_borrow_mut()
        {
            *keyring = Arc::clone(&updates.borrow_and_update());
        }
        self.keyring.borrow()
    }

    /// Returns the key authorization of the first ACME challenge for `host` that satisfies `predicate`.
    pub(crate) fn challenge(&self, host: &str, predicate: impl Fn(&Challenge) -> bool) -> Option<String> {
        let table = self.table.borrow();
        let mut challenges = table.as_ref()?.challenges.iter();
        challenges.find(|c| c.host == host && predicate(c)).map(|c| c.key_authorization.clone())
    }

    /// Returns whether any route serves `host`.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        self.table.borrow().as_ref().is_some_and(|table| table.hosts.mounts(host).is_some())
    }

    /// Calls `f` with a request's route, if there is one.
    pub(crate) fn with_route<T>(&self, lookup: &RouteLookup<'_>, f: impl FnOnce(&Route) -> T) -> Option<T> {
        lookup.route(self.table.borrow().as_ref()?).map(f)
    }

    /// See [`CompiledTable::is_peer`].
    pub(crate) fn is_peer(&self, subject: &CertSubject) -> Option<bool> {
        self.table.borrow().as_ref()?.is_peer(subject)
    }

    /// Calls `f` with the current routing table, if there is one.
    pub(crate) fn with_table<T>(&self, f: impl FnOnce(&CompiledTable) -> T) -> Option<T> {
        self.table.borrow().as_deref().map(f)
    }

    /// Minutes since the edge started, modulo 2^16, as of the last sweep.
    pub(crate) fn current_minute(&self) -> u16 {
        self.current_minute.get()
    }

    /// Returns this node's ID according to the current routing table.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.table.borrow().as_ref().map(|table| table.node)
    }

    fn lease(&self, route: &Route, instance: &Arc<Instance>) -> Lease {
        let mut pools = self.pools.borrow_mut();
        let pool = pools
            .entry(instance.uid)
            .or_insert_with(|| Rc::new(Pool::new(Arc::clone(instance), self.index, self.ticks.clone())));
        Lease::new(Rc::clone(pool), route.serving_count.saturating_sub(1))
    }

    pub(crate) fn counters_for(&self, route: &Route) -> Rc<CounterHandle> {
        let mut counters = self.counters.borrow_mut();
        let handle = counters.entry(route.environment).or_insert_with(|| {
            let requests = self.shared.requests.of(route.environment);
            Rc::new(CounterHandle::new(route.environment, Arc::clone(&route.meter), requests, self.index))
        });
        Rc::clone(handle)
    }

    fn link(&self, peer: &Arc<Peer>) -> Rc<PeerLink> {
        let mut links = self.peer_links_by_node.borrow_mut();
        if let Some(link) = links.get(&peer.node).filter(|link| Arc::ptr_eq(&link.peer, peer)) {
            return Rc::clone(link);
        }
        let link = Rc::new(PeerLink::new(Arc::clone(peer), self.shared.tls.clone()));
        links.insert(peer.node, Rc::clone(&link));
        link
    }

    /// Switches to a new routing table, and acknowledges it once requests routed by the old table have
    /// reached their peers.
    pub(crate) fn apply_table(&self, update: TableUpdate) {
        let TableUpdate { table, removed_backends, withdrawals } = update;
        let seq = table.seq;
        self.peer_links_by_node.borrow_mut().retain(|node, _| table.peers.contains_key(node));
        // The control thread holds the last reference to the old routing table, so freeing it never stalls a
        // request.
        *self.table.borrow_mut() = Some(table);
        self.table_changed.notify_waiters();
        let mut pools = self.pools.borrow_mut();
        for (uid, withdrawal) in withdrawals {
            if withdrawal == Withdrawal::Draining {
                if let Some(pool) = pools.get(&uid) {
                    pool.clear();
                }
            } else if let Some(pool) = pools.remove(&uid) {
                pool.clear();
                if withdrawal == Withdrawal::Exited {
                    pool.on_instance_exit();
                }
            }
        }
        drop(pools);
        self.pending_acks.borrow_mut().push_back(PendingAck {
            seq,
            deadline: Instant::now() + ACK_TIMEOUT,
            forwards: removed_backends,
        });
        self.flush_acks();
        self.ack_wakeup.notify_one();
    }

    /// Acknowledges pending routing tables in order, and stops at the first one that cannot be acknowledged
    /// yet.
    fn flush_acks(&self) {
        let mut acks = self.pending_acks.borrow_mut();
        let initial_len = acks.len();
        while let Some(ack) = acks.front() {
            let is_blocked = ack.forwards.iter().any(|forwards| forwards.0.shard(self.index) > 0);
            if is_blocked && Instant::now() < ack.deadline {
                break;
            }
            if is_blocked {
                warn!(
                    worker = self.index,
                    "a peer edge did not confirm a forwarded request in time; acknowledging the routing table anyway"
                );
            }
            self.shared.acknowledged_seqs[self.index].store(ack.seq, Ordering::Release);
            acks.pop_front();
        }
        if acks.len() != initial_len {
            self.shared.wakeup.notify_one();
        }
    }

    /// Acknowledges pending routing tables on every wakeup or deadline. Never returns.
    pub(crate) async fn run_ack_loop(&self) {
        loop {
            let next_deadline = self.pending_acks.borrow().front().map(|ack| ack.deadline);
            match next_deadline {
                Some(deadline) => {
                    let _ = tokio::time::timeout_at(deadline, self.ack_wakeup.notified()).await;
                }
                None => self.ack_wakeup.notified().await,
            }
            self.flush_acks();
        }
    }

    /// Tracks a connection until the returned guard is dropped.
    pub(crate) fn register(self: &Rc<Self>, connection: &Arc<Connection>) -> Registration {
        let id = self.next_connection_id.get();
        self.next_connection_id.set(id + 1);
        self.connections.borrow_mut().insert(id, Arc::clone(connection));
        Registration { worker: Rc::clone(self), id }
    }

    /// Ensures capacity for one more connection, evicting the longest-idle one if needed. Returns `false` if
    /// the worker is at its limit and no connection is idle.
    pub(crate) fn ensure_capacity(&self) -> bool {
        let worker_count = self.shared.acknowledged_seqs.len();
        let now = self.ticks.now();
        if self.open_connection_count() < self.limits.max_connections.div_ceil(worker_count) {
            return true;
        }
        let connections = self.connections.borrow();
        let idle_connections =
            connections.values().filter_map(|connection| Some((connection.idle_ticks(now)?, connection)));
        let longest_idle_conn = idle_connections.max_by_key(|(ticks, _)| *ticks);
        longest_idle_conn.inspect(|(_, connection)| connection.evict()).is_some()
    }

    pub(crate) fn open_tunnel(self: &Rc<Self>) -> TunnelGuard {
        self.tunnel_count.set(self.tunnel_count.get() + 1);
        TunnelGuard(Rc::clone(self))
    }

    /// Closes timed-out client connections and prunes idle upstream connections.
    pub(crate) fn sweep_connections(&self, now: u32) {
        let minute = u16::try_from((self.shared.uptime.now() / 60_000) & 0xffff).unwrap_or_default();
        if self.current_minute.replace(minute) != minute {
            // An environment may have been removed, or may get a new meter when it is routed again.
            self.counters.borrow_mut().retain(|_, handle| Rc::strong_count(handle) > 1);
        }
        let head_timeout = TickClock::from_duration(self.limits.head_timeout);
        let idle_timeout = TickClock::from_duration(self.limits.idle_timeout);
        // Public addresses leave such a node, but a client follows them only when it reconnects.
        let is_leaving = self.with_table(|table| table.out_of_service || table.is_outdated()) == Some(true);
        for connection in self.connections.borrow().values() {
            connection.close_if_timed_out(now, head_timeout, idle_timeout, self.stopped_accepting_at.get());
            if is_leaving {
                connection.retire(now);
            }
        }
        for pool in self.pools.borrow().values() {
            pool.prune();
        }
    }

    /// Returns whether all connections and tunnels are closed.
    pub(crate) fn is_drained(&self) -> bool {
        self.connections.borrow().is_empty() && self.tunnel_count.get() == 0
    }

    /// Returns whether connections from `peer` start with a PROXY protocol header.
    pub(crate) fn expects_proxy_header(&self, peer: IpAddr) -> bool {
        self.shared.proxy_protocol_networks.iter().any(|network| network.contains(peer))
    }

    /// Returns the number of open connections and tunnels.
    pub(crate) fn open_connection_count(&self) -> usize {
        self.connections.borrow().len() + self.tunnel_count.get()
    }

    /// Returns the HTTP/2 server settings for connections from other edges.
    pub(crate) fn peer_http2_builder(&self) -> http2::Builder<LocalExecutor> {
        let mut builder = http2::Builder::new(LocalExecutor);
        builder
            .timer(TokioTimer::new())
            // A peer can send more than this window only after we have accepted its request.
            .initial_stream_window_size(crate::upstream::upload::INITIAL_WINDOW)
            .initial_connection_window_size(peer_client::CONNECTION_WINDOW)
            .max_concurrent_streams(100_000)
            .max_header_list_size(peer_client::MAX_HEAD_BYTES)
            .max_frame_size(peer_client::MAX_FRAME_BYTES)
            .max_pending_accept_reset_streams(100_000)
            .max_local_error_reset_streams(None)
            .keep_alive_interval(Duration::from_secs(20))
            .keep_alive_timeout(Duration::from_secs(20));
        builder
    }
}

/// Unregisters a connection from its worker when dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    worker: Rc<Worker>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.worker.connections.borrow_mut().remove(&self.id);
    }
}

/// Counts a tunnel as open until dropped.
#[derive(Debug)]
pub(crate) struct TunnelGuard(Rc<Worker>);

impl Drop for TunnelGuard {
    fn drop(&mut self) {
        self.0.tunnel_count.set(self.0.tunnel_count.get() - 1);
    }
}
