//! Tests of statuses, comments and deployment records.

use serde_json::{Value, json};
use temps_core::model::{DeploymentId, DeploymentSnapshot, Forge, Notification, Phase, Topic};

use super::{GITHUB_REPO, client, gitlab_pull, respond, token};
use crate::mock::MockHttpServer;

fn notification(topic: Topic, project: &str, pull_request: Option<u64>) -> Notification {
    let snapshot = DeploymentSnapshot {
        number: DeploymentId(3),
        phase: Phase::Succeeded,
        reason: String::new(),
        commit: "6dcb09b".to_owned(),
        pull_request,
        url: "https://preview.example.com/".to_owned(),
    };
    Notification {
        topic,
        wall_time: 0,
        created_at: 0,
        project: project.to_owned(),
        environment: pull_request.map_or("production".to_owned(), |number| format!("pr-{number}")),
        deployment: Some(snapshot),
        title: "Deployed".to_owned(),
        details: Vec::new(),
    }
}

/// Returns the request lines and bodies of everything but reads.
fn writes(mock: &MockHttpServer) -> Vec<(String, Value)> {
    let requests = mock.requests().into_iter().filter(|(line, _)| !line.starts_with("GET"));
    requests.map(|(line, body)| (line, serde_json::from_str(&body).unwrap())).collect()
}

#[tokio::test]
async fn sets_the_status_and_updates_a_comment_on_a_later_page() {
    for (forge, repository, status, state, comment) in [
        (Forge::Github, GITHUB_REPO, "statuses/6dcb09b", "success", "PATCH issues/comments/7"),
        (
            Forge::Gitlab,
            "/api/v4/projects/ann%2Fshop",
            "statuses/6dcb09b",
            "success",
            "PUT merge_requests/42/notes/7",
        ),
        (
            Forge::Bitbucket,
            "/2.0/repositories/ann/shop",
            "commit/6dcb09b/statuses/build",
            "SUCCESSFUL",
            "PUT pullrequests/42/comments/7",
        ),
    ] {
        let mock = MockHttpServer::start_with_headers(move |request| {
            let (id, text, next) = match request.line.split_once('?') {
                Some((_, "page=2")) => (7, "**Preview of shop**\n\nCommit 1234567 is live.", None),
                Some((path, _)) if !path.contains("deployments") => (6, "Nice!", Some("?page=2")),
                _ => return respond(200, &gitlab_pull(42, "ann"), &[]),
            };
            let link = next.map_or(String::new(), |next| format!("<{next}>; rel=\"next\""));
            let page = match forge {
                Forge::Bitbucket => {
                    json!({ "values": [{ "id": id, "content": { "raw": text } }], "next": next })
                }
                _ => json!([{ "id": id, "body": text }]),
            };
            respond(200, &page, &[("link", &link)])
        })
        .await;
        let client = client(forge, &mock, &token("t0ken")).await;
        client.report(&notification(Topic::Succeeded, "shop", Some(42)), None).await.unwrap();
        let writes = writes(&mock);
        assert_eq!(
            (&writes[0].0, &writes[0].1["state"]),
            (&format!("POST {repository}/{status}"), &json!(state))
        );
        assert_eq!(writes[1].0, comment.replace(' ', &format!(" {repository}/")));
        assert!(writes[1].1.to_string().contains("live at https://preview.example.com/"), "{writes:?}");
    }
}

#[tokio::test]
async fn names_the_ref_for_gitlab_and_comments_although_the_status_is_refused() {
    let mock = MockHttpServer::start(|request, _| match request.rsplit('/').next().unwrap() {
        "1" => (200, gitlab_pull(1, "ann").to_string()),
        "2" => (200, gitlab_pull(2, "eve").to_string()),
        "6dcb09b" => (403, json!({ "message": "403 Forbidden" }).to_string()),
        _ => (200, "[]".to_owned()),
    })
    .await;
    let client = client(Forge::Gitlab, &mock, &token("t0ken")).await;
    for number in [None, Some(1), Some(2)] {
        let result = client.report(&notification(Topic::Succeeded, "shop", number), Some("main")).await;
        assert!(result.unwrap_err().is_refusal());
    }
    let writes = writes(&mock);
    let refs: Vec<_> = writes.iter().map(|(_, body)| body["ref"].as_str().unwrap_or("a comment")).collect();
    assert_eq!(refs, ["main", "checkout", "a comment", "refs/merge-requests/2/head", "a comment"]);
}

#[tokio::test]
async fn gives_each_environment_its_own_bitbucket_key() {
    let mock = MockHttpServer::start(|_, _| (200, json!({ "values": [] }).to_string())).await;
    let client = client(Forge::Bitbucket, &mock, &token("t0ken")).await;
    for number in [None, Some(1)] {
        client.report(&notification(Topic::Started, &"a".repeat(40), number), None).await.unwrap();
    }
    let writes = writes(&mock);
    let keys: Vec<_> = writes.iter().filter_map(|(_, body)| body["key"].as_str()).collect();
    assert!(keys[0] != keys[1] && keys.iter().all(|key| key.len() <= 40), "{keys:?}");
}

#[tokio::test]
async fn marks_a_removed_preview_as_inactive_on_github() {
    let mock = MockHttpServer::start(|request, _| {
        let body = match request.split_once("/shop/").unwrap().1 {
            "deployments?environment=shop+%28pr-42%29&per_page=20" => {
                json!([{ "id": 3 }, { "id": 2 }, { "id": 1 }])
            }
            "deployments/3/statuses?per_page=1" => json!([{ "state": "failure" }]),
            "deployments/2/statuses?per_page=1" => json!([{ "state": "success" }]),
            "deployments/1/statuses?per_page=1" => json!([{ "state": "inactive" }]),
            _ => json!([{ "id": 7, "body": "**Preview of shop**\n\nCommit 1234567 is live." }]),
        };
        (200, body.to_string())
    })
    .await;
    let client = client(Forge::Github, &mock, &token("t0ken")).await;
    client.report(&notification(Topic::PreviewRemoved, "shop", Some(42)), None).await.unwrap();
    let retired =
        |id| (format!("POST {GITHUB_REPO}/deployments/{id}/statuses"), json!({ "state": "inactive" }));
    let comment = json!({ "body": "**Preview of shop**\n\nThe preview was removed." });
    assert_eq!(
        writes(&mock),
        [retired(2), retired(3), (format!("PATCH {GITHUB_REPO}/issues/comments/7"), comment)]
    );
}

#[tokio::test]
async fn skips_a_strangers_comment_with_the_same_heading() {
    let mock = MockHttpServer::start(|request, _| match request.rsplit('/').next().unwrap() {
        "5" => (403, json!({ "message": "403 Forbidden" }).to_string()),
        _ => (200, json!([9, 7, 5].map(|id| json!({ "id": id, "body": "**Preview of shop**" }))).to_string()),
    })
    .await;
    client(Forge::Gitlab, &mock, &token("t0ken")).await.upsert_comment("shop", 1, "Hello").await.unwrap();
    let writes = writes(&mock);
    assert!(writes.len() == 2 && writes[1].0.ends_with("/notes/7"), "{writes:?}");
}
