//! Tests for the domains, notifications, access and audit log pages.

use temps_core::command::{Command, DeliveryAttempt, DeliveryFailure, NewToken, NotifyCommand};
use temps_core::model::{ChannelSecret, MailSecurity, Receiver, Role, Topic};
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_ledger::{Ledger, Proposal};
use temps_wire::proto::RemovePersonRequest;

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

    async fn assert_rejected(&self, path: &str, fields: &[(&str, &str)], expected_text: &str) {
        let response = self.submit(path, fields).await;
        assert_eq!(response.status, 400, "{path}: {}", response.text);
        assert!(response.text.contains(expected_text), "{expected_text:?} is not in {}", response.text);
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

const ALL_PROJECTS: (&str, &str) = ("all_projects", "on");

#[tokio::test]
async fn edits_user_permissions() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    cluster.create_project("blog").await;
    let user = DashboardUser::sign_in(&cluster).await;
    let bob_fields = [("name", "bob"), ("role", "viewer"), ("projects", "shop=deployer, blog")];
    let secret_page = user.submit("/access/add-person", &bob_fields).await.text;
    assert_contains(
        &secret_page,
        &["One-time code for bob (viewer in blog, deployer in shop) to set a password, valid for 24h"],
    );
    // The edit form is prefilled with the current roles.
    let prefilled_input = "name=\"projects\" value=\"blog=viewer, shop=deployer\"";
    assert_contains(
        &user.page("/access").await,
        &["<td>viewer in blog, deployer in shop</td>", "<td>u2</td>", prefilled_input],
    );

    let shown = ("was.projects", "blog=viewer, shop=deployer");
    let fields = [("name", "bob"), ("role", "viewer"), ("projects", "shop=admin"), shown];
    assert_contains(
        &user.submit_and_follow("/access/grant-person", &fields).await,
        &["updated: admin in shop."],
    );
    // An empty list does not stand for all projects.
    let emptied = [("name", "bob"), ("role", "admin"), ("projects", ""), ("was.projects", "shop=admin")];
    for path in ["/access/grant-person", "/access/add-person", "/access/create-token"] {
        user.assert_rejected(path, &emptied, "no project is listed").await;
    }
    let both = [("name", "bob"), ("role", "admin"), ("projects", "shop"), ALL_PROJECTS];
    user.assert_rejected("/access/grant-person", &both, "not both").await;
    let admin_fields = [("name", "bob"), ("role", "admin"), ALL_PROJECTS];
    let page = user.submit_and_follow("/access/grant-person", &admin_fields).await;
    assert_contains(&page, &["User bob was updated: admin."]);
    assert_not_contains(&page, &["viewer in blog"]);
    assert_contains(
        &user.submit_and_follow("/access/grant-person", &admin_fields).await,
        &["Nothing was changed for bob."],
    );
    let page = user.submit_and_follow("/access/set-person", &[("name", "bob"), ("disable", "1")]).await;
    assert_contains(
        &page,
        &["User bob was updated: admin.", "disabled</span>", "<option selected>admin</option>"],
    );
    for (projects, expected_text) in [
        ("shop=king", "unknown role &#34;king&#34;"),
        ("shop, shop=admin", "the project &#34;shop&#34; is listed twice"),
        ("=viewer", "use the format `shop=deployer, blog=viewer`"),
        (",", "no project is listed"),
    ] {
        let fields = [("name", "bob"), ("role", "viewer"), ("projects", projects)];
        user.assert_rejected("/access/grant-person", &fields, expected_text).await;
    }
    // A crafted link cannot inject text into the page.
    assert_not_contains(&user.page("/access?came=unchanged&of=Pay+here").await, &["Pay here"]);
}

#[tokio::test]
async fn removing_a_user_names_their_tokens() {
    let cluster = Cluster::start(1).await;
    let user = DashboardUser::sign_in(&cluster).await;
    for name in ["bob", "eve"] {
        user.submit("/access/add-person", &[("name", name), ("role", "admin"), ALL_PROJECTS]).await;
    }
    let ledger = &cluster.nodes[0].ledger;
    for (actor, name, ttl) in [
        ("bob from 192.0.2.7", "laptop", None),
        ("laptop", "brief", Some(1)),
        ("brief", "ci", None),
        ("eve", "phone", None),
        ("admin", "ops", None),
    ] {
        let token = NewToken { name: name.to_owned(), hash: name.to_owned(), grant: Role::Admin.into(), ttl };
        let command = Command::CreateToken(token);
        ledger.propose(Proposal { key: None, actor: actor.to_owned(), command }).await.unwrap();
    }
    ledger.advance_clock(10);
    user.submit("/access/create-token", &[("name", "mine"), ("role", "viewer"), ALL_PROJECTS]).await;
    let page = user.submit_and_follow("/access/remove-person", &[("name", "bob")]).await;
    assert_contains(&page, &["still work: laptop, ci.", "no known creator: admin, ops.", "<td>bob</td>"]);

    // A retry gets the same response, although the user is gone.
    let client = cluster.client();
    for _ in 0..2 {
        let call = client.call_with_key("remove-eve", |mut api| async move {
            api.remove_person(RemovePersonRequest { person: "u3".to_owned() }).await
        });
        let response = call.await.unwrap();
        assert!(response.tokens.iter().map(|token| &token.name).eq(["phone"]), "{response:?}");
        assert_eq!(response.tokens_without_creator.len(), 2);
    }
}

#[tokio::test]
async fn shows_account_status_and_token_expiry() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let user = DashboardUser::sign_in(&cluster).await;
    for (name, ttl) in [("bob", "1ms"), ("eve", "2h")] {
        let fields = [("name", name), ("role", "viewer"), ("ttl", ttl), ALL_PROJECTS];
        assert_eq!(user.submit("/access/add-person", &fields).await.status, 200);
    }
    let fields = [("name", "ci"), ("role", "deployer"), ("projects", "shop"), ("expires", "12h")];
    let secret_page = user.submit("/access/create-token", &fields).await.text;
    assert_contains(&secret_page, &["Token ci (deployer in shop), valid for 12h"]);
    cluster.nodes[0].ledger.advance_clock(10);
    let page = user.page("/access").await;
    assert_contains(
        &page,
        &["code expired</span>", "must set a password within 1h59m</span>", "active</span>"],
    );
    assert_contains(&page, &["<td>deployer in shop</td>", "<td>11h59m</td>", "<td>never</td>"]);
    for (expires, expected_text) in [
        ("0d", "must be greater than zero"),
        ("4000d", "up to 3650d"),
        ("soon", "&#34;soon&#34; is not a duration"),
    ] {
        let fields = [("name", "cd"), ("role", "viewer"), ("expires", expires), ALL_PROJECTS];
        user.assert_rejected("/access/create-token", &fields, expected_text).await;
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

#[tokio::test]
async fn audit_page_filters_and_paginates_like_cli() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let user = DashboardUser::sign_in(&cluster).await;
    for name in ["blog", "mail"] {
        user.submit_and_follow("/projects", &[("name", name)]).await;
    }
    let page = user.page("/audit").await;
    assert_contains(&page, &["<td>token admin</td>", "<td>person anna</td>", "<td>project create</td>"]);
    let position_of = |text: &str| page.find(text).expect("the text is on the page");
    assert!(position_of("<td>mail</td>") < position_of("<td>blog</td>"), "newest entries come first: {page}");

    let filtered_page = user.page("/audit?project=&by=anna&since=1h&limit=").await;
    assert_contains(&filtered_page, &["<td>person anna</td>", "name=\"by\" value=\"anna\"", "4 shown."]);
    assert_not_contains(&filtered_page, &["token admin", "Older"]);
    assert_not_contains(&user.page("/audit?project=shop").await, &["<td>blog</td>"]);

    let newest_page = user.page("/audit?by=anna&limit=1").await;
    assert_contains(&newest_page, &["<td>mail</td>", "1 shown."]);
    assert_not_contains(&newest_page, &["<td>blog</td>"]);
    let older_link =
        newest_page.split("<a href=\"").find_map(|part| part.strip_prefix("/audit?").map(|_| part)).unwrap();
    let older_link = older_link.split('"').next().unwrap().replace("&#38;", "&");
    let older_page = user.page(&older_link).await;
    assert_contains(&older_page, &["<td>blog</td>", "<a href=\"/audit\">Newest</a>"]);
    assert_not_contains(&older_page, &["<td>mail</td>"]);
    for (query, expected_text) in
        [("since=soon", "soon"), ("limit=0", "1 to 1000"), ("limit=1001", "1 to 1000")]
    {
        let response = user.browser.get(&format!("/audit?{query}")).await;
        assert_eq!(response.status, 400, "{query}");
        assert_contains(&response.text, &[expected_text]);
    }
}
