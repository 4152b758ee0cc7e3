use temps_core::command::{Command, DeliveryAttempt, DeliveryFailure, NotifyCommand};
use temps_core::model::{ChannelSecret, EventId, MailSecurity, Receiver};
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_ledger::Ledger;
use temps_wire::client::ClientError;
use temps_wire::proto::add_notification_request::Receiver as RequestedReceiver;
use temps_wire::proto::{
    AddNotificationRequest, AddNotificationResponse, EmailReceiver as Email, ListNotificationsRequest,
    ListNotificationsResponse, RemoveNotificationRequest, SlackReceiver, TestNotificationRequest,
    WebhookReceiver,
};

use super::cluster::Cluster;

fn add_request(name: &str, receiver: RequestedReceiver) -> AddNotificationRequest {
    AddNotificationRequest {
        name: name.to_owned(),
        receiver: Some(receiver),
        ..AddNotificationRequest::default()
    }
}

fn slack_receiver(url: &str) -> RequestedReceiver {
    RequestedReceiver::Slack(SlackReceiver { url: url.to_owned(), channel: "#deploys".to_owned() })
}

fn webhook_receiver(url: &str, secret: &str) -> RequestedReceiver {
    RequestedReceiver::Webhook(WebhookReceiver { url: url.to_owned(), signing_secret: secret.to_owned() })
}

fn sample_email() -> Email {
    Email {
        host: "smtp.example.com".to_owned(),
        port: 587,
        user: "user@example.com".to_owned(),
        password: "CANARY".to_owned(),
        from: "Temps <alerts@example.com>".to_owned(),
        to: vec!["team@example.com".to_owned()],
        ..Email::default()
    }
}

async fn add_channel(
    cluster: &Cluster,
    key: &str,
    request: &AddNotificationRequest,
) -> Result<AddNotificationResponse, ClientError> {
    let call = |mut api: temps_wire::client::Api| {
        let request = request.clone();
        async move { api.add_notification(request).await }
    };
    cluster.client().call_with_key(key, call).await
}

async fn list_channels(cluster: &Cluster) -> ListNotificationsResponse {
    let request = ListNotificationsRequest {};
    cluster.client().call(|mut api| async move { api.list_notifications(request).await }).await.unwrap()
}

fn channel_secret(cluster: &Cluster, name: &str) -> ChannelSecret {
    let state = cluster.log.state();
    let (_, channel) = state.notifications.channel(name).unwrap();
    let plaintext =
        Seal::from_identity(&cluster.nodes[0].identity).open(CHANNEL_PURPOSE, &channel.secret).unwrap();
    serde_json::from_str(&plaintext).unwrap()
}

#[tokio::test]
async fn lists_channels_without_secrets() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let mut slack_request =
        add_request("Deploy Alerts", slack_receiver("https://hooks.slack.com/services/CANARY"));
    slack_request.topics = vec!["rolled_back".to_owned(), "failed".to_owned()];
    slack_request.projects = vec!["shop".to_owned()];
    add_channel(&cluster, "1", &slack_request).await.unwrap();
    add_channel(&cluster, "2", &add_request("Deploy Email", RequestedReceiver::Email(sample_email())))
        .await
        .unwrap();
    let listing = list_channels(&cluster).await;
    let rows: Vec<_> =
        listing.notifications.iter().map(|n| (n.name.as_str(), n.r#type.as_str(), n.to.as_str())).collect();
    assert_eq!(
        rows,
        [
            ("Deploy Alerts", "slack", "#deploys at hooks.slack.com"),
            ("Deploy Email", "email", "team@example.com by smtp.example.com:587 (STARTTLS)"),
        ]
    );
    assert_eq!(listing.notifications[0].topics, ["rolled_back", "failed"]);
    assert!(!format!("{listing:?} {:?}", cluster.log.state()).contains("CANARY"));
    let stored_json =
        serde_json::to_string(&cluster.log.state().notifications.channel("Deploy Email").unwrap().1);
    assert!(!stored_json.unwrap().contains("CANARY"), "the password must be stored encrypted");
    assert_eq!(
        channel_secret(&cluster, "Deploy Alerts").url.as_deref(),
        Some("https://hooks.slack.com/services/CANARY")
    );
    assert_eq!(channel_secret(&cluster, "Deploy Email").password.as_deref(), Some("CANARY"));
    let error = add_channel(&cluster, "3", &slack_request).await.unwrap_err();
    assert!(matches!(error, ClientError::Conflict { .. }), "{error:?}");

    let request = RemoveNotificationRequest { name: "Deploy Alerts".to_owned() };
    let remove_call = |mut api: temps_wire::client::Api| {
        let request = request.clone();
        async move { api.remove_notification(request).await }
    };
    cluster.client().call(remove_call).await.unwrap();
    assert_eq!(list_channels(&cluster).await.notifications.len(), 1);
}

#[tokio::test]
async fn generates_one_signing_secret_per_idempotency_key() {
    let cluster = Cluster::start(1).await;
    let request = add_request("a", webhook_receiver("https://example.com/hook", ""));
    let first_secret = add_channel(&cluster, "k", &request).await.unwrap().signing_secret;
    assert!(first_secret.starts_with("whsec_") && first_secret.len() == 6 + 44, "{}", first_secret.len());
    assert_eq!(
        add_channel(&cluster, "k", &request).await.unwrap().signing_secret,
        first_secret,
        "a retry returns the same secret"
    );
    assert_eq!(channel_secret(&cluster, "a").signing_key.as_deref(), Some(first_secret.as_str()));
    let other_response =
        add_channel(&cluster, "l", &add_request("b", webhook_receiver("https://example.com/", "")))
            .await
            .unwrap();
    assert_ne!(other_response.signing_secret, first_secret);
    let custom_secret_response = add_channel(
        &cluster,
        "m",
        &add_request("c", webhook_receiver("https://example.com/", &first_secret)),
    )
    .await
    .unwrap();
    assert_eq!(custom_secret_response.signing_secret, "", "a supplied secret is not echoed");
}

#[tokio::test]
async fn email_defaults_to_tls() {
    let cluster = Cluster::start(1).await;
    for (number, port, security, expected) in [
        (0, 0, "", (587, MailSecurity::Starttls)),
        (1, 465, "", (465, MailSecurity::Tls)),
        (2, 0, "tls", (465, MailSecurity::Tls)),
        (3, 2525, "", (2525, MailSecurity::Starttls)),
        (4, 465, "starttls", (465, MailSecurity::Starttls)),
    ] {
        let name = format!("n{number}");
        let email = Email { port, security: security.to_owned(), ..sample_email() };
        add_channel(&cluster, &name, &add_request(&name, RequestedReceiver::Email(email))).await.unwrap();
        let state = cluster.log.state();
        let Receiver::Email { port, security, .. } = &state.notifications.channel(&name).unwrap().1.receiver
        else {
            panic!("expected an email receiver")
        };
        assert_eq!((*port, *security), expected, "{name}");
    }
}

#[tokio::test]
async fn validation_errors_do_not_leak_secrets() {
    let cluster = Cluster::start(1).await;
    let with_allow_private =
        |request: AddNotificationRequest| AddNotificationRequest { allow_private: true, ..request };
    let email_request = |email: Email| add_request("x", RequestedReceiver::Email(email));
    let unknown_topic_request = AddNotificationRequest {
        topics: vec!["rolledback".to_owned()],
        ..add_request("x", slack_receiver("https://hooks.slack.com/CANARY"))
    };
    for (request, expected) in [
        (
            AddNotificationRequest { name: "x".to_owned(), ..Default::default() },
            "a destination: Slack, email or a webhook",
        ),
        (add_request("x", slack_receiver("hooks.slack.com/CANARY")), "the URL is invalid"),
        (add_request("x", slack_receiver("http://hooks.slack.com/CANARY")), "must begin with https://"),
        (
            with_allow_private(add_request("x", slack_receiver("ftp://hooks.slack.com/CANARY"))),
            "must begin with https://",
        ),
        (
            add_request("x", slack_receiver("https://user:CANARY@hooks.slack.com/")),
            "not contain a user name or password",
        ),
        (add_request("x", webhook_receiver("https://example.com/CANARY", "whsec_CANARY")), "24 to 64 bytes"),
        (add_request("x", webhook_receiver("https://example.com/CANARY", "CANARY")), "24 to 64 bytes"),
        (add_request("", slack_receiver("https://hooks.slack.com/CANARY")), "1 to 64 characters"),
        (
            unknown_topic_request,
            "unknown event \"rolledback\"; expected one of started, succeeded, rolled_back",
        ),
        (email_request(Email { security: "none".to_owned(), ..sample_email() }), "--allow-private"),
        (
            with_allow_private(email_request(Email { security: "none".to_owned(), ..sample_email() })),
            "password would be sent in plain text",
        ),
        (
            email_request(Email { security: "ssl".to_owned(), ..sample_email() }),
            "`starttls`, `tls` or `none`",
        ),
        (email_request(Email { user: String::new(), ..sample_email() }), "a user and a password"),
        (
            email_request(Email { to: vec!["nobody".to_owned()], ..sample_email() }),
            "not a valid email address",
        ),
        (
            email_request(Email { from: "a@b\r\nBcc: c@d".to_owned(), ..sample_email() }),
            "not a valid email address",
        ),
        (email_request(Email { to: Vec::new(), ..sample_email() }), "1 to 100 addresses"),
        (email_request(Email { port: 70_000, ..sample_email() }), "1 to 65535"),
    ] {
        let message = add_channel(&cluster, expected, &request).await.unwrap_err().to_string();
        assert!(message.contains(expected) && !message.contains("CANARY"), "{expected}: {message}");
    }
    assert!(list_channels(&cluster).await.notifications.is_empty());
}

#[tokio::test]
async fn test_notification_reports_delivery_result() {
    let cluster = Cluster::start(1).await;
    add_channel(&cluster, "1", &add_request("a", slack_receiver("https://hooks.slack.com/CANARY")))
        .await
        .unwrap();
    let send_test_message = || async {
        let request = TestNotificationRequest { name: "a".to_owned() };
        let call = |mut api: temps_wire::client::Api| {
            let request = request.clone();
            async move { api.test_notification(request).await }
        };
        cluster.client().call(call).await
    };
    // Records a delivery attempt, as the leader would.
    let record_attempt = |failure: Option<&'static str>| {
        let cluster = &cluster;
        async move {
            let mut changes = cluster.log.changes();
            let first_pending_notification = || {
                let state = cluster.log.state();
                let (id, channel) = state.notifications.channel("a")?;
                Some((id, *channel.pending.first_key_value()?.0))
            };
            changes.wait_for(|_| first_pending_notification().is_some()).await.unwrap();
            let (channel, notification): (_, EventId) = first_pending_notification().unwrap();
            let failure = failure.map(|reason| DeliveryFailure { reason: reason.to_owned(), retry_at: 0 });
            cluster
                .write(Command::Notify(NotifyCommand::Attempted(vec![DeliveryAttempt {
                    channel,
                    notification,
                    failure,
                }])))
                .await;
        }
    };
    let (response, ()) = tokio::join!(send_test_message(), record_attempt(None));
    let response = response.unwrap();
    assert_eq!((response.delivered, response.failure.as_str()), (true, ""));
    let (response, ()) =
        tokio::join!(send_test_message(), record_attempt(Some("it answered 404 Not Found: no_service")));
    let response = response.unwrap();
    assert_eq!(
        (response.delivered, response.failure.as_str()),
        (false, "it answered 404 Not Found: no_service")
    );
    let channel = list_channels(&cluster).await.notifications.remove(0);
    assert_eq!((channel.sent, channel.failing, channel.pending), (1, 1, 0));
    assert_eq!(channel.last_failure.unwrap().why, "it answered 404 Not Found: no_service");
    let request = TestNotificationRequest { name: "b".to_owned() };
    let call = |mut api: temps_wire::client::Api| {
        let request = request.clone();
        async move { api.test_notification(request).await }
    };
    let error = cluster.client().call(call).await.unwrap_err();
    assert!(matches!(error, ClientError::NotFound { .. }), "{error:?}");
}
