//! Tests for connected repositories, their webhooks and the previews page.

use temps_core::command::{Command, Lifecycle, RepositoryCommand};
use temps_core::model::PullRequest;
use temps_ledger::Ledger;
use temps_wire::proto::{ConnectRepositoryRequest, ConnectRepositoryResponse};
use tokio::time::timeout;

use super::super::cluster::{Cluster, deploy, deploy_request};
use super::super::http::{TestRequest, send};
use super::lists::{DashboardUser, assert_contains};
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
    let user = DashboardUser::sign_in(&cluster).await;
    let page = user.page("/previews").await;
    assert_contains(
        &page,
        &["Pull request 7 of shop comes from a fork", &format!("commit <code>{commit}</code>")],
    );
    assert_contains(&page, &["https://github.com/ann/shop"]);
    assert!(!page.contains("<script>alert"), "untrusted text is escaped");
    let fields = [("project", "shop"), ("number", "7"), ("commit", commit.as_str())];
    assert_contains(
        &user.submit_and_follow("/previews/approve", &fields).await,
        &["The pull request is being built."],
    );
    let state = cluster.log.state();
    assert!(state.repositories.values().next().unwrap().pull_requests[&7].may_build());
    assert_contains(
        &user.submit_and_follow("/previews/disconnect", &fields[..1]).await,
        &["No repositories are connected."],
    );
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
    let user = DashboardUser::sign_in(&cluster).await;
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
        &user.page("/previews").await,
        &["GitHub App 123", "not checked yet", "branch main", "the disk is full"],
    );
}
