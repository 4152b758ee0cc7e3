//! Tests for notification routing, queueing and delivery tracking.

use super::{Cluster, deploy, new_node, spec};
use crate::command::{
    Action, Command, DeliveryAttempt, DeliveryFailure, NewChannel, NotifyCommand, Observation, Outcome,
    Resource,
};
use crate::model::{
    Cause, Certificate, CertificateOrigin, Channel, ChannelId, DeploymentId, EventId, Exit, InstanceId,
    MAX_PENDING_NOTIFICATIONS, NOTIFICATION_TTL, NodeFacts, NodeId, ObservedState, Phase, Receiver, Redacted,
    Topic,
};

const DAY: u64 = 86_400_000;

fn new_channel(name: &str) -> NewChannel {
    NewChannel {
        name: name.to_owned(),
        receiver: Receiver::Slack {
            host: "hooks.slack.com".to_owned(),
            channel: Some("#deploys".to_owned()),
        },
        secret: Redacted("CANARY".to_owned()),
        root_cert: None,
        projects: [].into(),
        topics: [].into(),
        allow_private: false,
    }
}

pub(super) fn filtered_channel(name: &str, projects: &[&str], topics: &[Topic]) -> NewChannel {
    NewChannel {
        projects: projects.iter().map(|p| (*p).to_owned()).collect(),
        topics: topics.iter().copied().collect(),
        ..new_channel(name)
    }
}

impl Cluster {
    fn channel(&self, name: &str) -> &Channel {
        self.state.notifications.channel(name).unwrap().1
    }

    /// Topics of the notifications pending on a channel, oldest first.
    fn pending_topics(&self, name: &str) -> Vec<&'static str> {
        let notifications = &self.state.notifications;
        self.channel(name).pending.keys().map(|id| notifications.queue[id].topic.as_str()).collect()
    }

    fn oldest_pending(&self, name: &str) -> (ChannelId, EventId) {
        let (id, channel) = self.state.notifications.channel(name).unwrap();
        (id, *channel.pending.first_key_value().unwrap().0)
    }

    fn latest_text(&self, name: &str) -> String {
        let notifications = &self.state.notifications;
        let (id, _) = self.channel(name).pending.last_key_value().unwrap();
        let notification = &notifications.queue[id];
        [&[notification.title.clone()][..], &notification.details].concat().join("\n")
    }

    fn record_attempt(
        &mut self,
        (channel, notification): (ChannelId, EventId),
        failure: Option<&str>,
    ) -> Outcome {
        let failure =
            failure.map(|reason| DeliveryFailure { reason: reason.to_owned(), retry_at: self.clock + 1_000 });
        self.write(Command::Notify(NotifyCommand::Attempted(vec![DeliveryAttempt {
            channel,
            notification,
            failure,
        }])))
        .outcome
    }

    fn set_liveness(&mut self, lost: &[u64], returned: &[u64]) {
        let ids = |numbers: &[u64]| numbers.iter().map(|n| NodeId(*n)).collect();
        self.write_ok(Command::Liveness { lost: ids(lost), returned: ids(returned) });
    }

    fn join_nodes(&mut self, names: &[&str]) {
        for name in names {
            self.write_ok(Command::CreateJoinToken { hash: (*name).to_owned(), ttl: 60_000, uses: 1 });
            self.write_ok(Command::AddNode(new_node(name, Some(name))));
        }
    }

    fn report_free_disk(&mut self, seq: u64, mib: u64) {
        let facts = NodeFacts { free_disk: Some(mib << 20), ..NodeFacts::default() };
        self.observe(seq, Observation::Facts(facts));
    }
}

#[test]
fn channels_receive_only_subscribed_notifications() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop", "blog"]);
    for channel in [
        new_channel("everything"),
        filtered_channel("bad news", &[], &[Topic::RolledBack, Topic::NodeLost]),
        filtered_channel("shop", &["shop"], &[]),
        filtered_channel("blog", &["blog"], &[]),
    ] {
        cluster.write_ok(Command::AddChannel(channel));
    }
    cluster.succeed(deploy('a', spec()));
    let Resource::Deployment(bad_id) = cluster.write_ok(deploy('b', spec())) else { panic!() };
    cluster.apply_action(Action::Begin { deployment: bad_id });
    cluster.apply_action(Action::End { deployment: bad_id, phase: Phase::RolledBack });
    cluster.join_nodes(&["n2", "n3"]);
    cluster.set_liveness(&[3], &[]);
    let (deploy_topics, node_topics) =
        (["started", "succeeded", "started", "rolled_back"], ["node_lost", "quorum_at_risk"]);
    assert_eq!(cluster.pending_topics("everything"), [&deploy_topics[..], &node_topics].concat());
    assert_eq!(cluster.pending_topics("bad news"), ["rolled_back", "node_lost"]);
    assert_eq!(cluster.pending_topics("shop"), deploy_topics);
    assert!(cluster.pending_topics("blog").is_empty());
}

#[test]
fn rejects_duplicate_and_invalid_channels() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::AddChannel(new_channel("Deploy Alerts")));
    let error = cluster.write_err(Command::AddChannel(new_channel("Deploy Alerts")));
    assert!(error.contains("\"Deploy Alerts\" already exists"), "{error}");
    let long_host = "x".repeat(300);
    let email_receiver = |port, to: &[&str]| Receiver::Email {
        host: "smtp.example".to_owned(),
        port,
        security: crate::model::MailSecurity::Tls,
        user: None,
        from: "a@shop.example".to_owned(),
        to: to.iter().map(|to| (*to).to_owned()).collect(),
    };
    let with_receiver = |receiver| NewChannel { receiver, ..new_channel("mail") };
    for (bad_channel, expected) in [
        (new_channel(""), "1 to 64 characters"),
        (new_channel(" x"), "without leading or trailing spaces"),
        (new_channel("a\nb"), "control characters"),
        (filtered_channel("x", &["No"], &[]), "project name"),
        (with_receiver(Receiver::Webhook { host: long_host.clone() }), "control characters"),
        (with_receiver(email_receiver(0, &["b@shop.example"])), "port"),
        (with_receiver(email_receiver(25, &[])), "1 to 100 addresses"),
        (with_receiver(email_receiver(25, &["b@shop.example\r\nBcc: c"])), "control characters"),
        (NewChannel { secret: Redacted("x".repeat(20_000)), ..new_channel("x") }, "too long"),
    ] {
        let error = cluster.write_err(Command::AddChannel(bad_channel));
        assert!(error.contains(expected), "{error}");
    }
    assert!(
        cluster
            .write_err(Command::TestChannel { name: "No".to_owned() })
            .contains("there is no notification")
    );
    assert!(!format!("{:?}", cluster.state).contains("CANARY"));
    cluster.write_ok(Command::RemoveChannel { name: "Deploy Alerts".to_owned() });
    assert!(
        cluster
            .write_err(Command::RemoveChannel { name: "Deploy Alerts".to_owned() })
            .contains("there is no")
    );
}

#[test]
fn only_delivered_notifications_leave_the_queue() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::AddChannel(new_channel("a")));
    cluster.write_ok(Command::AddChannel(new_channel("b")));
    cluster.succeed(deploy('a', spec()));
    let first = cluster.oldest_pending("a");
    assert_ne!(first, cluster.oldest_pending("b"), "each channel has its own delivery id");
    assert!(matches!(cluster.record_attempt(first, None), Outcome::Done(_)));
    // Two leaders may both have sent the notification; the later result is ignored.
    assert!(matches!(cluster.record_attempt(first, Some("late")), Outcome::NoChange(_)));
    assert_eq!(cluster.pending_topics("a"), ["succeeded"]);
    assert_eq!(cluster.pending_topics("b"), ["started", "succeeded"]);
    assert_eq!((cluster.channel("a").sent_count, cluster.channel("a").consecutive_failures), (1, 0));
    assert_eq!(cluster.channel("a").last_sent.as_ref().unwrap().notification, first.1);

    let second_pending = cluster.oldest_pending("a");
    cluster.record_attempt(second_pending, Some("no\x1b[31m route"));
    let channel = cluster.channel("a");
    assert_eq!((channel.consecutive_failures, channel.retry_at), (1, cluster.clock + 1_000));
    assert_eq!(channel.last_failure.as_ref().unwrap().reason, "no[31m route");
    assert_eq!(cluster.pending_topics("a"), ["succeeded"]);
    // Removing channel `a` keeps the notifications that are still pending on channel `b`.
    cluster.write_ok(Command::RemoveChannel { name: "a".to_owned() });
    assert_eq!(cluster.pending_topics("b"), ["started", "succeeded"]);
    cluster.write_ok(Command::RemoveChannel { name: "b".to_owned() });
    assert!(cluster.state.notifications.queue.is_empty());
}

#[test]
fn queue_is_bounded_and_drops_are_counted() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::AddChannel(new_channel("slow")));
    cluster.write_ok(Command::AddChannel(filtered_channel("picky", &[], &[Topic::NodeLost])));
    cluster.join_nodes(&["n2"]);
    let rounds = MAX_PENDING_NOTIFICATIONS / 2 + 5;
    for _ in 0..rounds {
        cluster.set_liveness(&[2], &[]);
        cluster.set_liveness(&[], &[2]);
    }
    let slow_channel = cluster.channel("slow");
    assert_eq!((slow_channel.pending.len(), slow_channel.dropped_count), (MAX_PENDING_NOTIFICATIONS, 10));
    assert_eq!(cluster.pending_topics("slow").last(), Some(&"node_returned"), "the oldest is dropped");
    assert_eq!(cluster.channel("picky").pending.len(), rounds);
    // Notifications dropped by channel `slow` are retained while channel `picky` still needs them.
    assert_eq!(cluster.state.notifications.queue.len(), MAX_PENDING_NOTIFICATIONS + 5);
}

#[test]
fn abandons_notifications_undelivered_for_a_day() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::AddChannel(new_channel("dead")));
    cluster.succeed(deploy('a', spec()));
    cluster.clock += NOTIFICATION_TTL - 1;
    let first = cluster.oldest_pending("dead");
    cluster.record_attempt(first, Some("refused"));
    assert_eq!(cluster.pending_topics("dead"), ["started", "succeeded"]);
    cluster.succeed(deploy('b', spec()));
    cluster.clock += 1;
    cluster.record_attempt(first, Some("refused"));
    assert_eq!(cluster.pending_topics("dead"), ["started", "succeeded"], "newer notifications stay queued");
    assert_eq!((cluster.channel("dead").expired_count, cluster.channel("dead").consecutive_failures), (2, 2));
    assert_eq!(cluster.state.notifications.queue.len(), 2);
}

#[test]
fn new_notification_shortens_backoff_of_failing_channel() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::AddChannel(new_channel("a")));
    cluster.succeed(deploy('a', spec()));
    let (channel, notification) = cluster.oldest_pending("a");
    let failure = Some(DeliveryFailure { reason: "x".to_owned(), retry_at: u64::MAX });
    cluster.write_ok(Command::Notify(NotifyCommand::Attempted(vec![DeliveryAttempt {
        channel,
        notification,
        failure,
    }])));
    assert_eq!(cluster.channel("a").retry_at, cluster.clock + 15 * 60_000);
    cluster.write_ok(deploy('b', spec()));
    assert_eq!(cluster.channel("a").retry_at, cluster.clock + 30_000);
}

#[test]
fn test_notification_is_sent_immediately_to_one_channel_without_retry() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["blog"]);
    cluster.write_ok(Command::AddChannel(filtered_channel("a", &["blog"], &[Topic::Failed])));
    cluster.write_ok(Command::AddChannel(new_channel("b")));
    let send_test = |cluster: &mut Cluster| {
        let index = cluster.write(Command::TestChannel { name: "a".to_owned() }).index;
        (ChannelId(1), EventId { index, position: 0 })
    };
    let first = send_test(&mut cluster);
    assert!(cluster.pending_topics("b").is_empty());
    assert_eq!(
        cluster.latest_text("a"),
        "Test notification for \"a\", requested by ann.\nNotifications from this cluster arrive here."
    );
    cluster.record_attempt(first, Some("no answer"));
    assert!(cluster.pending_topics("a").is_empty());
    let result = cluster.channel("a").last_test.clone().unwrap();
    assert_eq!((result.notification, result.failure.as_deref()), (first.1, Some("no answer")));
    assert!(cluster.channel("a").retry_at > cluster.clock);
    let second_test = send_test(&mut cluster);
    assert_eq!(cluster.channel("a").retry_at, 0, "a test skips the backoff");
    cluster.record_attempt(second_test, None);
    let result = cluster.channel("a").last_test.clone().unwrap();
    assert_eq!((result.notification, result.failure), (second_test.1, None));
}

#[test]
fn rollback_notification_has_reason_and_outlives_pruned_deployment() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.write_ok(Command::AddChannel(filtered_channel("bad news", &[], &[Topic::RolledBack])));
    let Resource::Deployment(bad_id) = cluster.write_ok(deploy('b', spec())) else { panic!() };
    cluster.apply_action(Action::Begin { deployment: bad_id });
    cluster.apply_action(Action::Start {
        environment: crate::model::EnvironmentId(1),
        deployment: Some(bad_id),
        release: cluster.state.deployments[&bad_id].to,
        process: "web".to_owned(),
        slot: 0,
        node: NodeId(1),
        reason: None,
    });
    let instance = InstanceId(1);
    let exit = Exit { code: Some(3), ..Exit::default() };
    cluster.observe(
        3,
        Observation::Instance {
            instance,
            observed: ObservedState::Exited,
            endpoint: None,
            attempts: 1,
            last_check: Some("connection refused".to_owned()),
            log_tail: Vec::new(),
            exit: Some(exit),
        },
    );
    let cause = Cause::Exited {
        instance,
        node: NodeId(1),
        exit_reason: "exit code 3".to_owned(),
        log_tail: vec!["password=CANARY".to_owned()],
    };
    cluster.apply_action(Action::Revert { deployment: bad_id, cause });
    cluster.apply_action(Action::End { deployment: bad_id, phase: Phase::RolledBack });
    let text = cluster.latest_text("bad news");
    assert_eq!(
        text,
        "Deployment #2 of shop (production) failed and was rolled back to r1.\n\
        Why: i1 on n1 ended before it was healthy (exit code 3)\n\
        Instance: i1 (web, r2) on n1\n\
        Exit: exit code 3\n\
        Check: connection refused\n\
        A process was down or hung during the deployment\n\
        Next: temps deployments timeline 2, temps logs -p shop -e production"
    );
    let (_, id) = cluster.oldest_pending("bad news");
    let summary = cluster.state.notifications.queue[&id].deployment.clone().unwrap();
    assert_eq!((summary.number, summary.phase), (DeploymentId(2), Phase::RolledBack));
    assert!(summary.reason.contains("exit code 3"));
    cluster.apply_action(Action::Stop { instance, reason: None });
    cluster.observe(
        4,
        Observation::Instance {
            instance,
            observed: ObservedState::Gone,
            endpoint: None,
            attempts: 1,
            last_check: None,
            log_tail: Vec::new(),
            exit: None,
        },
    );
    for _ in 0..60 {
        cluster.succeed(deploy('c', spec()));
        cluster.succeed(deploy('d', spec()));
    }
    assert!(!cluster.state.deployments.contains_key(&bad_id), "the deployment was pruned");
    assert_eq!(cluster.latest_text("bad news"), text);
}

#[test]
fn warns_when_one_more_lost_node_would_break_quorum() {
    // Each case is (cluster size, nodes to mark as lost, nodes whose loss triggers a warning).
    for (nodes, lost, expected) in
        [(2, vec![2], vec![]), (3, vec![3], vec![3]), (4, vec![4], vec![4]), (5, vec![5, 4], vec![4])]
    {
        let mut cluster = Cluster::new();
        cluster.write_ok(Command::AddChannel(filtered_channel("a", &[], &[Topic::QuorumAtRisk])));
        let names: Vec<String> = (2..=nodes).map(|n| format!("n{n}")).collect();
        cluster.join_nodes(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let mut warning_triggers = Vec::new();
        for node in lost {
            let pending_before = cluster.channel("a").pending.len();
            cluster.set_liveness(&[node], &[]);
            if cluster.channel("a").pending.len() > pending_before {
                warning_triggers.push(node);
            }
        }
        assert_eq!(warning_triggers, expected, "{nodes} nodes");
    }
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::AddChannel(new_channel("a")));
    cluster.join_nodes(&["n2", "n3"]);
    cluster.set_liveness(&[3], &[]);
    assert!(
        cluster.latest_text("a").starts_with("Quorum at risk: 2 of 3 nodes are left"),
        "{}",
        cluster.latest_text("a")
    );
    cluster.set_liveness(&[], &[3]);
    assert_eq!(cluster.pending_topics("a"), ["node_lost", "quorum_at_risk", "node_returned"]);
}

#[test]
fn low_disk_is_reported_once_until_space_recovers() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::AddChannel(new_channel("a")));
    for (seq, mib) in [4_096, 1_024, 960, 1_024, 896, 1_535, 512, 1_536, 960].into_iter().enumerate() {
        cluster.report_free_disk(10 + seq as u64, mib);
    }
    assert_eq!(cluster.pending_topics("a"), ["disk_low", "disk_low"]);
    assert!(
        cluster.latest_text("a").starts_with("Disk of node n1 nearly full (1.0GB free)."),
        "{}",
        cluster.latest_text("a")
    );
}

#[test]
fn warns_twice_before_unrenewed_certificate_expires() {
    let mut cluster = Cluster::new();
    let mut domain_spec = spec();
    domain_spec.routes.domains = vec!["shop.example".to_owned()];
    cluster.succeed(deploy('a', domain_spec));
    cluster.write_ok(Command::AddChannel(filtered_channel("a", &["shop"], &[Topic::CertificateExpiring])));
    let certificate = |name: &str, not_after| Certificate {
        names: [name.to_owned()].into(),
        chain: format!("chain until {not_after}"),
        key: Redacted("sealed".to_owned()),
        not_before: 0,
        not_after,
        renew_at: not_after,
        issuer: "Test CA".to_owned(),
        origin: CertificateOrigin::Uploaded,
        environment: None,
    };
    cluster.write_ok(Command::PutCertificate(certificate("shop.example", 100 * DAY)));
    cluster.write_ok(Command::PutCertificate(certificate("nobody.example", 100 * DAY)));
    let mut warnings = Vec::new();
    for day in 80..100 {
        cluster.clock = day * DAY + 1;
        let pending_before = cluster.channel("a").pending.len();
        cluster.write(Command::Notify(NotifyCommand::Expiring));
        if cluster.channel("a").pending.len() > pending_before {
            warnings.push((day, cluster.latest_text("a").lines().next().unwrap().to_owned()));
        }
    }
    let line = |days| {
        format!("Certificate for shop.example expires in {days} days and will not be renewed automatically.")
    };
    assert_eq!(warnings, [(86, line(13)), (97, line(2))]);
    cluster.write_ok(Command::PutCertificate(certificate("shop.example", 300 * DAY)));
    assert!(matches!(cluster.write(Command::Notify(NotifyCommand::Expiring)).outcome, Outcome::NoChange(_)));
    assert!(
        cluster.state.notifications.expiry_warnings.is_empty(),
        "warnings for replaced certificates are cleared"
    );
}
