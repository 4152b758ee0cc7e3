//! Tests of the poller against mocks of GitHub and Bitbucket. The black-box tests add real git.

mod ageing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};
use temps_core::command::{Command, RepositoryCommand};
use temps_core::model::{CommitOutcome, Forge, Repository};
use temps_ledger::{Ledger, MemoryLedger, Proposal};
use tokio_util::sync::CancellationToken;

use super::poller::Poller;
use super::{CommitResult, GitClient, Origin, PendingCommit, RemoteRefs, RepositoryWatcher};
use crate::Duty;
use crate::forge::tests::{bitbucket_pull, connect, deploy, github_pull, respond, token};
use crate::mock::MockHttpServer;
use crate::testing::{HANG_TIMEOUT, bootstrap_ledger, seal, write};

/// Serves the branches `main` and `checkout`, or nothing if `main` is at `empty`. Fails to deploy `broken`,
/// refuses `invalid`, skips `skipped`, and deploys `delayed` only on request. Of several tags it chooses the first.
#[derive(Default)]
struct FakeGit {
    main: Mutex<String>,
    tags: Mutex<Vec<&'static str>>,
    deployed: Mutex<Vec<String>>,
}

#[async_trait]
impl GitClient for FakeGit {
    async fn heads(&self, origin: &Origin) -> Result<RemoteRefs, String> {
        let token = &origin.login.as_ref().unwrap().1;
        if token.starts_with("wrong") {
            return Err(format!("{token} is refused"));
        }
        let main = ("refs/heads/main".to_owned(), self.main.lock().clone());
        if main.1 == "empty" {
            return Ok(RemoteRefs::default());
        }
        let mut commits = BTreeMap::from([main, ("refs/heads/checkout".to_owned(), "6dcb09b".to_owned())]);
        commits.extend(self.tags.lock().iter().map(|tag| (format!("refs/tags/{tag}"), "t".to_owned())));
        Ok(RemoteRefs { commits, default_ref: Some("refs/heads/main".to_owned()) })
    }

    async fn passed_over_tags(
        &self,
        _: &Origin,
        _: &PendingCommit,
        tags: &[String],
    ) -> Result<BTreeMap<String, String>, String> {
        if tags.iter().any(|tag| tag.ends_with("-unreadable")) {
            return Err("the pack is cut off".to_owned());
        }
        Ok(tags.iter().skip(1).map(|tag| (tag.clone(), "another is newer".to_owned())).collect())
    }

    async fn deploy(&self, _: &Origin, commit: &PendingCommit) -> Result<CommitResult, String> {
        let (environment, is_skipped) = (Some("production".to_owned()), commit.commit == "skipped");
        if is_skipped || commit.commit == "invalid" {
            let outcome = CommitOutcome::NotDeployed { reason: "a secret is missing".to_owned() };
            return Ok(CommitResult { outcome, environment, is_skipped, warnings: Vec::new() });
        }
        if commit.commit == "broken" || commit.commit == "delayed" && !commit.is_requested {
            return Err("the disk is full".to_owned());
        }
        self.deployed.lock().push(format!("{} {}", commit.reference, commit.commit));
        Ok(CommitResult {
            outcome: CommitOutcome::Deployed { deployment: None },
            environment,
            is_skipped,
            warnings: Vec::new(),
        })
    }
}

struct Fixture {
    ledger: Arc<MemoryLedger>,
    git: Arc<FakeGit>,
}

impl Fixture {
    async fn new() -> Self {
        Self { ledger: bootstrap_ledger().await, git: Arc::default() }
    }

    async fn connect(&self, forge: Forge, mock: &MockHttpServer) -> Poller {
        write(&self.ledger, connect(forge, mock, &token("t0ken"))).await;
        Poller::new(self.ledger.clone(), self.git.clone(), &seal(), "shop", &self.repository())
    }

    fn repository(&self) -> Repository {
        self.ledger.state().repositories.values().next().unwrap().clone()
    }

    /// Polls with `main` at this commit, and returns what was deployed.
    async fn poll(&self, poller: &mut Poller, main: &str) -> Vec<String> {
        main.clone_into(&mut self.git.main.lock());
        poller.poll().await;
        std::mem::take(&mut *self.git.deployed.lock())
    }
}

#[tokio::test]
async fn each_part_of_a_poll_fails_on_its_own() {
    let api_status = Arc::new(AtomicU16::new(200));
    let status = Arc::clone(&api_status);
    let mock = MockHttpServer::start(move |_, _| match status.load(Ordering::Relaxed) {
        200 => (200, json!([github_pull(7, "ann")]).to_string()),
        status => (status, json!({ "message": "no" }).to_string()),
    })
    .await;
    let fixture = Fixture::new().await;
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    assert_eq!(fixture.poll(&mut poller, "broken").await, ["refs/pull/7 6dcb09b"]);
    assert_eq!(fixture.repository().problems["refs/heads/main"], "the disk is full");
    write(&fixture.ledger, deploy("a", Some(7))).await;

    api_status.store(403, Ordering::Relaxed);
    assert_eq!(fixture.poll(&mut poller, "m1").await, ["refs/heads/main m1"]);
    let repository = fixture.repository();
    assert_eq!(repository.problems.keys().collect::<Vec<_>>(), ["pull requests"]);
    assert!(repository.failure.is_none() && repository.pull_requests.contains_key(&7));
    let index = fixture.ledger.state().index;
    fixture.poll(&mut poller, "m1").await;
    assert_eq!(fixture.ledger.state().index, index, "the same result must not be written again");

    fixture.poll(&mut poller, "empty").await;
    assert!(fixture.repository().failure.unwrap().contains("no branches"));
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    assert!(fixture.poll(&mut poller, "m1").await.is_empty(), "a new token must not deploy the commit again");
    assert!(fixture.repository().processed_commits.contains_key("refs/pull/7"));

    write(
        &fixture.ledger,
        Command::Repositories(RepositoryCommand::Disconnect { project: "shop".to_owned() }),
    )
    .await;
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    assert_eq!(fixture.poll(&mut poller, "m2").await, ["refs/heads/main m2"]);
    assert!(fixture.repository().pull_requests.contains_key(&7), "the preview would be removed");

    api_status.store(200, Ordering::Relaxed);
    fixture.poll(&mut poller, "m2").await;
    assert!(fixture.repository().problems.is_empty());
}

#[tokio::test]
async fn deploys_branches_without_calling_a_rate_limited_api() {
    let mock =
        MockHttpServer::start_with_headers(|_| respond(403, &json!({}), &[("retry-after", "600")])).await;
    let fixture = Fixture::new().await;
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    for commit in ["m1", "m2", "m3"] {
        assert_eq!(fixture.poll(&mut poller, commit).await, [format!("refs/heads/main {commit}")]);
    }
    assert_eq!(mock.requests().len(), 1);
    assert!(fixture.repository().problems["pull requests"].contains("rate limit"));
}

#[tokio::test]
async fn asks_each_fork_for_approval_once() {
    let mock = MockHttpServer::start(|request, _| match request {
        _ if request.contains("/pulls") => {
            (200, (1..=7).map(|n| github_pull(n, "eve")).collect::<Value>().to_string())
        }
        "POST /api/v3/repos/ann/shop/issues/3/comments" => (403, json!({ "message": "locked" }).to_string()),
        _ => (200, "[]".to_owned()),
    })
    .await;
    let fixture = Fixture::new().await;
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    for expected_requests in [10, 14, 14] {
        fixture.poll(&mut poller, "m1").await;
        let requests = mock.requests();
        assert_eq!(requests.iter().filter(|(line, _)| line.contains("/comments")).count(), expected_requests);
    }
    assert!(fixture.repository().problems["comment on pull request 3"].contains("locked"));
}

#[tokio::test]
async fn explains_that_a_bitbucket_fork_gets_no_preview() {
    let mock = MockHttpServer::start(|request, _| match request.contains("/comments") {
        true => (200, json!({ "values": [] }).to_string()),
        false => (200, json!({ "values": [bitbucket_pull(1, "eve"), bitbucket_pull(2, "ann")] }).to_string()),
    })
    .await;
    let fixture = Fixture::new().await;
    let mut poller = fixture.connect(Forge::Bitbucket, &mock).await;
    assert_eq!(fixture.poll(&mut poller, "m1").await, ["refs/heads/main m1", "refs/pull/2 6dcb09b"]);
    let (line, body) = mock.requests().pop().unwrap();
    assert!(line.ends_with("/1/comments") && body.contains("push it to a branch"), "{line} {body}");
    let (project, commit) = ("shop".to_owned(), "6dcb09b".to_owned());
    let command = Command::Repositories(RepositoryCommand::Approve { project, pull_request: 1, commit });
    let reply = fixture.ledger.propose(Proposal { key: None, actor: "ann".to_owned(), command }).await;
    assert!(reply.unwrap().result().unwrap_err().to_string().contains("push it to a branch"));
}

#[tokio::test]
async fn polls_at_once_after_each_connect() {
    let (fixture, mock) = (Fixture::new().await, MockHttpServer::start(|_, _| (200, "[]".to_owned())).await);
    let watcher = RepositoryWatcher::new(fixture.ledger.clone(), seal(), fixture.git.clone());
    let task = tokio::spawn(watcher.run(CancellationToken::new()));
    for wrong_token in ["wrong 1", "wrong 2"] {
        write(&fixture.ledger, connect(Forge::Github, &mock, &token(wrong_token))).await;
        let mut changes = fixture.ledger.changes();
        let polled = changes.wait_for(|_| fixture.repository().failure.is_some());
        tokio::time::timeout(HANG_TIMEOUT, polled).await.unwrap().unwrap();
        assert_eq!(fixture.repository().failure.unwrap(), format!("{wrong_token} is refused"));
    }
    task.abort();
}

#[tokio::test]
async fn sync_and_connect_ask_git_to_retry_early() {
    let (fixture, mock) = (Fixture::new().await, MockHttpServer::start(|_, _| (200, "[]".to_owned())).await);
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    assert_eq!(fixture.poll(&mut poller, "delayed").await, ["refs/heads/main delayed"]);
    fixture.poll(&mut poller, "m1").await;
    assert!(fixture.poll(&mut poller, "delayed").await.is_empty());
    write(&fixture.ledger, Command::Repositories(RepositoryCommand::Poll { project: "shop".to_owned() }))
        .await;
    assert_eq!(fixture.poll(&mut poller, "delayed").await, ["refs/heads/main delayed"]);
}

#[tokio::test]
async fn deploys_only_the_chosen_tag() {
    let (fixture, mock) = (Fixture::new().await, MockHttpServer::start(|_, _| (200, "[]".to_owned())).await);
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    fixture.poll(&mut poller, "m1").await;
    fixture.git.tags.lock().extend(["v3.10.0", "v3.9.0"]);
    assert_eq!(fixture.poll(&mut poller, "m1").await, ["refs/tags/v3.10.0 t"]);
    assert!(fixture.poll(&mut poller, "m1").await.is_empty());
}

#[tokio::test]
async fn handles_tags_one_by_one_if_choosing_keeps_failing() {
    let (fixture, mock) = (Fixture::new().await, MockHttpServer::start(|_, _| (200, "[]".to_owned())).await);
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    fixture.poll(&mut poller, "m1").await;
    fixture.git.tags.lock().extend(["v1-unreadable", "v2"]);
    for _ in 0..3 {
        assert!(fixture.poll(&mut poller, "m1").await.is_empty());
    }
    assert!(fixture.poll(&mut poller, "m1").await.contains(&"refs/tags/v2 t".to_owned()));
}

#[tokio::test]
async fn new_url_deploys_neither_known_commits_nor_existing_tags() {
    let (fixture, mock) = (Fixture::new().await, MockHttpServer::start(|_, _| (200, "[]".to_owned())).await);
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    fixture.poll(&mut poller, "m1").await;
    for (suffixes, tag, expected) in [
        (&[".git"][..], "v1", vec!["refs/tags/v1 t"]),
        (&["-mistyped", ""], "v2", vec!["refs/tags/v2 t"]),
        (&["-renamed"], "v3", vec![]),
    ] {
        for suffix in suffixes {
            let mut command = connect(Forge::Github, &mock, &token("t0ken"));
            if let Command::Repositories(RepositoryCommand::Connect(request)) = &mut command {
                request.url.push_str(suffix);
            }
            write(&fixture.ledger, command).await;
        }
        fixture.git.tags.lock().push(tag);
        poller =
            Poller::new(fixture.ledger.clone(), fixture.git.clone(), &seal(), "shop", &fixture.repository());
        assert_eq!(fixture.poll(&mut poller, "m1").await, expected, "{suffixes:?}");
    }
}

#[tokio::test]
async fn refused_commit_gets_one_failure_status() {
    let (fixture, mock) = (Fixture::new().await, MockHttpServer::start(|_, _| (200, "[]".to_owned())).await);
    let mut poller = fixture.connect(Forge::Github, &mock).await;
    for commit in ["skipped", "invalid", "invalid"] {
        fixture.poll(&mut poller, commit).await;
    }
    let statuses: Vec<_> =
        mock.requests().into_iter().filter(|(line, _)| line.contains("/statuses/")).collect();
    assert_eq!(statuses.len(), 1, "{statuses:?}");
    let (line, body) = &statuses[0];
    assert!(line.ends_with("/invalid"), "{line}");
    for part in ["failure", "temps/shop (production)"] {
        assert!(body.contains(part), "{body}");
    }
    assert!(!body.contains("a secret is missing"), "{body}");
}
