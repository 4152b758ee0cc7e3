//! Tests for the notifications page.

use temps_core::command::{Command, DeliveryAttempt, DeliveryFailure, NewChannel, NotifyCommand};
use temps_core::model::{Channel, ChannelSecret, MailSecurity, Receiver, Topic};
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_ledger::Ledger;

use super::super::cluster::{Cluster, deploy};
use super::Browser;

const PAGE: &str = "/notifications";

fn channel(cluster: &Cluster, name: &str) -> Channel {
    cluster.log.state().notifications.channel(name).unwrap().1.clone()
}

fn secret(cluster: &Cluster, name: &str) -> ChannelSecret {
    let seal = Seal::from_identity(&cluster.nodes[0].identity);
    serde_json::from_str(&seal.open(CHANNEL_PURPOSE, &channel(cluster, name).secret).unwrap()).unwrap()
}

#[tokio::test]
async fn an_email_channel_is_added_and_changed() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get(PAGE).await.text;
    assert!(page.contains("type=\"checkbox\" name=\"projects\" value=\"shop\""), "{page}");
    for topic in Topic::ALL {
        assert!(page.contains(&format!("name=\"topics\" value=\"{}\"", topic.as_str())), "{page}");
    }
    let save = async |values: &[(&str, &str)]| {
        browser.submit(PAGE, "SaveChannel", &[&[("kind", "email"), ("name", "mail")], values].concat()).await
    };
    let new = [
        ("host", "smtp.example.com"),
        ("security", "tls"),
        ("user", "ann"),
        ("password", "CANARY-PASSWORD"),
        ("from", "Temps <alerts@example.com>"),
        ("topics", "failed"),
        ("topics", "rolled_back"),
        ("projects", "shop"),
        ("root", "-----BEGIN X"),
    ];
    let with_recipients = |to| [&new[..], &[("to", to)]].concat();
    let page = save(&with_recipients("a@example.com, nobody")).await.refused("to", "\"nobody\" is not").page;
    assert!(!page.contains("CANARY"), "{page}");
    let recipients = "Ops Team <ops@example.com>, \"Doe, Jo\" <jo@example.com>\nteam@example.com";
    let page = save(&with_recipients(recipients)).await.done("The notification channel mail was added.").page;
    for text in ["rolled_back, failed for shop", "nothing sent yet", "smtp.example.com:465 (TLS)"] {
        assert!(page.contains(text), "{text} is not in {page}");
    }
    let added = channel(&cluster, "mail");
    assert_eq!(added.root_cert.as_deref(), Some("-----BEGIN X\n"));
    assert!(matches!(&added.receiver, Receiver::Email { security: MailSecurity::Tls, to, .. }
        if *to == ["Ops Team <ops@example.com>", "\"Doe, Jo\" <jo@example.com>", "team@example.com"]));

    let untouched = browser.fill(PAGE, "SaveChannel", &[("name", "mail")]).await;
    browser.send(&untouched).await.done("Nothing was changed");
    save(&[("host", "smtp.example.net")]).await.refused("password", "give the password again");
    save(&[("topics", "failed")]).await.done("mail was changed");
    let expected = NewChannel { topics: [Topic::Failed].into(), ..NewChannel::from(&added) };
    assert_eq!(NewChannel::from(&channel(&cluster, "mail")), expected);
    browser.send(&untouched).await.refused("", "has been changed meanwhile");
    save(&[("password", "new")]).await.asked("Replace the password of the channel mail").done("was changed");
    assert_eq!(secret(&cluster, "mail").password.as_deref(), Some("new"));
}

#[tokio::test]
async fn a_webhook_keeps_its_secrets() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let save = async |values: &[(&str, &str)]| {
        browser.submit(PAGE, "SaveChannel", &[&[("kind", "webhook")], values].concat()).await
    };
    let (name, url) = (("name", "hook"), ("url", "http://127.0.0.1/CANARY"));
    let page = save(&[name, url]).await.refused("allow_private", "add “Allow private addresses").page;
    assert!(page.contains("value=\"hook\"") && !page.contains("CANARY"), "{page}");
    let generated = save(&[name, url, ("allow_private", "on")]).await.secret();
    save(&[name, ("shown", ""), ("url", "https://example.com/")]).await.refused("name", "already exists");
    save(&[name, ("url", "https://example.com/new")]).await.asked("Replace the URL").done("hook was changed");
    let stored = secret(&cluster, "hook");
    assert_eq!(
        (stored.url.as_deref(), stored.signing_key),
        (Some("https://example.com/new"), Some(generated))
    );

    let own = format!("whsec_{}", "A".repeat(32));
    let values = [("name", "own"), ("url", "https://example.com/"), ("signing_secret", &own)];
    assert!(!save(&values).await.done("own was added").page.contains(&own));
    assert_eq!(secret(&cluster, "own").signing_key, Some(own));
    browser.submit(PAGE, "RemoveChannel", &[name]).await.asked("channel hook").done("hook was removed");
    assert!(cluster.log.state().notifications.channel("hook").is_none());
}

#[tokio::test]
async fn shows_notification_delivery_and_retry_status() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let slack = [("kind", "slack"), ("name", "team"), ("url", "https://hooks.slack.com/CANARY")];
    browser.submit(PAGE, "SaveChannel", &slack).await.done("team was added");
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
        let attempt = DeliveryAttempt { channel, notification, failure };
        cluster.write(Command::Notify(NotifyCommand::Attempted(vec![attempt]))).await;
    };
    let (outcome, ()) = tokio::join!(browser.submit(PAGE, "TestChannel", &[]), record_attempt(None));
    let page = outcome.done("The test message reached team.").page;
    assert!(page.contains("1 sent, the last at <time ") && page.contains("<small>Last delivery: "), "{page}");
    let retry_at = cluster.log.state().clock + 3_600_000;
    let failure = Some(DeliveryFailure { reason: "it answered 404".to_owned(), retry_at });
    let (outcome, ()) = tokio::join!(browser.submit(PAGE, "TestChannel", &[]), record_attempt(failure));
    let page = outcome.refused("", "The test message did not reach team: it answered 404").page;
    assert!(page.contains("not delivered</span> failing: it answered 404; 1 sent"), "{page}");
    // New notifications are queued until the failed delivery is retried, also across a change of the channel.
    deploy(&cluster.client(), "v1").await;
    assert!(browser.get(PAGE).await.text.contains("1 waiting, retrying in "));
    browser.submit(PAGE, "SaveChannel", &[("name", "team"), ("channel", "#ops")]).await.done("was changed");
    assert_eq!(channel(&cluster, "team").pending.len(), 1);
}
