//! Notification channels, with a real mail server and a receiver of webhooks.

use std::fs;

use serde_json::{Value, json};
use temps_tests::check;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;
use temps_tests::services::mail::{MailServer, TlsMode};
use temps_tests::services::webhook::WebhookReceiver;

use super::{check_page, settings};
use crate::walk::Walk;

const PAGE: &str = "/notifications";

pub(super) fn walk(cluster: &Cluster, walk: &Walk) -> Result {
    webhooks(cluster, walk)?;
    email(cluster, walk)?;
    ["hook", "chat", "mail"]
        .iter()
        .try_for_each(|name| cluster.cli().run(&["notifications", "rm", name]).map(drop))
}

fn read(cluster: &Cluster, name: &str) -> Result<Value> {
    settings(cluster, ("notifications", "notifications"), name, &["to", "projects", "events"])
}

fn webhooks(cluster: &Cluster, walk: &Walk) -> Result {
    let receiver = WebhookReceiver::start(cluster.host_ip())?;
    let url = format!("http://{}/a-secret-path", receiver.address);
    let check_delivery = |name| {
        let count = receiver.received_webhooks().len();
        cluster.cli().text(&["notifications", "test", name])?;
        check!(receiver.received_webhooks().len() > count, "the test of {name} did not arrive");
        Ok(())
    };
    for (kind, name, result) in [("webhook", "hook", "whsec_"), ("slack", "chat", "chat was added")] {
        walk.form("SaveChannel", PAGE)
            .having("kind", kind)
            .button("Add channel")
            .fill("name", name)
            .fill("url", &url)
            .fill("projects", "shop")
            .fill("allow_private", "on")
            .invalid("allow_private", "", "Allow private addresses")
            .shows(result)
            .reads_with(|| read(cluster, name))
            .expects(|channel| channel["projects"] == json!(["shop"]))
            .then(|| check_delivery(name))
            .undo(&["notifications", "rm", name])
            .run();
    }

    walk.form("SaveChannel", PAGE)
        .having("name", "hook")
        .fill("topics", "failed")
        .invalid("signing_secret", "not-a-signing-secret", "whsec_")
        .says("The notification channel hook was changed")
        .reads_with(|| read(cluster, "hook"))
        .expects(|channel| channel["events"] == json!(["failed"]) && channel["projects"] == json!(["shop"]))
        .then(|| check_delivery("hook"))
        .undo_with(|| add_again(cluster, &url))
        .run();

    walk.form("RemoveChannel", PAGE)
        .having("name", "hook")
        .asks("Remove the notification channel hook")
        .says("hook was removed")
        .reads_with(|| read(cluster, "hook"))
        .expects(Value::is_null)
        .undo_with(|| add_again(cluster, &url))
        .run();
    Ok(())
}

fn add_again(cluster: &Cluster, url: &str) -> Result {
    cluster.cli().run(&["notifications", "rm", "hook"])?;
    let add = ["notifications", "add", "--type", "webhook", "--name", "hook", "--allow-private", "-y"];
    cluster.cli().text(&[&add[..], &["--url", url, "-p", "shop"]].concat()).map(drop)
}

fn email(cluster: &Cluster, walk: &Walk) -> Result {
    let server = MailServer::start(cluster.root(), TlsMode::Starttls)?;
    walk.form("SaveChannel", PAGE)
        .having("kind", "email")
        .button("Add channel")
        .fill("name", "mail")
        .fill("host", "localhost")
        .fill("port", server.port.to_string())
        .fill("from", "Temps <alerts@example.com>")
        .fill("to", "Ops Team <ops@example.com>, a-rather-long-address-of-somebody-on-call@example.com")
        .fill("topics", "rolled_back")
        .fill("allow_private", "on")
        .fill("root", fs::read_to_string(&server.root_ca)?)
        .invalid("to", "Ops Team", "not a valid email address")
        .invalid("from", "Temps", "not a valid email address")
        .invalid("password", "a-password-without-user", "both a user and a password")
        .says("The notification channel mail was added")
        .reads_with(|| read(cluster, "mail"))
        .expects(|channel| channel["events"] == json!(["rolled_back"]))
        .undo(&["notifications", "rm", "mail"])
        .run();

    walk.form("TestChannel", PAGE)
        .having("name", "mail")
        .says("The test message reached mail")
        .shows("sent, the last at")
        .reads_with(|| Ok(server.received_messages()?.len().into()))
        .then(|| {
            let is_addressed =
                |mail: &String| mail.contains("Ops Team") && mail.contains("<ops@example.com>");
            let mails = server.received_messages()?;
            check!(mails.iter().all(is_addressed), "{mails:#?}");
            check_page(walk)
        })
        .run();
    Ok(())
}
