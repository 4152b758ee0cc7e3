//! Tests for connected repositories, their webhooks and the previews page.

use temps_core::command::{Command, Lifecycle, RepositoryCommand};
use temps_core::model::PullRequest;
use temps_ledger::Ledger;
use temps_wire::proto::{ConnectRepositoryRequest, ConnectRepositoryResponse};
use tokio::time::timeout;

use super::super::cluster::{Cluster, deploy, deploy_request};
use super::super::http::{TestRequest, send};
use super::Browser;
use super::forms::Outcome;
use super::text::assert_contains;
use crate::auth::caller::Caller;
use crate::operations::Operations;
use crate::tests::timers::HANG_TIMEOUT;

async fn connect_repository(cluster: &Cluster) -> ConnectRepositoryResponse {
    cluster.create_project("shop").await;
    let request = ConnectRepositoryRequest {
        project: "shop".to_owned(),
        url: "git@github.com:ann/shop".to_owned(),
        token: "CANARY".to_owned(),
        ..ConnectRepositoryRequest::default()
    };
    let call = |mut api: temps_wire::client::Api| {
        let request = request.clone();
        async move { api.connect_repository(request).await }
    };
    cluster.client().call(call).await.unwrap()
}

#[tokio::test]
async fn webhook_with_valid_secret_triggers_poll() {
    let cluster = Cluster::start(1).await;
    let connection = connect_repository(&cluster).await;
    assert_eq!((connection.forge.as_str(), connection.webhook_path.as_str()), ("github", "/hooks/shop"));
    let poll_request_count = || cluster.log.state().repositories.values().next().unwrap().poll_requests;
    let send_webhook = async |path: &str, secret: &str| {
        let headers = [("x-gitlab-token", secret)];
        let body = Some("{}".into());
        let request = TestRequest { token: None, method: "POST", path, body, headers: &headers };
        send(&cluster, request).await.status
    };
    assert_eq!(send_webhook("/hooks/shop", "wrong").await, 403);
    assert_eq!(send_webhook("/hooks/nobody", &connection.webhook_secret).await, 403);
    assert_eq!(poll_request_count(), 0);
    assert_eq!(send_webhook("/hooks/shop", &connection.webhook_secret).await, 202);
    assert_eq!(poll_request_count(), 1);
    for _ in 0..5 {
        assert_eq!(send_webhook("/hooks/shop", &connection.webhook_secret).await, 202);
    }
    assert!(poll_request_count() < 6, "a burst of webhooks must not trigger a poll for each");
    let mut changes = cluster.log.changes();
    let postponed_poll = changes.wait_for(|_| poll_request_count() > 1);
    timeout(HANG_TIMEOUT, postponed_poll).await.expect("the later webhooks were dropped").unwrap();
    assert!(connection.webhook_url.ends_with("/hooks/shop") && !connection.webhook_url.contains("NODE"));
    let state = format!("{:?}", cluster.log.state());
    assert!(
        !state.contains("CANARY") && !state.contains(&connection.webhook_secret),
        "secrets must be stored encrypted"
    );
}

#[tokio::test]
async fn fork_pull_request_waits_for_approval() {
    let cluster = Cluster::start(1).await;
    connect_repository(&cluster).await;
    let commit = "1a2b3c4d".repeat(5);
    let pull_request = PullRequest {
        title: "<script>alert(1)</script>".to_owned(),
        author: "eve".to_owned(),
        branch: "checkout".to_owned(),
        commit: commit.clone(),
        reference: "refs/pull/7/head".to_owned(),
        fork: true,
        approved_commit: None,
    };
    let poll_result = RepositoryCommand::Polled {
        project: "shop".to_owned(),
        heads: Ok([("refs/heads/main".to_owned(), commit.clone())].into()),
        initial_branch: None,
        pull_requests: [(7, pull_request)].into(),
    };
    cluster.write(Command::Repositories(poll_result)).await;
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get("/previews").await.text;
    assert_contains(
        &page,
        &["Pull request 7 of shop comes from a fork", &format!("commit <code>{commit}</code>")],
    );
    assert_contains(&page, &["https://github.com/ann/shop"]);
    assert!(!page.contains("<script>alert"), "untrusted text is escaped");
    let outcome = browser.submit("/previews", "ApprovePreview", &[("commit", &commit)]).await;
    outcome.done("of pull request 7 of shop will be built.");
    let state = cluster.log.state();
    assert!(state.repositories.values().next().unwrap().pull_requests[&7].may_build());
    browser.submit("/previews", "SyncRepository", &[]).await.done("checking the repository of shop");
    let outcome = browser.submit("/previews", "DisconnectRepository", &[]).await;
    let outcome = outcome.asked("Stop deploying shop from https://github.com/ann/shop").done("disconnected");
    assert_contains(&outcome.page, &["No repositories are connected."]);
}

#[tokio::test]
async fn a_refused_connection_shows_no_credentials() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let browser = Browser::sign_in(&cluster).await;
    for (url, field, message, kept) in [
        ("https://ann:CANARY@github.com/ann/shop", "url", "credentials", "https://github.com/ann/shop"),
        ("https://github.com", "url", "not a repository URL", "https://github.com"),
        ("git.example.com/ann/shop", "forge", "cannot detect", "git.example.com/ann/shop"),
        ("http://github.com/ann/shop", "allow_private", "https://", "http://github.com/ann/shop"),
    ] {
        let outcome =
            browser.submit("/previews", "SaveRepository", &[("url", url), ("token", "CANARY")]).await;
        let page = outcome.refused(field, message).page;
        assert!(page.contains(&format!("value=\"{kept}\"")) && !page.contains("CANARY"), "{page}");
    }
    let values = [("url", "github.com/ann/shop"), ("token", "CANARY")];
    save(&cluster, &browser, &values, Some("no access")).await.refused("token", "cannot be read: no access");
    assert!(cluster.log.state().repositories.is_empty());
    let outdated = browser.fill("/previews", "SaveRepository", &values).await;
    assert!(save(&cluster, &browser, &values, None).await.secret().contains("/hooks/shop"));
    browser.send(&outdated).await.refused("", "has been changed meanwhile");
}

#[tokio::test]
async fn a_repository_is_changed_from_its_stored_values() {
    let cluster = Cluster::start(1).await;
    connect_repository(&cluster).await;
    let browser = Browser::sign_in(&cluster).await;
    let save = async |values: &[(&str, &str)]| save(&cluster, &browser, values, None).await;
    let stored = || cluster.log.state().repositories.values().next().unwrap().clone();
    let before = stored();
    save(&[]).await.done("Nothing was changed");
    assert_eq!(stored(), before);
    let outcome = save(&[("directory", "web")]).await.asked("from the directory /web");
    outcome.asked("admin connected this repository").done("The repository of shop was changed.");
    assert_eq!((stored().directory, stored().url), ("web".to_owned(), before.url));
    save(&[("directory", "")]).await.done("was changed");
    assert_eq!(stored().directory, "");
    let url = ("url", "https://github.com/ann/blog");
    save(&[url]).await.refused("token", "give the token");
    save(&[url, ("token", "new")]).await.asked("instead of https://github.com/ann/shop").done("was changed");
    let app = [("app_id", "123"), ("app_key", "-----BEGIN RSA PRIVATE KEY-----")];
    save(&app).await.asked("Replace the credentials").done("was changed");
    assert_eq!(stored().app_id.as_deref(), Some("123"));
    save(&[("token", "again")]).await.done("was changed");
    assert_eq!((stored().app_id, stored().url.as_str()), (None, url.1));
    // The token for another server does not go to the API of the old one.
    save(&[("api", "https://api.old.example"), ("token", "old")]).await.done("was changed");
    assert!(stored().api_url.is_some());
    let moved = [("url", "https://gitlab.com/ann/shop"), ("token", "new")];
    save(&moved).await.asked("This is another server").done("was changed");
    assert_eq!((stored().api_url, stored().forge.as_str()), (None, "gitlab"));
}

#[tokio::test]
async fn repository_does_not_start_a_stopped_environment() {
    let cluster = Cluster::start(1).await;
    connect_repository(&cluster).await;
    deploy(&cluster.client(), "v1").await;
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    cluster.write(Command::Lifecycle(Lifecycle::Stop { project, environment })).await;
    let caller = Caller::for_repository(cluster.log.state().project("shop").unwrap().id, "shop");
    let error =
        Operations::deploy(&cluster.nodes[0].context, caller, deploy_request("v1")).await.unwrap_err();
    assert!(error.message().contains("shop (production) is stopped"), "{error}");
    deploy(&cluster.client(), "v2").await;
}

#[tokio::test]
async fn connects_an_app_and_shows_its_problems() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let browser = Browser::sign_in(&cluster).await;
    let request = ConnectRepositoryRequest {
        project: "shop".to_owned(),
        url: "acme.ghe.com/ann/shop".to_owned(),
        app_id: "123".to_owned(),
        app_key: "-----BEGIN RSA PRIVATE KEY-----\nCANARY\n".to_owned(),
        ..ConnectRepositoryRequest::default()
    };
    let client = cluster.client();
    let connect = async |request| client.send(&request, temps_wire::client::Api::connect_repository).await;
    for (bad_request, expected) in [
        (ConnectRepositoryRequest { forge: "gitlab".to_owned(), ..request.clone() }, "only GitHub"),
        (ConnectRepositoryRequest { app_id: String::new(), ..request.clone() }, "the app ID"),
        (ConnectRepositoryRequest { app_key: "secret".to_owned(), ..request.clone() }, "PEM"),
        (ConnectRepositoryRequest { token: "token".to_owned(), ..request.clone() }, "needs no token"),
        (ConnectRepositoryRequest { api: "api/v3".to_owned(), ..request.clone() }, "the API address"),
        (ConnectRepositoryRequest { api: "http://example.com".to_owned(), ..request.clone() }, "https://"),
    ] {
        let error = connect(bad_request).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    connect(request).await.unwrap();
    assert!(!serde_json::to_string(&cluster.log.state().repositories).unwrap().contains("CANARY"));
    let problems = [("refs/heads/main".to_owned(), "the disk is full".to_owned())].into();
    cluster
        .write(Command::Repositories(RepositoryCommand::SetProblems { project: "shop".to_owned(), problems }))
        .await;
    assert_contains(
        &browser.get("/previews").await.text,
        &["GitHub App 123", "not checked yet", "branch main", "the disk is full"],
    );
}

/// Submits a repository's form, and meanwhile records the result of its first poll, as the leader would.
async fn save(
    cluster: &Cluster,
    browser: &Browser<'_>,
    values: &[(&str, &str)],
    failure: Option<&str>,
) -> Outcome {
    let mut changes = cluster.log.changes();
    let leader = async {
        while changes.changed().await.is_ok() {
            if cluster.log.state().repositories.values().any(|r| !r.refs_listed && r.failure.is_none()) {
                let result = RepositoryCommand::Polled {
                    project: "shop".to_owned(),
                    heads: failure.map_or_else(|| Ok([].into()), |reason| Err(reason.to_owned())),
                    initial_branch: None,
                    pull_requests: [].into(),
                };
                cluster.write(Command::Repositories(result)).await;
            }
        }
    };
    tokio::select! {
        outcome = Box::pin(browser.submit("/previews", "SaveRepository", values)) => outcome,
        () = leader => panic!("the log has closed"),
    }
}
