//! Tests for the domains, notifications, access and audit log pages.

use temps_core::command::{Command, DeliveryAttempt, DeliveryFailure, NotifyCommand};
use temps_core::model::{ChannelSecret, MailSecurity, Receiver, Topic};
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_ledger::Ledger;

use super::super::cluster::{Cluster, deploy};
use super::super::http::TestResponse;
use super::{Browser, header};

/// A signed-in user who submits forms with a valid CSRF token.
pub(super) struct DashboardUser<'a> {
    pub(super) browser: Browser<'a>,
    csrf_token: String,
}

impl<'a> DashboardUser<'a> {
    pub(super) async fn sign_in(cluster: &'a Cluster) -> Self {
        let browser = Browser::sign_in(cluster).await;
        let csrf_token = browser.csrf_token("/").await;
        Self { browser, csrf_token }
    }

    pub(super) async fn submit(&self, path: &str, fields: &[(&str, &str)]) -> TestResponse {
        let fields = fields.iter().map(|(name, value)| (*name, (*value).to_owned()));
        let fields: Vec<_> = [("word", self.csrf_token.clone())].into_iter().chain(fields).collect();
        self.browser.post(path, &fields, &[]).await
    }

    /// Submits a form and returns the page that it redirects to.
    pub(super) async fn submit_and_follow(&self, path: &str, fields: &[(&str, &str)]) -> String {
        let response = self.submit(path, fields).await;
        assert_eq!(response.status, 303, "{path}: {}", response.text);
        self.page(header(&response.headers, "location")).await
    }

    pub(super) async fn page(&self, path: &str) -> String {
        let page = self.browser.get(path).await;
        assert_eq!(page.status, 200, "{path}: {}", page.text);
        page.text
    }
}

pub(super) fn assert_contains(page: &str, texts: &[&str]) {
    for text in texts {
        assert!(page.contains(text), "{text:?} is not in {page}");
    }
}

pub(super) fn assert_not_contains(page: &str, texts: &[&str]) {
    for text in texts {
        assert!(!page.contains(text), "{text:?} is in {page}");
    }
}

#[tokio::test]
async fn notification_form_supports_all_cli_options() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let user = DashboardUser::sign_in(&cluster).await;
    let page = user.page("/notifications").await;
    for topic in Topic::ALL {
        assert_contains(&page, &[&format!("name=\"topic.{}\"", topic.as_str())]);
    }
    let email_fields = [
        ("type", "email"),
        ("name", "mail"),
        ("host", "smtp.example.com"),
        ("security", "tls"),
        ("from", "Temps <alerts@example.com>"),
        ("to", "team@example.com"),
        ("topic.failed", "on"),
        ("topic.rolled_back", "on"),
        ("projects", "shop"),
        ("root", "-----BEGIN"),
    ];
    let page = user.submit_and_follow("/notifications/add", &email_fields).await;
    assert_contains(
        &page,
        &["The notification channel mail was added.", "<td>rolled_back, failed for shop</td>"],
    );
    assert_contains(&page, &["nothing sent yet", "smtp.example.com:465 (TLS)"]);
    let custom_secret = format!("whsec_{}", "A".repeat(32));
    let webhook_fields = [
        ("type", "webhook"),
        ("name", "hook"),
        ("url", "https://example.com/"),
        ("signing_secret", &custom_secret),
    ];
    assert_not_contains(
        &user.submit_and_follow("/notifications/add", &webhook_fields).await,
        &[&custom_secret],
    );
    let state = cluster.log.state();
    let channel = |name| state.notifications.channel(name).unwrap().1;
    assert_eq!(channel("mail").root_cert.as_deref(), Some("-----BEGIN\n"));
    assert!(matches!(channel("mail").receiver, Receiver::Email { security: MailSecurity::Tls, .. }));
    let secret = Seal::from_identity(&cluster.nodes[0].identity)
        .open(CHANNEL_PURPOSE, &channel("hook").secret)
        .unwrap();
    let secret: ChannelSecret = serde_json::from_str(&secret).unwrap();
    assert_eq!(secret.signing_key, Some(custom_secret));
}

#[tokio::test]
async fn shows_notification_delivery_and_retry_status() {
    let cluster = Cluster::start(1).await;
    let user = DashboardUser::sign_in(&cluster).await;
    let slack_fields = [("type", "slack"), ("name", "team"), ("url", "https://hooks.slack.com/CANARY")];
    user.submit_and_follow("/notifications/add", &slack_fields).await;
    // Records a delivery attempt, as the leader would.
    let record_attempt = async |failure: Option<DeliveryFailure>| {
        let mut changes = cluster.log.changes();
        let first_pending = || {
            let state = cluster.log.state();
            let (id, channel) = state.notifications.channel("team")?;
            Some((id, *channel.pending.first_key_value()?.0))
        };
        changes.wait_for(|_| first_pending().is_some()).await.unwrap();
        let (channel, notification) = first_pending().unwrap();
        cluster
            .write(Command::Notify(NotifyCommand::Attempted(vec![DeliveryAttempt {
                channel,
                notification,
                failure,
            }])))
            .await;
    };
    let fields = [("name", "team")];
    let (page, ()) =
        tokio::join!(user.submit_and_follow("/notifications/test", &fields), record_attempt(None));
    assert_contains(
        &page,
        &["The test message reached team.", "1 sent, the last at 20", "<small>Last delivery: "],
    );
    let retry_at = cluster.log.state().clock + 3_600_000;
    let failure = Some(DeliveryFailure { reason: "it answered 404".to_owned(), retry_at });
    let (response, ()) = tokio::join!(user.submit("/notifications/test", &fields), record_attempt(failure));
    assert_eq!(response.status, 409);
    assert_contains(&response.text, &["The test message did not reach team: it answered 404"]);
    assert_contains(
        &user.page("/notifications").await,
        &["not delivered</span> failing: it answered 404; 1 sent"],
    );
    // New notifications are queued until the failed delivery is retried.
    deploy(&cluster.client(), "v1").await;
    assert_contains(&user.page("/notifications").await, &["1 waiting, retrying in "]);
}
