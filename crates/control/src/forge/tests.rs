//! Tests against mocks of GitHub, GitLab and Bitbucket, whose responses follow their API documentation. The
//! black-box tests cover Gitea with the real server.

mod app;
mod reports;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use temps_core::command::{Command, NewRepository, RepositoryCommand};
use temps_core::model::{Artifact, Commit, Forge, PreviewRules, ProcessSpec, RepositorySecret, Source, Spec};
use temps_core::previews::environment_name;
use temps_identity::seal::CHANNEL_PURPOSE;
use temps_ledger::Ledger;

use super::ForgeClient;
use crate::mock::{MockHttpServer, MockResponse};
use crate::testing::{bootstrap_ledger, seal, write};

pub(crate) const GITHUB_REPO: &str = "/api/v3/repos/ann/shop";

pub(crate) fn token(token: &str) -> RepositorySecret {
    RepositorySecret { token: Some(token.to_owned()), ..RepositorySecret::default() }
}

/// Connects `ann/shop` on the mock to the project `shop`.
pub(crate) fn connect(forge: Forge, mock: &MockHttpServer, secret: &RepositorySecret) -> Command {
    Command::Repositories(RepositoryCommand::Connect(NewRepository {
        project: "shop".to_owned(),
        forge,
        url: format!("{}/ann/shop", mock.url),
        directory: String::new(),
        secret: seal().seal(CHANNEL_PURPOSE, &serde_json::to_string(secret).unwrap()).unwrap(),
        api_url: None,
        app_id: secret.app_key.as_ref().map(|_| "123".to_owned()),
        root_cert: None,
        allow_private: true,
        basis: None,
    }))
}

/// Deploys `commit` to the preview of a pull request, or else to production.
pub(crate) fn deploy(commit: &str, pull_request: Option<u64>) -> Command {
    let web = ProcessSpec { command: "./web".to_owned(), http: true, instances: 1, ..ProcessSpec::default() };
    let branch = if pull_request.is_some() { "checkout" } else { "main" }.to_owned();
    let rules = PreviewRules {
        branch: branch.clone(),
        pull_request,
        from_repository: true,
        limit: 9,
        ..PreviewRules::default()
    };
    Command::Deploy {
        project: "shop".to_owned(),
        environment: pull_request.map_or("production".to_owned(), |_| environment_name("", pull_request)),
        source: Source::Bundle { bundle: Artifact::bundle(commit.repeat(64), 1_000) },
        spec: Spec {
            processes: [("web".to_owned(), web)].into(),
            commit: Some(Commit { hash: commit.repeat(40), reference: branch, ..Commit::default() }),
            preview: pull_request.map(|_| rules),
            ..Spec::default()
        },
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    }
}

pub(crate) fn respond(status: u16, body: &Value, headers: &[(&'static str, &str)]) -> MockResponse {
    let headers = headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    MockResponse { status, headers, body: if body.is_null() { String::new() } else { body.to_string() } }
}

/// An open pull request from the branch `checkout` of `OWNER/shop`.
pub(crate) fn github_pull(number: u64, owner: &str) -> Value {
    json!({ "number": number, "state": "open", "title": "New checkout", "user": { "login": owner },
        "head": { "ref": "checkout", "sha": "6dcb09b", "repo": { "full_name": format!("{owner}/shop"),
                  "clone_url": format!("https://github.com/{owner}/shop.git") } },
        "base": { "ref": "main", "repo": { "full_name": "ann/shop" } } })
}

/// An open pull request from the branch `checkout` of `OWNER/shop`.
pub(crate) fn bitbucket_pull(number: u64, owner: &str) -> Value {
    json!({ "id": number, "state": "OPEN", "title": "New checkout", "author": { "display_name": owner },
        "source": { "branch": { "name": "checkout" }, "commit": { "hash": "6dcb09b" },
                    "repository": { "full_name": format!("{owner}/shop") } },
        "destination": { "repository": { "full_name": "ann/shop" } } })
}

fn gitlab_pull(number: u64, owner: &str) -> Value {
    json!({ "id": 900, "iid": number, "state": "opened", "title": "New checkout", "author": { "username": owner },
        "source_branch": "checkout", "sha": "6dcb09b", "target_project_id": 2,
        "source_project_id": if owner == "ann" { 2 } else { 3 } })
}

async fn client(forge: Forge, mock: &MockHttpServer, secret: &RepositorySecret) -> ForgeClient {
    let ledger = bootstrap_ledger().await;
    write(&ledger, connect(forge, mock, secret)).await;
    ForgeClient::open(&seal(), ledger.state().repositories.values().next().unwrap()).unwrap()
}

async fn open_numbers(client: &ForgeClient, with_preview: &[u64]) -> Result<Vec<u64>, String> {
    let listing = client.pull_requests(&with_preview.iter().copied().collect()).await;
    listing.error.map_or(Ok(listing.open.into_keys().collect()), Err)
}

#[tokio::test]
async fn follows_paging_links_but_never_to_another_origin() {
    let other = MockHttpServer::start(|_, _| (200, "[]".to_owned())).await;
    for forge in [Forge::Github, Forge::Gitlab, Forge::Bitbucket] {
        let other_url = other.url.clone();
        let mock = MockHttpServer::start_with_headers(move |request| {
            let host = request.headers["host"].to_str().unwrap();
            let (number, owner, next) = match request.line.split_once('?').unwrap() {
                ("GET /by-id", "page=2") => (2, "eve", Some(format!("{other_url}/elsewhere?page=3"))),
                ("GET /by-id", "page=3") => (3, "ann", None),
                _ => (1, "ann", Some(format!("http://{host}/by-id?page=2"))),
            };
            let link = next.as_ref().map_or(String::new(), |url| format!("<{url}>; rel=\"next\", "));
            let link = format!("</by-id?page=3>; rel=\"last\", {link}</by-id?page=1>; rel=\"first\"");
            match forge {
                Forge::Github => respond(200, &json!([github_pull(number, owner)]), &[("link", &link)]),
                Forge::Gitlab => respond(200, &json!([gitlab_pull(number, owner)]), &[("link", &link)]),
                _ => respond(200, &json!({ "values": [bitbucket_pull(number, owner)], "next": next }), &[]),
            }
        })
        .await;
        let listing = client(forge, &mock, &token("t0ken")).await.pull_requests(&BTreeSet::new()).await;
        let pulls: Vec<_> = listing
            .open
            .iter()
            .map(|(n, p)| format!("{n} {} {} {} {}", p.author, p.branch, p.commit, p.fork))
            .collect();
        let expected =
            ["1 ann checkout 6dcb09b false", "2 eve checkout 6dcb09b true", "3 ann checkout 6dcb09b false"];
        assert_eq!(pulls, expected, "{forge:?}: {:?}", listing.error);
        assert_eq!(listing.fork_urls.contains_key(&2), forge == Forge::Github);
    }
    assert_eq!(other.requests(), []);
}

#[tokio::test]
async fn follows_redirects_but_never_to_another_origin() {
    let other = MockHttpServer::start(|_, _| (200, "[]".to_owned())).await;
    for (location, expected) in [
        ("/repositories/7/pulls", "Ok([4])"),
        (other.url.as_str(), "another server"),
        ("/loop", "more than 5 times"),
    ] {
        let location = location.to_owned();
        let mock = MockHttpServer::start_with_headers(move |request| match request.line.as_str() {
            "GET /repositories/7/pulls" => respond(200, &json!([github_pull(4, "ann")]), &[]),
            _ => respond(301, &json!({ "message": "Moved Permanently" }), &[("location", &location)]),
        })
        .await;
        let result = open_numbers(&client(Forge::Github, &mock, &token("t0ken")).await, &[]).await;
        assert!(format!("{result:?}").contains(expected), "{result:?}");
    }
    assert_eq!(other.requests(), []);
}

#[tokio::test]
async fn asks_for_a_previewed_pull_request_that_the_pages_lack() {
    let mock = MockHttpServer::start_with_headers(|request| match request.line.rsplit('/').next().unwrap() {
        "pulls?page=2" => respond(200, &json!([]), &[]),
        "1" => respond(200, &github_pull(1, "ann"), &[]),
        "2" => respond(200, &json!({ "number": 2, "state": "closed" }), &[]),
        "3" => respond(404, &json!({ "message": "Not Found" }), &[]),
        "4" => respond(502, &Value::Null, &[]),
        _ => respond(200, &json!([github_pull(9, "ann")]), &[("link", "<?page=2>; rel=\"next\"")]),
    })
    .await;
    let client = client(Forge::Github, &mock, &token("t0ken")).await;
    assert_eq!(open_numbers(&client, &[1, 2, 3]).await, Ok(vec![1, 9]));
    assert!(open_numbers(&client, &[4]).await.unwrap_err().contains("502"));
}

#[tokio::test]
async fn losing_access_during_a_listing_closes_no_pull_request() {
    let has_access = AtomicBool::new(true);
    let mock = MockHttpServer::start_with_headers(move |_| {
        if has_access.swap(false, Ordering::Relaxed) {
            respond(200, &json!([]), &[])
        } else {
            respond(404, &json!({ "message": "Not Found" }), &[])
        }
    })
    .await;
    assert!(open_numbers(&client(Forge::Github, &mock, &token("t0ken")).await, &[1]).await.is_err());
}

#[tokio::test]
async fn distinguishes_disabled_pull_requests_from_missing_access() {
    for (forge, status, repository, is_disabled) in [
        (Forge::Github, 404, json!({ "has_pull_requests": false }), true),
        (Forge::Github, 404, json!({ "has_pull_requests": true }), false),
        (Forge::Gitlab, 403, json!({ "merge_requests_access_level": "disabled" }), true),
        (Forge::Gitlab, 403, json!({ "merge_requests_access_level": "private" }), false),
    ] {
        let mock = MockHttpServer::start(move |request, _| match request.ends_with("shop") {
            true => (200, repository.to_string()),
            false => (status, json!({ "message": "not for t0ken" }).to_string()),
        })
        .await;
        let client = client(forge, &mock, &token("t0ken")).await;
        match open_numbers(&client, &[]).await {
            Ok(numbers) => assert!(is_disabled && numbers.is_empty()),
            Err(error) => assert!(!is_disabled && error.contains("not for ***"), "{error}"),
        }
        let error = open_numbers(&client, &[1]).await.expect_err("the preview would be removed");
        assert_eq!(error.contains("switched off"), is_disabled, "{error}");
    }
}

#[tokio::test]
async fn reuses_an_unchanged_page() {
    let is_sent = AtomicBool::new(false);
    let mock =
        MockHttpServer::start_with_headers(move |request| match request.headers.get("if-none-match") {
            Some(etag) if etag == "W/\"a\"" => respond(304, &Value::Null, &[]),
            _ if is_sent.swap(true, Ordering::Relaxed) => respond(500, &Value::Null, &[]),
            _ => respond(200, &json!([github_pull(4, "ann")]), &[("etag", "W/\"a\"")]),
        })
        .await;
    let client = client(Forge::Github, &mock, &token("t0ken")).await;
    for _ in 0..3 {
        assert_eq!(open_numbers(&client, &[]).await, Ok(vec![4]));
    }
}

#[tokio::test]
async fn sends_bitbucket_the_right_login_for_each_kind_of_token() {
    let mock = MockHttpServer::start_with_headers(|request| {
        let owner = request.headers["authorization"].to_str().unwrap();
        respond(200, &json!({ "values": [bitbucket_pull(1, owner)] }), &[])
    })
    .await;
    for (user, git_user, authorization) in [
        (None, "x-token-auth", "Bearer t"),
        (Some("x-token-auth"), "x-token-auth", "Bearer t"),
        (Some("a@b"), "x-bitbucket-api-token-auth", "Basic YUBiOnQ="),
        (Some("ann"), "ann", "Basic YW5uOnQ="),
    ] {
        let secret = RepositorySecret { user: user.map(str::to_owned), ..token("t") };
        let client = client(Forge::Bitbucket, &mock, &secret).await;
        assert_eq!(client.git_login().await.unwrap(), Some((git_user.to_owned(), "t".to_owned())));
        assert_eq!(client.pull_requests(&BTreeSet::new()).await.open[&1].author, authorization);
    }
}
