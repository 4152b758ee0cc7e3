//! Tests of the notifier against real receivers on loopback.

mod group;
mod leaders;
mod outbound;
mod receivers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use temps_core::command::{Command, NewChannel, NewNode, Reply};
use temps_core::model::{
    Channel, ChannelSecret, ClusterState, Index, MailSecurity, Millis, NodeId, Receiver,
};
use temps_identity::seal::CHANNEL_PURPOSE;
use temps_ledger::{Leadership, Ledger, LedgerError, MemoryLedger, Proposal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{Notifier, backoff, redact, sign};
use crate::Duty;
use crate::testing::{HANG_TIMEOUT, closed_port, new_node_request, seal};
use receivers::{SmtpServer, WebhookServer, tls_config};

const SIGNING_KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// One node's view of a shared log.
struct NodeLedger(NodeId, Arc<MemoryLedger>);

#[async_trait]
impl Ledger for NodeLedger {
    fn node(&self) -> NodeId {
        self.0
    }

    fn state(&self) -> Arc<ClusterState> {
        self.1.state()
    }

    fn changes(&self) -> watch::Receiver<Index> {
        self.1.changes()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.1.leadership()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError> {
        self.1.propose(proposal).await
    }

    async fn barrier(&self) -> Result<Index, LedgerError> {
        self.1.barrier().await
    }

    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        BTreeMap::new()
    }

    fn now(&self) -> Millis {
        self.1.now()
    }
}

/// A two-node cluster that generates events by marking one node as down and up again.
struct TestCluster {
    ledger: Arc<MemoryLedger>,
}

impl TestCluster {
    async fn new() -> Self {
        let cluster = Self { ledger: Arc::new(MemoryLedger::new(NodeId(1), ClusterState::default())) };
        cluster.write(Command::Init { domain: "example.com".to_owned(), token_hash: "00".to_owned() }).await;
        cluster.write(Command::CreateJoinToken { hash: "t".to_owned(), ttl: 60_000, uses: 9 }).await;
        for name in ["n1", "n2"] {
            let token_hash = (name == "n2").then(|| "t".to_owned());
            let new_node = NewNode { token_hash, ..new_node_request(name) };
            cluster.write(Command::AddNode(new_node)).await;
        }
        cluster
    }

    async fn write(&self, command: Command) -> Reply {
        let proposal = Proposal { key: None, actor: "ann".to_owned(), command };
        let reply = self.ledger.propose(proposal).await.unwrap();
        reply.result().unwrap();
        reply
    }

    async fn add_channel(&self, name: &str, receiver: Receiver, secret: ChannelSecret) {
        self.add_channel_with_options(name, receiver, secret, true, None).await;
    }

    async fn add_channel_with_options(
        &self,
        name: &str,
        receiver: Receiver,
        secret: ChannelSecret,
        allow_private: bool,
        root_cert: Option<String>,
    ) {
        self.write(Command::AddChannel(new_channel(name, receiver, secret, allow_private, root_cert))).await;
    }

    async fn add_webhook(&self, name: &str, url: &str) {
        self.add_channel(name, Receiver::Webhook { host: "127.0.0.1".to_owned() }, webhook_secret(url)).await;
    }

    /// Emits `count` events, each of which notifies every channel.
    async fn emit_events(&self, count: usize) {
        for _ in 0..count {
            let is_up = self.ledger.state().up_nodes().count() == 2;
            let node_ids_if = |include: bool| if include { vec![NodeId(2)] } else { Vec::new() };
            self.write(Command::Liveness { lost: node_ids_if(is_up), returned: node_ids_if(!is_up) }).await;
        }
    }

    fn notifier(&self) -> Notifier {
        Notifier::new(self.ledger.clone(), seal(), "abcdef0123".to_owned())
    }

    fn start_notifier(&self) -> JoinHandle<()> {
        tokio::spawn(self.notifier().run(CancellationToken::new()))
    }

    fn channel(&self, name: &str) -> Channel {
        self.ledger.state().notifications.channel(name).unwrap().1.clone()
    }

    /// Waits until the named channel satisfies `predicate`.
    async fn wait_for(&self, name: &str, predicate: impl Fn(&Channel) -> bool) -> Channel {
        let mut changes = self.ledger.changes();
        let wait_future = changes.wait_for(|_| predicate(&self.channel(name)));
        tokio::time::timeout(HANG_TIMEOUT, wait_future)
            .await
            .expect("timed out waiting for the channel")
            .unwrap();
        self.channel(name)
    }

    /// Waits for a failed attempt and returns its reason.
    async fn wait_for_failure(&self, name: &str) -> String {
        let channel = self.wait_for(name, |channel| channel.last_failure.is_some()).await;
        channel.last_failure.unwrap().reason
    }
}

fn new_channel(
    name: &str,
    receiver: Receiver,
    secret: ChannelSecret,
    allow_private: bool,
    root_cert: Option<String>,
) -> NewChannel {
    NewChannel {
        name: name.to_owned(),
        receiver,
        secret: seal().seal(CHANNEL_PURPOSE, &serde_json::to_string(&secret).unwrap()).unwrap(),
        root_cert,
        projects: BTreeSet::new(),
        topics: BTreeSet::new(),
        allow_private,
    }
}

fn webhook_secret(url: &str) -> ChannelSecret {
    ChannelSecret {
        url: Some(url.to_owned()),
        signing_key: Some(SIGNING_KEY.to_owned()),
        ..ChannelSecret::default()
    }
}

#[tokio::test]
async fn delivers_webhook_with_valid_signature() {
    let (cluster, hook) = (TestCluster::new().await, WebhookServer::start(|_| (200, "")).await);
    cluster.add_webhook("a", &format!("http://{}/CANARY?token=1", hook.address)).await;
    let slack_receiver =
        Receiver::Slack { host: "127.0.0.1".to_owned(), channel: Some("#deploys".to_owned()) };
    cluster.add_channel("b", slack_receiver, webhook_secret(&format!("http://{}/slack", hook.address))).await;
    let task = cluster.start_notifier();
    cluster.emit_events(1).await;
    let channel = cluster.wait_for("a", |channel| channel.sent_count == 1).await;
    cluster.wait_for("b", |channel| channel.sent_count == 1).await;
    assert!(channel.pending.is_empty());
    assert_eq!(channel.last_sent.unwrap().title, "Node n2 lost.");
    assert!(cluster.ledger.state().notifications.queue.is_empty());

    let requests = hook.requests();
    let webhook_request = requests.iter().find(|r| r.target == "/CANARY?token=1").unwrap();
    let header = |name: &str| webhook_request.headers[name].to_str().unwrap().to_owned();
    let timestamp = header("webhook-timestamp").parse().unwrap();
    let expected =
        sign::signature(SIGNING_KEY, &header("webhook-id"), timestamp, &webhook_request.body).unwrap();
    assert_eq!(header("webhook-signature"), expected);
    assert!(temps_ledger::wall_clock().abs_diff(timestamp * 1_000) < 60_000);
    assert_eq!(
        (header("host"), header("content-type")),
        (hook.address.to_string(), "application/json".to_owned())
    );
    let body: Value = serde_json::from_str(&webhook_request.body).unwrap();
    assert_eq!((&body["id"], &body["topic"]), (&header("webhook-id").into(), &"node_lost".into()));
    assert!(header("webhook-id").ends_with("-ch1-abcdef01"), "{body}");

    let slack_request = requests.iter().find(|r| r.target == "/slack").unwrap();
    let body: Value = serde_json::from_str(&slack_request.body).unwrap();
    assert_eq!(
        (&body["channel"], body["text"].as_str().unwrap().starts_with("Node n2 lost.\n")),
        (&"#deploys".into(), true)
    );
    assert!(!slack_request.headers.contains_key("webhook-signature"));
    task.abort();
}

#[tokio::test]
async fn retries_failed_delivery_with_same_id() {
    let (cluster, hook) = (
        TestCluster::new().await,
        WebhookServer::start(|n| if n < 2 { (500, "try later\x1b[2J") } else { (204, "") }).await,
    );
    cluster.add_webhook("a", &format!("http://{}/secret-path", hook.address)).await;
    let task = cluster.start_notifier();
    cluster.emit_events(1).await;
    assert_eq!(
        cluster.wait_for_failure("a").await,
        "the server returned 500 Internal Server Error: try later[2J"
    );
    let channel = cluster.wait_for("a", |channel| channel.sent_count == 1).await;
    assert_eq!((channel.consecutive_failures, channel.expired_count, channel.pending.len()), (0, 0, 0));
    let ids: BTreeSet<_> = hook.requests().iter().map(|r| r.headers["webhook-id"].clone()).collect();
    assert_eq!((hook.requests().len(), ids.len()), (3, 1));
    task.abort();
}

#[tokio::test]
async fn never_connects_to_private_address() {
    let (cluster, hook) = (TestCluster::new().await, WebhookServer::start(|_| (200, "")).await);
    let port = hook.address.port();
    let receiver = || Receiver::Webhook { host: "x".to_owned() };
    let urls = [
        format!("https://127.0.0.1:{port}/"),
        format!("https://localhost:{port}/"),
        format!("https://[::ffff:127.0.0.1]:{port}/"),
        format!("https://2130706433:{port}/"),
    ];
    for url in &urls {
        cluster.add_channel_with_options(url, receiver(), webhook_secret(url), false, None).await;
    }
    let http_url = format!("http://{}/", hook.address);
    cluster.add_channel_with_options("plain", receiver(), webhook_secret(&http_url), false, None).await;
    let mail_receiver = Receiver::Email {
        host: "127.0.0.1".to_owned(),
        port,
        security: MailSecurity::None,
        user: None,
        from: "a@example.com".to_owned(),
        to: vec!["b@example.com".to_owned()],
    };
    cluster.add_channel_with_options("mail", mail_receiver, ChannelSecret::default(), false, None).await;
    // The receiver's own address is allowed, but its response redirects to a private address.
    let redirect_server = WebhookServer::start(move |_| (302, "")).await;
    redirect_server.set_location_header(&http_url);
    cluster.add_webhook("redirect", &format!("http://{}/", redirect_server.address)).await;
    let task = cluster.start_notifier();
    cluster.emit_events(1).await;
    for url in &urls {
        let reason = cluster.wait_for_failure(url).await;
        assert!(reason.contains("is not a public address"), "{url}: {reason}");
    }
    assert!(cluster.wait_for_failure("mail").await.contains("is not a public address"));
    assert!(cluster.wait_for_failure("plain").await.contains("https://"));
    let reason = cluster.wait_for_failure("redirect").await;
    assert!(reason.contains("302 Found, and redirects are not followed"), "{reason}");
    assert_eq!(
        (hook.requests().len(), hook.connection_count()),
        (0, 0),
        "the notifier should not have connected"
    );
    task.abort();
}

#[tokio::test]
async fn redacts_secrets_from_failures() {
    let cluster = TestCluster::new().await;
    let closed_socket = closed_port();
    let closed_addr = closed_socket.local_addr().unwrap();
    cluster.add_webhook("dead", &format!("http://{closed_addr}/CANARY-7f3a91?key=CANARY-7f3a91")).await;
    let echo_server = WebhookServer::start(|_| (404, "no hook at /CANARY-7f3a91/b")).await;
    cluster.add_webhook("echo", &format!("http://{}/CANARY-7f3a91/b", echo_server.address)).await;
    let task = cluster.start_notifier();
    cluster.emit_events(1).await;
    let reason = cluster.wait_for_failure("dead").await;
    assert!(reason.contains("cannot connect to 127.0.0.1"), "{reason}");
    assert_eq!(cluster.wait_for_failure("echo").await, "the server returned 404 Not Found: no hook at ***");
    let state_dump = format!("{:?}", cluster.ledger.state());
    assert!(!state_dump.contains("CANARY-7f3a91"), "{state_dump}");
    task.abort();
    // Secrets are redacted before truncation, so no partial secret remains.
    let secret = webhook_secret("https://h.example/services/T0/CANARY-7f3a91?token=SECRET-4&a=b");
    let page = format!("{} /services/T0/CANARY-7f3a91?token=SECRET-4 SECRET-4", "x".repeat(150));
    assert_eq!(redact(&secret, page), format!("{} ***?token=*** ***", "x".repeat(150)));
    let secret = ChannelSecret { password: Some("hunter2".to_owned()), ..ChannelSecret::default() };
    assert_eq!(redact(&secret, "535 hunter2 is wrong".to_owned()), "535 *** is wrong");
    assert_eq!(format!("{secret:?}"), "***");
}

#[tokio::test]
async fn verifies_https_certificate_and_host_name() {
    let cluster = TestCluster::new().await;
    let (server_config, root_cert) = tls_config("localhost");
    let webhook_server = WebhookServer::start_tls(server_config, |_| (200, "")).await;
    let url = format!("https://localhost:{}/", webhook_server.address.port());
    let receiver = || Receiver::Webhook { host: "localhost".to_owned() };
    cluster
        .add_channel_with_options("known", receiver(), webhook_secret(&url), true, Some(root_cert.clone()))
        .await;
    cluster.add_channel_with_options("stranger", receiver(), webhook_secret(&url), true, None).await;
    let wrong_host_url = format!("https://127.0.0.1:{}/", webhook_server.address.port());
    cluster
        .add_channel_with_options("other", receiver(), webhook_secret(&wrong_host_url), true, Some(root_cert))
        .await;
    let task = cluster.start_notifier();
    cluster.emit_events(1).await;
    cluster.wait_for("known", |channel| channel.sent_count == 1).await;
    for name in ["stranger", "other"] {
        let reason = cluster.wait_for_failure(name).await;
        assert!(reason.contains("TLS handshake with"), "{reason}");
    }
    assert_eq!(webhook_server.requests().len(), 1);
    task.abort();
}

#[tokio::test]
async fn only_the_leader_sends() {
    let (cluster, hook) = (TestCluster::new().await, WebhookServer::start(|_| (200, "")).await);
    cluster.add_webhook("a", &format!("http://{}/", hook.address)).await;
    let follower_notifier = Notifier::new(
        Arc::new(NodeLedger(NodeId(2), Arc::clone(&cluster.ledger))),
        seal(),
        "abcdef".to_owned(),
    );
    let follower_task = tokio::spawn(follower_notifier.run(CancellationToken::new()));
    cluster.emit_events(20).await;
    let leader_task = cluster.start_notifier();
    cluster.wait_for("a", |channel| channel.pending.is_empty()).await;
    assert_eq!(hook.requests().len(), 20, "each notification should be sent exactly once");
    follower_task.abort();
    leader_task.abort();
}

#[tokio::test]
async fn sends_mail_over_tls_with_message_id_and_login() {
    let cluster = TestCluster::new().await;
    let (server_config, root_cert) = tls_config("localhost");
    for (name, security) in [("tls", MailSecurity::Tls), ("starttls", MailSecurity::Starttls)] {
        let smtp_server = SmtpServer::start(security, Some(server_config.clone())).await;
        let receiver = Receiver::Email {
            host: "localhost".to_owned(),
            port: smtp_server.address.port(),
            security,
            user: Some("ann".to_owned()),
            from: "Temps <alerts@example.com>".to_owned(),
            to: vec!["team@example.com".to_owned(), "ops@example.com".to_owned()],
        };
        let secret = ChannelSecret { password: Some("hunter2".to_owned()), ..ChannelSecret::default() };
        cluster
            .add_channel_with_options(name, receiver.clone(), secret.clone(), true, Some(root_cert.clone()))
            .await;
        cluster
            .add_channel_with_options(&format!("{name} of a stranger"), receiver, secret, true, None)
            .await;
        let task = cluster.start_notifier();
        cluster.emit_events(1).await;
        cluster.wait_for(name, |channel| channel.sent_count == 1).await;
        let reason = cluster.wait_for_failure(&format!("{name} of a stranger")).await;
        assert!(reason.contains("mail server localhost"), "{reason}");
        task.abort();
        let mail = smtp_server.mails().remove(0);
        assert_eq!(mail.login.as_deref(), Some("\0ann\0hunter2"));
        assert_eq!(mail.recipients, ["<team@example.com>", "<ops@example.com>"]);
        for line in [
            "Subject: [temps] Node n2 ",
            "Auto-Submitted: auto-generated",
            "Message-ID: <n",
            "-abcdef01@example.com>",
        ] {
            assert!(mail.text.contains(line), "{line}: {}", mail.text);
        }
        cluster.write(Command::RemoveChannel { name: name.to_owned() }).await;
        cluster.write(Command::RemoveChannel { name: format!("{name} of a stranger") }).await;
    }
}

#[tokio::test]
async fn rejected_recipient_does_not_block_others() {
    let cluster = TestCluster::new().await;
    let smtp_server = SmtpServer::start(MailSecurity::None, None).await;
    let receiver = |to: &[&str]| Receiver::Email {
        host: "localhost".to_owned(),
        port: smtp_server.address.port(),
        security: MailSecurity::None,
        user: None,
        from: "alerts@example.com".to_owned(),
        to: to.iter().map(|to| (*to).to_owned()).collect(),
    };
    cluster
        .add_channel("some", receiver(&["gone@example.com", "ops@example.com"]), ChannelSecret::default())
        .await;
    cluster.add_channel("none", receiver(&["gone@example.com"]), ChannelSecret::default()).await;
    let task = cluster.start_notifier();
    cluster.emit_events(1).await;
    cluster.wait_for("some", |channel| channel.sent_count == 1).await;
    assert_eq!(smtp_server.mails()[0].recipients, ["<ops@example.com>"]);
    let reason = cluster.wait_for_failure("none").await;
    assert!(reason.contains("gone@example.com") && reason.contains("nobody of that name"), "{reason}");
    assert_eq!(smtp_server.mails().len(), 1);

    let (name, actor) = ("some".to_owned(), "ann".to_owned());
    let proposal = Proposal { key: None, actor, command: Command::TestChannel { name } };
    cluster.ledger.propose(proposal).await.unwrap().result().unwrap();
    let reason = cluster.wait_for_failure("some").await;
    assert!(
        reason.contains("some recipients were rejected"),
        "a test message should report rejected recipients: {reason}"
    );
    task.abort();
}

#[tokio::test]
async fn never_sends_password_without_tls() {
    let cluster = TestCluster::new().await;
    let smtp_server = SmtpServer::start(MailSecurity::None, None).await;
    let receiver = Receiver::Email {
        host: "localhost".to_owned(),
        port: smtp_server.address.port(),
        security: MailSecurity::Starttls,
        user: Some("ann".to_owned()),
        from: "alerts@example.com".to_owned(),
        to: vec!["team@example.com".to_owned()],
    };
    let secret = ChannelSecret { password: Some("hunter2".to_owned()), ..ChannelSecret::default() };
    cluster.add_channel("mail", receiver, secret).await;
    let task = cluster.start_notifier();
    cluster.emit_events(1).await;
    let reason = cluster.wait_for_failure("mail").await;
    assert!(reason.contains("STARTTLS"), "{reason}");
    assert!(smtp_server.mails().is_empty());
    task.abort();
}

#[test]
fn backoff_doubles_up_to_ten_minutes_and_honors_retry_after() {
    for (failures, expected) in [(0, 1_000), (1, 2_000), (5, 32_000), (10, 600_000), (40, 600_000)] {
        let delays: Vec<_> = (0..50).map(|_| backoff(failures, None)).collect();
        assert!(
            delays.iter().all(|delay| (expected * 3 / 4..=expected * 5 / 4).contains(delay)),
            "{failures}: {delays:?}"
        );
        assert!(delays.iter().any(|delay| *delay != delays[0]), "delays should have jitter");
    }
    let backoff_with_retry_after = |seconds| backoff(0, Some(Duration::from_secs(seconds)));
    assert!((22_500..=37_500).contains(&backoff_with_retry_after(30)));
    assert!(backoff_with_retry_after(u64::MAX / 2_000) <= 750_000);
}
