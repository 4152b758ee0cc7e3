//! Webhook and email notifications.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, node, with_cluster};
use temps_tests::error::Result;
use temps_tests::services::mail::{MailServer, TlsMode};
use temps_tests::services::webhook::{Webhook, WebhookReceiver};
use temps_tests::{check, check_eq, wait};

/// How long a notification may take on a busy machine, including a leader failover.
const TIMEOUT: Duration = Duration::from_secs(60);

fn find_channel(cluster: &Cluster, name: &str) -> Result<Value> {
    let listing = cluster.cli().json(&["notifications", "list"])?;
    let channels = listing["notifications"].as_array().cloned().unwrap_or_default();
    Ok(channels.into_iter().find(|channel| channel["name"] == name).unwrap_or_default())
}

/// Returns the bodies of the webhooks about `topic`, keyed by webhook ID.
fn bodies_by_id<'a>(webhooks: &'a [Webhook], topic: &str) -> BTreeMap<&'a str, &'a Value> {
    let topic_webhooks = webhooks.iter().filter(|webhook| webhook.body["topic"] == topic);
    topic_webhooks.map(|webhook| (webhook.id.as_str(), &webhook.body)).collect()
}

/// Every deployment is reported, even if the leader dies during it. Duplicate deliveries share an ID, and an
/// unreachable receiver does not delay other receivers.
#[test]
#[ignore = "slow"]
fn delivers_webhooks_despite_leader_changes_and_dead_receiver() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let receiver = WebhookReceiver::start(cluster.host_ip())?;
        let [unused_address] = node::free_addresses()?;
        cluster.cli().text(&["projects", "create", "told"])?;
        for (name, url) in [
            ("dead", format!("http://{unused_address}/CANARY")),
            ("hook", format!("http://{}/CANARY", receiver.address)),
        ] {
            let add_args = [
                "notifications",
                "add",
                "--type",
                "webhook",
                "--name",
                name,
                "--url",
                &url,
                "--allow-private",
                "-y",
            ];
            let output = cluster.cli().run(&[&add_args[..], &["-p", "told"]].concat())?;
            check!(output.code == 0 && output.stdout.starts_with("whsec_"), "{output:#?}");
            check!(output.stderr.contains("warning: --webhook-url"), "{output:#?}");
        }
        for version in ["v1", "v2", "v3"] {
            let number = cluster.deploy_detached(&App::named("told", version)?)?;
            let leader = cluster.leader()?;
            cluster.nodes[leader].kill()?;
            cluster.await_finished(number, TIMEOUT)?;
            cluster.heal()?;
        }
        let (output, deployment) = cluster.deploy(&App::named("told", "v4")?.env("NEVER_HEALTHY", "1")?)?;
        check_eq!(output.code, 3, "{output:#?}");
        wait::until("all notifications to arrive", TIMEOUT, || {
            let webhooks = receiver.received_webhooks();
            bodies_by_id(&webhooks, "started").len() == 4
                && bodies_by_id(&webhooks, "succeeded").len() == 3
                && bodies_by_id(&webhooks, "rolled_back").len() == 1
        })?;
        let webhooks = receiver.received_webhooks();
        let mut bodies = BTreeMap::new();
        for webhook in &webhooks {
            check!(webhook.signature.starts_with("v1,"), "{webhook:?}");
            let first_body = bodies.entry(webhook.id.clone()).or_insert_with(|| webhook.body.clone());
            check_eq!(*first_body, webhook.body, "webhooks with the same ID have the same body");
        }
        check_eq!(bodies.len(), 8, "{webhooks:#?}");
        let rollback_body =
            bodies_by_id(&webhooks, "rolled_back").into_values().next().cloned().unwrap_or_default();
        check_eq!(rollback_body["deployment"]["number"], deployment.number, "{rollback_body}");
        check_eq!(rollback_body["project"], "told", "{rollback_body}");
        let reason = &rollback_body["deployment"]["reason"];
        check!(reason.as_str().is_some_and(|text| !text.is_empty()), "{rollback_body}");

        let dead_channel = find_channel(cluster, "dead")?;
        check!(dead_channel["pending"] == 8 && dead_channel["failing"].as_u64() > Some(0), "{dead_channel}");
        let output = cluster.cli().run(&["notifications", "test", "dead"])?;
        check!(output.code == 1 && output.stdout.contains("cannot connect"), "{output:#?}");
        let output = cluster.cli().run(&["notifications", "test", "hook"])?;
        check_eq!(output.code, 0, "{output:#?}");
        // Without `--allow-private`, private addresses are refused.
        let url = format!("https://{}/", receiver.address);
        cluster.cli().text(&[
            "notifications",
            "add",
            "--type",
            "webhook",
            "--name",
            "inside",
            "--url",
            &url,
        ])?;
        let output = cluster.cli().run(&["notifications", "test", "inside"])?;
        check!(output.code == 1 && output.stdout.contains("not a public address"), "{output:#?}");

        let listing = cluster.cli().text(&["notifications", "list"])?;
        check!(!listing.contains("CANARY"), "{listing}");
        for node in &cluster.nodes {
            check!(
                !std::fs::read_to_string(node.log_path())?.contains("CANARY"),
                "{} logged the URL",
                node.name
            );
        }
        for name in ["dead", "hook", "inside"] {
            cluster.cli().text(&["notifications", "rm", name])?;
        }
        check_eq!(
            cluster.cli().run(&["notifications", "rm", "hook"])?.code,
            1,
            "exit code for a removed channel"
        );
        Ok(())
    })
}

#[test]
#[ignore = "needs aiosmtpd"]
fn delivers_notifications_by_email() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        for (name, mode, security) in
            [("tls", TlsMode::Tls, "tls"), ("starttls", TlsMode::Starttls, "starttls")]
        {
            let server = MailServer::start(cluster.root(), mode)?;
            let (port, root_ca) = (server.port.to_string(), server.root_ca.to_string_lossy());
            let add_args = [
                "notifications",
                "add",
                "--type",
                "email",
                "--name",
                name,
                "--smtp-host",
                "localhost",
                "--smtp-port",
                &port,
                "--smtp-security",
                security,
                "--from",
                "Temps <alerts@example.com>",
                "--to",
                "team@example.com,ops@example.com",
                "--allow-private",
                "--root",
                &root_ca,
            ];
            cluster.cli().text(&add_args)?;
            let output = cluster.cli().run(&["notifications", "test", name])?;
            check_eq!(output.code, 0, "{output:#?}");
            let mails = server.received_messages()?;
            check_eq!(mails.len(), 1, "{mails:#?}");
            for part in [
                "Subject: [temps] Test notification for",
                "From: ",
                "alerts@example.com",
                "Auto-Submitted: auto-generated",
                "Message-ID: <n",
                "MIME-Version: 1.0",
                "Content-Type: text/plain; charset=utf-8",
            ] {
                check!(mails[0].contains(part), "{part}: {}", mails[0]);
            }
            // Without `--root`, the server's certificate is untrusted.
            let untrusted_channel = format!("{name}-stranger");
            let mut add_args = add_args[..add_args.len() - 2].to_vec();
            if let Some(i) = add_args.iter().position(|arg| *arg == "--name") {
                add_args[i + 1] = &untrusted_channel;
            }
            cluster.cli().text(&add_args)?;
            let output = cluster.cli().run(&["notifications", "test", &untrusted_channel])?;
            check!(output.code == 1 && output.stdout.contains("mail server localhost"), "{output:#?}");
            check_eq!(server.received_messages()?.len(), 1, "no mail is sent to an untrusted server");
            cluster.cli().text(&["notifications", "rm", name])?;
            cluster.cli().text(&["notifications", "rm", &untrusted_channel])?;
        }
        Ok(())
    })
}
