//! Tests of the notifier against a mock of GitHub.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use temps_core::command::{Action, Command, DeliveryAttempt, DeliveryFailure, Lifecycle, NotifyCommand};
use temps_core::model::{Channel, DeploymentId, Forge, Phase};
use temps_ledger::{Ledger, MemoryLedger};
use tokio_util::sync::CancellationToken;

use crate::forge::tests::{connect, deploy, respond, token};
use crate::mock::MockHttpServer;
use crate::testing::{HANG_TIMEOUT, bootstrap_ledger, seal, write};
use crate::{Duty, Notifier};

async fn plan(ledger: &MemoryLedger, action: Action) {
    write(ledger, Command::Plan { revision: ledger.state().revision, actions: vec![action] }).await;
}

async fn succeed(ledger: &MemoryLedger, command: Command) {
    write(ledger, command).await;
    let deployment = DeploymentId(ledger.state().last_ids.deployment);
    plan(ledger, Action::Begin { deployment }).await;
    plan(ledger, Action::End { deployment, phase: Phase::Succeeded }).await;
}

/// Runs a notifier until the forge's channel satisfies `is_done`.
async fn notify_until(ledger: &Arc<impl Ledger>, is_done: impl Fn(&Channel) -> bool) -> Channel {
    let channel = || ledger.state().notifications.channels.values().next().unwrap().clone();
    let notifier = Notifier::new(ledger.clone(), seal(), "abc".to_owned());
    let mut changes = ledger.changes();
    tokio::select! {
        () = notifier.run(CancellationToken::new()) => panic!("the notifier stopped"),
        () = tokio::time::sleep(HANG_TIMEOUT) => panic!("timed out: {:?}", channel()),
        _ = changes.wait_for(|_| is_done(&channel())) => {}
    }
    channel()
}

/// Returns `field` of each request whose line contains `part`.
fn sent(mock: &MockHttpServer, part: &str, field: &str) -> Vec<String> {
    let bodies = mock.requests().into_iter().filter(|(line, _)| line.contains(part));
    let bodies = bodies.filter_map(|(_, body)| serde_json::from_str::<Value>(&body).ok());
    bodies.map(|body| body[field].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn reports_stay_in_order_after_a_failure_and_end_with_the_removal() {
    let has_failed = AtomicBool::new(false);
    let mock = MockHttpServer::start(move |_, _| match has_failed.swap(true, Ordering::Relaxed) {
        false => (404, "404 page not found".to_owned()),
        true => (200, "[]".to_owned()),
    })
    .await;
    let ledger = bootstrap_ledger().await;
    write(&ledger, connect(Forge::Github, &mock, &token("t0ken"))).await;
    succeed(&ledger, deploy("a", Some(42))).await;
    let environment = ledger.state().environment("shop", "pr-42").unwrap().id;
    let removal = Lifecycle::Remove { project: "shop".to_owned(), environment: Some("pr-42".to_owned()) };
    write(&ledger, Command::Lifecycle(removal)).await;
    plan(&ledger, Action::DeleteEnvironment { environment }).await;
    notify_until(&ledger, |channel| channel.pending.is_empty()).await;
    assert_eq!(sent(&mock, "/statuses/a", "state"), ["pending", "pending", "success"]);
    let comments = sent(&mock, "/comments", "body");
    let expected = ["is being deployed", "is live", "was removed"];
    assert!(
        comments.len() == 3 && comments.iter().zip(expected).all(|(c, part)| c.contains(part)),
        "{comments:?}"
    );
}

#[tokio::test]
async fn refused_status_is_shown_and_not_retried() {
    let mock = MockHttpServer::start(|request, _| match request.contains("/statuses/a") {
        true => (403, json!({ "message": "Resource not accessible by integration" }).to_string()),
        false => (200, "[]".to_owned()),
    })
    .await;
    let ledger = bootstrap_ledger().await;
    write(&ledger, connect(Forge::Github, &mock, &token("t0ken"))).await;
    succeed(&ledger, deploy("a", None)).await;
    succeed(&ledger, deploy("b", Some(42))).await;
    let channel = notify_until(&ledger, |channel| channel.pending.is_empty()).await;
    assert_eq!(sent(&mock, "/statuses/a", "state"), ["pending", "success"]);
    assert!(channel.refusals.len() == 1 && channel.refusals["production"].contains("lacks permission"));
    succeed(&ledger, deploy("c", None)).await;
    notify_until(&ledger, |channel| channel.refusals.is_empty()).await;
}

#[tokio::test]
async fn waiting_statuses_are_sent_with_a_new_token() {
    let mock = MockHttpServer::start_with_headers(|request| {
        match request.headers["authorization"] == "Bearer new" {
            true => respond(201, &json!({}), &[]),
            false => respond(401, &json!({ "message": "Bad credentials" }), &[]),
        }
    })
    .await;
    let ledger = bootstrap_ledger().await;
    write(&ledger, connect(Forge::Github, &mock, &token("expired"))).await;
    succeed(&ledger, deploy("a", None)).await;
    notify_until(&ledger, |channel| channel.last_failure.is_some()).await;
    write(&ledger, connect(Forge::Github, &mock, &token("new"))).await;
    assert_eq!(notify_until(&ledger, |channel| channel.pending.is_empty()).await.sent_count, 2);
}

#[tokio::test]
async fn report_that_keeps_failing_gives_way_to_later_ones() {
    let mock =
        MockHttpServer::start(|_, body| (if body.contains("pending") { 500 } else { 201 }, String::new()))
            .await;
    let ledger = bootstrap_ledger().await;
    write(&ledger, connect(Forge::Github, &mock, &token("t0ken"))).await;
    succeed(&ledger, deploy("a", None)).await;
    let state = ledger.state();
    let attempt = DeliveryAttempt {
        channel: *state.notifications.channels.keys().next().unwrap(),
        notification: *state.notifications.queue.keys().next().unwrap(),
        failure: Some(DeliveryFailure { reason: "500".to_owned(), retry_at: 0 }),
    };
    write(&ledger, Command::Notify(NotifyCommand::Attempted(vec![attempt; 8]))).await;
    notify_until(&ledger, |channel| channel.pending.is_empty()).await;
    assert_eq!(sent(&mock, "/statuses/a", "state"), ["pending", "success"]);
}

#[tokio::test]
async fn deployment_record_is_retried_after_an_outage_and_its_refusal_is_shown() {
    let has_failed = AtomicBool::new(false);
    let mock = MockHttpServer::start(move |request, _| match request.ends_with("/deployments") {
        true if has_failed.swap(true, Ordering::Relaxed) => (403, json!({ "message": "no" }).to_string()),
        true => (502, String::new()),
        false => (200, "[]".to_owned()),
    })
    .await;
    let ledger = bootstrap_ledger().await;
    write(&ledger, connect(Forge::Github, &mock, &token("t0ken"))).await;
    succeed(&ledger, deploy("a", None)).await;
    let channel = notify_until(&ledger, |channel| channel.pending.is_empty()).await;
    assert_eq!(sent(&mock, "/deployments", "ref").len(), 2);
    assert!(channel.refusals["production"].contains("deployment record: the token lacks permission"));
}
