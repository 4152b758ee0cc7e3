//! Repositories with very many tags, and tokens that expire.

use std::ops::Range;

use serde_json::json;
use temps_core::model::{CommitOutcome, Forge, Repository};
use temps_ledger::Ledger;

use super::{Fixture, MockHttpServer, Poller, respond, seal};

fn add_tags(fixture: &Fixture, numbers: Range<usize>) {
    fixture.git.tags.lock().extend(numbers.map(|n| &*format!("v{n}").leak()));
}

async fn empty_api() -> MockHttpServer {
    MockHttpServer::start(|_, _| (200, "[]".to_owned())).await
}

#[tokio::test]
async fn only_new_tags_deploy_however_many_there_are() {
    let (fixture, mock) = (Fixture::new().await, empty_api().await);
    let mut poller = fixture.connect(Forge::Git, &mock).await;
    add_tags(&fixture, 1..1_999);
    assert_eq!(fixture.poll(&mut poller, "m1").await, ["refs/heads/main m1"]);
    for n in 1_999..2_003 {
        add_tags(&fixture, n..n + 1);
        assert_eq!(fixture.poll(&mut poller, "m1").await, [format!("refs/tags/v{n} t")]);
    }
    add_tags(&fixture, 2_003..10_000);
    assert_eq!(fixture.poll(&mut poller, "m2").await, ["refs/heads/main m2"]);
    let records = fixture.repository().processed_commits;
    assert!(records.len() < Repository::MAX_REFS);
    assert!(
        matches!(&records["refs/tags/v9999"].outcome, CommitOutcome::NotDeployed { reason } if reason.contains("7997"))
    );

    let mut poller = fixture.connect(Forge::Git, &mock).await;
    add_tags(&fixture, 0..1);
    assert_eq!(fixture.poll(&mut poller, "m2").await, ["refs/tags/v0 t"]);
    let index = fixture.ledger.state().index;
    assert!(fixture.poll(&mut poller, "m2").await.is_empty());
    assert_eq!(fixture.ledger.state().index, index, "an idle poll writes nothing");

    fixture.git.tags.lock().truncate(1);
    assert!(fixture.poll(&mut poller, "m2").await.is_empty());
    assert_eq!(fixture.repository().archived_refs.len(), 1);
}

#[tokio::test]
async fn default_branch_deploys_while_other_refs_are_ignored() {
    let (fixture, mock) = (Fixture::new().await, empty_api().await);
    fixture.connect(Forge::Git, &mock).await;
    let ledger = fixture.ledger.clone();
    let mut poller = Poller::new(ledger, fixture.git.clone(), &seal(), "shop", &fixture.repository());
    add_tags(&fixture, 0..temps_core::model::Repository::MAX_LISTED_REFS);
    assert_eq!(fixture.poll(&mut poller, "m1").await, ["refs/heads/main m1"]);
    assert!(poller.problems["branches and tags"].contains("delete some"));
    fixture.git.tags.lock().truncate(3);
    assert_eq!(fixture.poll(&mut poller, "m2").await, ["refs/heads/main m2"]);
    assert!(poller.problems.is_empty());
}

#[tokio::test]
async fn tags_that_an_older_version_refused_do_not_deploy_after_the_upgrade() {
    let (fixture, mock) = (Fixture::new().await, empty_api().await);
    let mut poller = fixture.connect(Forge::Git, &mock).await;
    fixture.poll(&mut poller, "m1").await;
    poller.record_failure("the repository has more than 2000 branches and tags; delete some").await;
    add_tags(&fixture, 0..5);
    assert_eq!(fixture.poll(&mut poller, "m2").await, ["refs/heads/main m2"]);
    add_tags(&fixture, 5..6);
    assert_eq!(fixture.poll(&mut poller, "m2").await, ["refs/tags/v5 t"]);
}

#[tokio::test]
async fn records_when_a_github_token_expires() {
    let now = jiff::Timestamp::now().strftime("%Y-%m-%d %H:%M:%S UTC").to_string();
    let fixture = Fixture::new().await;
    for (header, expected) in [
        ("2100-01-01 00:00:00 UTC", Some(4_102_444_800_000)),
        ("soon", None),
        ("2100-01-01 05:00:00 +0500", Some(4_102_444_800_000)),
        (now.as_str(), None),
    ] {
        let value = header.to_owned();
        let mock = MockHttpServer::start_with_headers(move |_| {
            respond(200, &json!([]), &[("github-authentication-token-expiration", &value)])
        })
        .await;
        fixture.poll(&mut fixture.connect(Forge::Github, &mock).await, "m1").await;
        assert_eq!((fixture.repository().token_expires_at, mock.requests().len()), (expected, 1), "{header}");
    }
}

#[tokio::test]
async fn asks_gitlab_once_and_ignores_its_refusal() {
    for (status, expected) in [(200, Some(4_102_444_800_000)), (403, None), (429, None)] {
        let is_lookup = |line: &str| line.contains("/api/v4/personal_access_tokens/self");
        let mock = MockHttpServer::start(move |line, _| {
            if is_lookup(line) {
                (status, json!({ "expires_at": "2100-01-01" }).to_string())
            } else {
                (200, "[]".to_owned())
            }
        })
        .await;
        let fixture = Fixture::new().await;
        let mut poller = fixture.connect(Forge::Gitlab, &mock).await;
        fixture.poll(&mut poller, "m1").await;
        assert_eq!(fixture.poll(&mut poller, "m2").await, ["refs/heads/main m2"]);
        let repository = fixture.repository();
        assert_eq!((repository.token_expires_at, repository.problems.len()), (expected, 0));
        assert_eq!(mock.requests().iter().filter(|(line, _)| is_lookup(line)).count(), 1);
    }
}
