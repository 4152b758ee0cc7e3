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
    requests.map(|(line, body)| (line, serde_json::from_str(&body).unwrap_or_default())).collect()
}

fn account(forge: Forge, name: &str) -> Value {
    match forge {
        Forge::Gitlab => json!({ "username": name }),
        Forge::Bitbucket => json!({ "uuid": format!("{{{name}}}"), "display_name": "Ann" }),
        _ => json!({ "login": name }),
    }
}

fn comment(forge: Forge, id: u64, author: &str, text: &str) -> Value {
    let author = account(forge, author);
    match forge {
        Forge::Gitlab => json!({ "id": id, "author": author, "body": text }),
        Forge::Bitbucket => json!({ "id": id, "user": author, "content": { "raw": text } }),
        _ => json!({ "id": id, "user": author, "body": text }),
    }
}

fn comment_page(forge: Forge, comments: &[Value], next: Option<&str>) -> Value {
    if forge == Forge::Bitbucket { json!({ "values": comments, "next": next }) } else { json!(comments) }
}

#[tokio::test]
async fn sets_the_status_and_updates_a_comment_on_a_later_page() {
    for (forge, repository, status, state, edit) in [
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
                Some(_) => return respond(200, &json!([]), &[]),
                None if request.line.ends_with("/user") => return respond(200, &account(forge, "ann"), &[]),
                None => return respond(200, &gitlab_pull(42, "ann"), &[]),
            };
            let link = next.map_or(String::new(), |next| format!("<{next}>; rel=\"next\""));
            let page = comment_page(forge, &[comment(forge, id, "ann", text)], next);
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
        assert_eq!(writes[1].0, edit.replace(' ', &format!(" {repository}/")));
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
        let body = match request.split_once("/shop/").map_or("user", |(_, path)| path) {
            "user" => account(Forge::Github, "ann"),
            "deployments?environment=shop+%28pr-42%29&per_page=20" => {
                json!([{ "id": 3 }, { "id": 2 }, { "id": 1 }])
            }
            "deployments/3/statuses?per_page=1" => json!([{ "state": "failure" }]),
            "deployments/2/statuses?per_page=1" => json!([{ "state": "success" }]),
            "deployments/1/statuses?per_page=1" => json!([{ "state": "inactive" }]),
            _ => json!([comment(Forge::Github, 7, "ann", "**Preview of shop**\n\nCommit 1234567 is live.")]),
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
async fn ignores_a_strangers_comments_with_the_same_heading() {
    for forge in [Forge::Github, Forge::Gitlab, Forge::Forgejo, Forge::Bitbucket] {
        // Whether the token may look up its account, the author of comment 7, and the expected writes.
        for (has_lookup, author, expected) in [
            (true, "ann", &["edit 7"][..]),
            (true, "eve", &["POST"][..]),
            (false, "ann", &["POST", "DELETE 9", "edit 7"][..]),
            (false, "eve", &["POST"][..]),
        ] {
            let mock = MockHttpServer::start(move |request, _| {
                let body = match (request.ends_with("/user"), request.starts_with("GET")) {
                    (true, _) if has_lookup => account(forge, "ann"),
                    (true, _) => return (403, json!({ "message": "Forbidden" }).to_string()),
                    (false, true) => {
                        let copies =
                            (1..7).map(|id| comment(forge, id, "eve", "**Preview of shop**\n\nHello"));
                        let last = comment(forge, 7, author, "**Preview of shop**\n\nOutdated");
                        comment_page(forge, &copies.chain([last]).collect::<Vec<_>>(), None)
                    }
                    (false, false) => comment(forge, 9, "ann", ""),
                };
                (200, body.to_string())
            })
            .await;
            client(forge, &mock, &token("t0ken")).await.upsert_comment("shop", 1, "Hello").await.unwrap();
            let describe = |(line, _): (String, Value)| {
                let id = line.rsplit('/').next().unwrap();
                match line.split(' ').next().unwrap() {
                    "POST" => "POST".to_owned(),
                    "DELETE" => format!("DELETE {id}"),
                    _ => format!("edit {id}"),
                }
            };
            let writes: Vec<_> = writes(&mock).into_iter().map(describe).collect();
            assert_eq!(writes, expected, "{forge:?} {has_lookup} {author}");
        }
    }
}
