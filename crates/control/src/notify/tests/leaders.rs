//! Sends 1000 notifications across ten leader crashes. Checks that all arrive, that duplicates are identical,
//! and that no receiver blocks another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use temps_core::command::Command;
use temps_core::model::{ChannelId, MAX_PENDING_NOTIFICATIONS, NodeId, Receiver, Topic};
use temps_ledger::Ledger;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::group::{FakeRaftGroup, PausePoint};
use super::receivers::{RecordedRequest, WebhookServer};
use super::{SIGNING_KEY, TestCluster, new_channel, new_node_request, seal, webhook_secret};
use crate::Duty;
use crate::notify::Notifier;
use crate::testing::closed_port;

/// Guards the whole simulation against a hang. It normally takes 10 s.
const TIMEOUT: Duration = Duration::from_secs(600);
const EVENT_COUNT: usize = 1_000;
/// Event generation pauses when the healthy receiver is this many events behind. The limit ensures that
/// leaders crash while events are still being generated.
const MAX_BACKLOG: usize = 50;
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const HEALTHY_CHANNEL: ChannelId = ChannelId(1);
const FAILING_CHANNEL: ChannelId = ChannelId(2);
const HANGING_CHANNEL: ChannelId = ChannelId(3);
const DEAD_CHANNEL: ChannelId = ChannelId(4);

/// How a node loses leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failover {
    /// The node crashes at a random moment.
    Crash,
    /// The node crashes at the given pause point.
    CrashAt(PausePoint),
    /// Another node is elected while the old leader keeps running.
    Deposed,
}

/// Ten crashes and two elections without a crash.
const FAILOVERS: [Failover; 12] = [
    Failover::Crash,
    Failover::Crash,
    Failover::Crash,
    Failover::Crash,
    Failover::CrashAt(PausePoint::Received),
    Failover::CrashAt(PausePoint::Received),
    Failover::CrashAt(PausePoint::BeforeCommit),
    Failover::CrashAt(PausePoint::BeforeCommit),
    Failover::CrashAt(PausePoint::AfterCommit),
    Failover::CrashAt(PausePoint::AfterCommit),
    Failover::Deposed,
    Failover::Deposed,
];

struct ThreeNodeCluster {
    group: Arc<FakeRaftGroup>,
    notifiers: BTreeMap<NodeId, JoinHandle<()>>,
    rng: StdRng,
}

impl ThreeNodeCluster {
    fn new(seed: u64) -> Self {
        let (group, notifiers) = (FakeRaftGroup::new(seed), BTreeMap::new());
        let mut nodes = Self { group, notifiers, rng: StdRng::seed_from_u64(seed) };
        NODES.into_iter().for_each(|node| nodes.start(node));
        nodes.group.elect(Some(NODES[0]));
        nodes.write(Command::Init { domain: "example.com".to_owned(), token_hash: "00".to_owned() });
        nodes.write(Command::CreateJoinToken { hash: "t".to_owned(), ttl: 60_000, uses: 9 });
        for name in ["n1", "n2", "n3"] {
            let token_hash = (name != "n1").then(|| "t".to_owned());
            nodes.write(Command::AddNode(temps_core::command::NewNode {
                token_hash,
                ..new_node_request(name)
            }));
        }
        nodes
    }

    fn write(&self, command: Command) {
        self.group.write(command).expect("the cluster should have a leader").result().unwrap();
    }

    fn start(&mut self, node: NodeId) {
        let mut notifier = Notifier::new(self.group.join(node), seal(), "abcdef0123".to_owned());
        // The hanging receiver blocks its channel until this timeout expires, so the timeout determines how
        // long the test takes.
        notifier.timeout = Duration::from_secs(3);
        self.notifiers.insert(node, tokio::spawn(notifier.run(CancellationToken::new())));
    }

    /// Adds a webhook that subscribes to node-lost and node-returned events.
    fn add_webhook(&self, name: &str, address: std::net::SocketAddr) {
        let receiver = Receiver::Webhook { host: "127.0.0.1".to_owned() };
        let mut config =
            new_channel(name, receiver, webhook_secret(&format!("http://{address}/{name}")), true, None);
        config.topics = BTreeSet::from([Topic::NodeLost, Topic::NodeReturned]);
        self.write(Command::AddChannel(config));
    }

    /// Ends the current leader's term in the way that `failover` specifies, and elects another node.
    async fn replace_leader(&mut self, failover: Failover) {
        let leader = self.group.leader().unwrap();
        if failover != Failover::Deposed {
            match failover {
                // Crash at a random instant rather than waiting for a condition.
                Failover::Crash | Failover::Deposed => {
                    tokio::time::sleep(Duration::from_micros(self.rng.random_range(0..5_000))).await;
                }
                Failover::CrashAt(point) => self.group.set_breakpoint(point).await.unwrap(),
            }
            let notifier = self.notifiers.remove(&leader).unwrap();
            notifier.abort();
            assert!(notifier.await.unwrap_err().is_cancelled());
            self.group.leave(leader);
        }
        self.group.elect(None);
        // Simulate the election delay. New events are still proposed in the meantime.
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..20))).await;
        self.group.elect(NODES.into_iter().filter(|node| *node != leader).choose(&mut self.rng));
        if failover != Failover::Deposed {
            self.start(leader);
        }
    }
}

/// Generates alternating node-lost and node-returned events, then keeps the cluster clock advancing.
async fn generate_events(group: Arc<FakeRaftGroup>, healthy_server: Arc<WebhookServer>) {
    for number in 0..EVENT_COUNT {
        healthy_server.wait_for_requests(number.saturating_sub(MAX_BACKLOG)).await;
        let node_ids_if = |include: bool| if include { vec![NodeId(3)] } else { Vec::new() };
        let command = || Command::Liveness {
            lost: node_ids_if(number.is_multiple_of(2)),
            returned: node_ids_if(!number.is_multiple_of(2)),
        };
        while group.write(command()).is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        group.write(Command::Liveness { lost: Vec::new(), returned: Vec::new() });
    }
}

/// Verifies the request's signature as a receiver would.
fn has_valid_signature(request: &RecordedRequest) -> bool {
    let header = |name: &str| request.headers[name].to_str().unwrap();
    let key = STANDARD.decode(SIGNING_KEY.strip_prefix("whsec_").unwrap()).unwrap();
    let tag = STANDARD.decode(header("webhook-signature").strip_prefix("v1,").unwrap()).unwrap();
    let payload = format!("{}.{}.{}", header("webhook-id"), header("webhook-timestamp"), request.body);
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, &key), payload.as_bytes(), &tag).is_ok()
}

/// Returns, for each notification id, the request body and the number of accepted requests. Asserts that
/// requests with the same id have the same body.
fn accepted_requests(hook: &WebhookServer) -> BTreeMap<String, (String, usize)> {
    let (mut bodies, mut accepted_by_id) = (BTreeMap::new(), BTreeMap::new());
    for request in hook.requests() {
        assert!(has_valid_signature(&request), "{request:?}");
        let id = request.headers["webhook-id"].to_str().unwrap().to_owned();
        let body: &mut String = bodies.entry(id.clone()).or_insert_with(|| request.body.clone());
        assert_eq!(*body, request.body, "all requests with id {id} should have the same body");
        if request.status == Some(200) {
            accepted_by_id.entry(id).or_insert((request.body, 0)).1 += 1;
        }
    }
    accepted_by_id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::print_stderr, reason = "the seed replays the run")]
async fn delivers_all_notifications_across_leader_crashes() {
    let seed = std::env::var("TEMPS_SIM_SEED").ok().and_then(|seed| seed.parse().ok());
    let draws_seed = std::env::var("TEMPS_NEW_SEEDS").is_ok_and(|value| value == "1");
    let seed = seed.unwrap_or_else(|| if draws_seed { rand::random() } else { 1 });
    eprintln!("TEMPS_SIM_SEED={seed}");
    let simulation_task = tokio::spawn(run_simulation(seed));
    let result = tokio::time::timeout(TIMEOUT, simulation_task).await;
    assert!(matches!(result, Ok(Ok(()))), "{result:?}");
}

async fn run_simulation(seed: u64) {
    let mut nodes = ThreeNodeCluster::new(seed);
    let group = Arc::clone(&nodes.group);
    let server_group = Arc::clone(&group);
    let healthy_server = Arc::new(
        WebhookServer::start_slow(move |_| {
            let server_group = Arc::clone(&server_group);
            async move {
                server_group.pause_if_breakpoint(PausePoint::Received).await;
                (200, "")
            }
        })
        .await,
    );
    let rng = Mutex::new(StdRng::seed_from_u64(seed));
    let failing_server =
        WebhookServer::start(move |_| if rng.lock().random_ratio(1, 20) { (500, "") } else { (200, "") })
            .await;
    let hanging_requests: BTreeSet<usize> = (0..2).map(|_| nodes.rng.random_range(0..EVENT_COUNT)).collect();
    let hanging_server = WebhookServer::start_slow(move |number| {
        let should_hang = hanging_requests.contains(&number);
        async move {
            if should_hang {
                std::future::pending::<()>().await;
            }
            (200, "")
        }
    })
    .await;
    let dead_socket = closed_port();
    let dead_addr = dead_socket.local_addr().unwrap();
    nodes.add_webhook("well", healthy_server.address);
    nodes.add_webhook("failing", failing_server.address);
    nodes.add_webhook("hanging", hanging_server.address);
    nodes.add_webhook("dead", dead_addr);

    let generator_task = tokio::spawn(generate_events(Arc::clone(&group), Arc::clone(&healthy_server)));
    let mut failovers = FAILOVERS;
    failovers.shuffle(&mut nodes.rng);
    let mut failover_points: Vec<usize> =
        failovers.iter().map(|_| nodes.rng.random_range(0..EVENT_COUNT - MAX_BACKLOG)).collect();
    failover_points.sort_unstable();
    for (failover, count) in failovers.into_iter().zip(failover_points) {
        healthy_server.wait_for_requests(count).await;
        nodes.replace_leader(failover).await;
    }

    // The healthy receiver gets every notification. Notifications for the failing receiver stay pending.
    group
        .wait_for(|state| state.notifications.channels[&HEALTHY_CHANNEL].sent_count == EVENT_COUNT as u64)
        .await;
    let state = group.states().remove(0);
    let dead_channel = &state.notifications.channels[&DEAD_CHANNEL];
    assert_eq!(
        (dead_channel.sent_count, dead_channel.pending.len(), dead_channel.dropped_count),
        (0, EVENT_COUNT, 0)
    );
    let reason =
        &dead_channel.last_failure.as_ref().expect("delivery to the dead receiver should have failed").reason;
    assert!(reason.contains("cannot connect to 127.0.0.1"), "{reason}");

    let is_drained = |id| {
        move |notifications: &temps_core::model::Notifications| notifications.channels[&id].pending.is_empty()
    };
    group
        .wait_for(|state| {
            [FAILING_CHANNEL, HANGING_CHANNEL].into_iter().all(|id| is_drained(id)(&state.notifications))
        })
        .await;
    let notifications = group.all_notifications();
    assert_eq!(notifications.len(), EVENT_COUNT);
    let mut total_duplicates = 0;
    for (hook, channel) in [(&*healthy_server, "ch1"), (&failing_server, "ch2"), (&hanging_server, "ch3")] {
        let accepted_by_id = accepted_requests(hook);
        let webhook_id = |event: &temps_core::model::EventId| {
            format!("n{}.{}-{channel}-abcdef01", event.index, event.position)
        };
        let expected_ids: BTreeSet<_> = notifications.keys().map(webhook_id).collect();
        let missing_ids: Vec<_> =
            expected_ids.iter().filter(|id| !accepted_by_id.contains_key(*id)).collect();
        assert!(missing_ids.is_empty(), "{channel} never received {missing_ids:?}");
        assert_eq!(
            accepted_by_id.len(),
            EVENT_COUNT,
            "{channel} received more notifications than were queued"
        );
        for (event, notification) in &notifications {
            let body: Value = serde_json::from_str(&accepted_by_id[&webhook_id(event)].0).unwrap();
            assert_eq!(
                (&body["id"], &body["text"]),
                (&webhook_id(event).into(), &notification.title.clone().into())
            );
        }
        let duplicate_count: usize = accepted_by_id.values().map(|(_, count)| count - 1).sum();
        assert!(duplicate_count <= FAILOVERS.len(), "{channel} received {duplicate_count} duplicates");
        total_duplicates += duplicate_count;
    }
    // Duplicates show that leaders crashed mid-delivery, before the response arrived or before it was
    // recorded.
    assert!(total_duplicates >= 2, "{total_duplicates}");
    let duplicate_count = healthy_server.requests().len() - EVENT_COUNT;
    assert!((2..=FAILOVERS.len()).contains(&duplicate_count), "{duplicate_count}");
    let hashes: BTreeSet<_> = group.states().iter().map(|state| state.hash()).collect();
    assert_eq!(hashes.len(), 1, "all nodes should have the same state");
    generator_task.abort();
    nodes.notifiers.into_values().for_each(|notifier| notifier.abort());
}

/// A receiver that accepts connections but never responds blocks only its own channel.
#[tokio::test]
async fn hanging_receiver_does_not_delay_other_channels() {
    let (cluster, hook) = (TestCluster::new().await, WebhookServer::start(|_| (200, "")).await);
    let silent_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    cluster.add_webhook("silent", &format!("http://{}/", silent_listener.local_addr().unwrap())).await;
    cluster.add_webhook("well", &format!("http://{}/", hook.address)).await;
    let mut notifier = cluster.notifier();
    notifier.timeout = Duration::from_secs(3_600);
    let task = tokio::spawn(notifier.run(CancellationToken::new()));
    cluster.emit_events(100).await;
    let healthy_channel = cluster.wait_for("well", |channel| channel.pending.is_empty()).await;
    assert_eq!(healthy_channel.sent_count, 100);
    let silent_channel = cluster.channel("silent");
    // The first attempt to reach the hanging receiver has not finished yet.
    assert_eq!(
        (silent_channel.pending.len(), silent_channel.consecutive_failures, silent_channel.last_failure),
        (100, 0, None)
    );
    task.abort();
}

/// When the outbox overflows, the oldest notifications are dropped and counted. The rest arrive once the
/// receiver recovers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outbox_overflow_drops_and_counts_oldest() {
    const EXCESS_EVENTS: usize = 100;
    let has_recovered = Arc::new(AtomicBool::new(false));
    let is_up = Arc::clone(&has_recovered);
    let webhook_server =
        WebhookServer::start(move |_| if is_up.load(Ordering::SeqCst) { (200, "") } else { (503, "") }).await;
    let cluster = TestCluster::new().await;
    cluster.add_webhook("late", &format!("http://{}/", webhook_server.address)).await;
    let task = cluster.start_notifier();
    let start_index = cluster.ledger.state().index;
    cluster.emit_events(MAX_PENDING_NOTIFICATIONS + EXCESS_EVENTS).await;
    let channel = cluster.wait_for("late", |channel| channel.consecutive_failures > 0).await;
    assert_eq!(
        (channel.pending.len(), channel.dropped_count, channel.sent_count),
        (MAX_PENDING_NOTIFICATIONS, EXCESS_EVENTS as u64, 0)
    );
    let pending_ids: BTreeSet<_> = channel.pending.into_keys().collect();
    assert!(
        pending_ids.first().unwrap().index > start_index + EXCESS_EVENTS as u64,
        "the oldest notifications should be dropped"
    );
    let failed_count = webhook_server.requests().len();
    has_recovered.store(true, Ordering::SeqCst);
    // The receiver works again. A test message triggers delivery of the pending notifications.
    cluster.write(Command::TestChannel { name: "late".to_owned() }).await;
    let channel = cluster.wait_for("late", |channel| channel.pending.is_empty()).await;
    assert_eq!(
        channel.sent_count + channel.dropped_count,
        (MAX_PENDING_NOTIFICATIONS + EXCESS_EVENTS + 1) as u64,
        "every notification should be either sent or dropped"
    );
    let delivered_ids: BTreeSet<_> = webhook_server
        .requests()
        .into_iter()
        .skip(failed_count)
        .map(|r| r.headers["webhook-id"].clone())
        .collect();
    assert_eq!(delivered_ids.len() as u64, channel.sent_count);
    task.abort();
}
