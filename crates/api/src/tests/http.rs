use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use temps_core::command::Command;
use temps_core::model::{DeploymentId, Role, Source};
use temps_identity::CLUSTER_DNS_NAME;
use temps_identity::tls::pinned_client_config;
use temps_identity::token::ApiToken;
use temps_ledger::Ledger;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::cluster::{Cluster, deploy, digest};
use crate::operations::ROLES;

pub(super) struct TestRequest<'a> {
    pub(super) token: Option<&'a str>,
    pub(super) method: &'a str,
    pub(super) path: &'a str,
    pub(super) body: Option<Bytes>,
    pub(super) headers: &'a [(&'a str, &'a str)],
}

pub(super) struct TestResponse {
    pub(super) status: u16,
    pub(super) content_type: String,
    pub(super) text: String,
    pub(super) bytes: Bytes,
    pub(super) headers: http::HeaderMap,
}

impl TestResponse {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }
}

/// Sends a request over HTTP/1.1, like a client without HTTP/2 support.
pub(super) async fn send(cluster: &Cluster, request: TestRequest<'_>) -> TestResponse {
    let response = send_to_node(cluster, 0, request).await;
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    let content_type = response
        .headers()
        .get("content-type")
        .map_or("", |content_type| content_type.to_str().unwrap())
        .to_owned();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    TestResponse { status, content_type, text, bytes, headers }
}

/// Sends a request to one node and returns as soon as the response headers arrive.
pub(super) async fn send_to_node(
    cluster: &Cluster,
    node: usize,
    params: TestRequest<'_>,
) -> http::Response<Incoming> {
    let mut tls_config = (*pinned_client_config(cluster.admin_token.fingerprint()).unwrap()).clone();
    tls_config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let tcp_stream = TcpStream::connect(&cluster.nodes[node].address).await.unwrap();
    let name = rustls_pki_types::ServerName::try_from(CLUSTER_DNS_NAME).unwrap();
    let tls_stream = TlsConnector::from(Arc::new(tls_config)).connect(name, tcp_stream).await.unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(tls_stream)).await.unwrap();
    tokio::spawn(connection);
    let mut request =
        http::Request::builder().method(params.method).uri(params.path).header("host", CLUSTER_DNS_NAME);
    if let Some(token) = params.token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    for (name, value) in params.headers {
        request = request.header(*name, *value);
    }
    if params.body.is_some() && !params.headers.iter().any(|(name, _)| *name == "content-type") {
        request = request.header("content-type", "application/json");
    }
    let request = request.body(Full::new(params.body.unwrap_or_default())).unwrap();
    sender.send_request(request).await.unwrap()
}

async fn send_as_admin(cluster: &Cluster, method: &str, path: &str, body: Option<Value>) -> TestResponse {
    let token = cluster.admin_token.reveal();
    let body = body.map(|body| Bytes::from(body.to_string()));
    send(cluster, TestRequest { token: Some(&token), method, path, body, headers: &[] }).await
}

/// Asserts that `response` is an `application/problem+json` error with `status` and a detail that contains
/// `expected`.
fn assert_problem(response: &TestResponse, status: u16, expected: &str) {
    assert_eq!(
        (response.status, response.content_type.as_str()),
        (status, "application/problem+json"),
        "{}",
        response.text
    );
    let problem = response.json();
    assert_eq!(problem["status"], json!(status));
    assert!(problem["detail"].as_str().unwrap().contains(expected), "{expected:?} is not in {problem}");
}

#[tokio::test]
async fn http_api_covers_every_grpc_operation() {
    let cluster = Cluster::start(1).await;
    let document = send_as_admin(&cluster, "GET", "/api/openapi.json", None).await.json();
    let mut documented_operations = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            documented_operations.push(operation["operationId"].as_str().unwrap().to_owned());
            // Every documented operation has a route.
            let url = path.replace(['{', '}'], "");
            let response = send_as_admin(&cluster, &method.to_uppercase(), &url, None).await;
            assert_ne!(response.status, 405, "{method} {path}");
            assert!(!response.text.contains("there is no endpoint /api"), "{method} {path}");
        }
    }
    documented_operations.sort();
    // A deployment's preview has its comparison. Pushes over HTTP use git's own protocol, and only the CLI
    // can make a delta.
    let names = ROLES.iter().map(|(name, _)| (*name).to_owned()).filter(|name| {
        !["compare_deploy", "push", "get_bundle_base", "put_bundle_delta"].contains(&name.as_str())
    });
    let mut operations: Vec<_> = names.collect();
    operations.sort();
    assert_eq!(documented_operations, operations);
}

#[tokio::test]
async fn reads_and_writes_over_http() {
    let cluster = Cluster::start(1).await;
    let token = cluster.admin_token.reveal();
    let idempotency_header = [("idempotency-key", "k1")];
    let mut responses = Vec::new();
    for _ in 0..2 {
        let body = Some(json!({ "name": "ci", "role": "deployer" }).to_string().into());
        let request = TestRequest {
            token: Some(&token),
            method: "POST",
            path: "/api/v1/tokens",
            body,
            headers: &idempotency_header,
        };
        responses.push(send(&cluster, request).await.json());
    }
    assert_eq!(responses[0], responses[1], "the same key returns the same token");
    let new_token = responses[0]["token"].as_str().unwrap();
    let project = json!({ "name": "shop" });
    let (token, path) = (Some(new_token), "/api/v1/projects");
    let request =
        TestRequest { token, method: "POST", path, body: Some(project.to_string().into()), headers: &[] };
    let response = send(&cluster, request).await;
    assert_eq!((response.status, response.text.as_str()), (200, r#"{"no_change":false}"#));
    // Reusing a key for a different operation does not replay the earlier result.
    let cancel_request = TestRequest {
        token,
        method: "POST",
        path: "/api/v1/deployments/7/cancel",
        body: None,
        headers: &idempotency_header,
    };
    assert_problem(&send(&cluster, cancel_request).await, 404, "#7");
    let listing = send_as_admin(&cluster, "GET", "/api/v1/projects", None).await.json();
    assert_eq!(listing, json!({ "names": ["shop"] }));

    let url = "/api/v1/projects/shop/environments/production/variables";
    let patch_body = json!({ "set": { "COLOUR": "blue" } });
    assert_eq!(send_as_admin(&cluster, "PATCH", url, Some(patch_body)).await.status, 200);
    let names = send_as_admin(&cluster, "GET", url, None).await.json();
    assert_eq!(names, json!({ "variables": { "COLOUR": "" } }));
    let values = send_as_admin(&cluster, "GET", &format!("{url}?values=true"), None).await.json();
    assert_eq!(values, json!({ "variables": { "COLOUR": "blue" } }));

    let url = "/api/v1/projects/shop/environments/production/settings";
    let patch_body = json!({ "set": { "health.path": "/up" }, "unset": ["deploy.deadline"] });
    let response = send_as_admin(&cluster, "PATCH", url, Some(patch_body)).await.json();
    assert_eq!(response, json!({ "no_change": false, "deployment": null }));
    let settings = send_as_admin(&cluster, "GET", url, None).await.json();
    assert_eq!(
        (&settings["settings"][0]["key"], &settings["settings"][0]["value"]),
        (&json!("health.path"), &json!("/up"))
    );
    assert_problem(&send_as_admin(&cluster, "POST", "/api/v1/deployments/7/redeploy", None).await, 404, "#7");

    let cordon_response = send_as_admin(&cluster, "POST", "/api/v1/nodes/1/cordon", None).await;
    assert_eq!(cordon_response.json(), json!({ "no_change": false }));
    let nodes = send_as_admin(&cluster, "GET", "/api/v1/nodes", None).await.json();
    assert_eq!(nodes["nodes"][0]["cordoned"], json!(true));
}

#[tokio::test]
async fn invalid_requests_get_problem_responses() {
    let cluster = Cluster::start(1).await;
    let get = async |path: &str| send_as_admin(&cluster, "GET", path, None).await;
    assert_problem(&get("/api/v1/nothing").await, 404, "/api/openapi.json");
    assert_problem(
        &send_as_admin(&cluster, "DELETE", "/api/v1/projects", None).await,
        405,
        "does not support DELETE",
    );
    assert_problem(&get("/api/v1/deployments/seven").await, 400, "invalid digit");
    assert_problem(&get("/api/v1/deployments/7").await, 404, "#7");
    assert_problem(&get("/api/v1/deployments?colour=blue").await, 400, "colour");
    assert_problem(&get("/api/v1/deployments?limit=1&limit=2").await, 400, "limit");
    assert_problem(&get("/api/v1/projects/a%20b/environments/production/variables").await, 404, "a b");
    let post = async |path: &str, body: Value| send_as_admin(&cluster, "POST", path, Some(body)).await;
    assert_problem(&post("/api/v1/projects", json!({ "nam": "shop" })).await, 400, "nam");
    assert_problem(&post("/api/v1/projects", json!({ "name": 7 })).await, 400, "expected a string");
    assert_problem(&post("/api/v1/projects", json!([])).await, 400, "a JSON object");
    assert_problem(&post("/api/v1/deployments/x/cancel", json!({})).await, 400, "must be a number");
    assert_problem(
        &post("/api/v1/deployments/7/cancel", json!({ "deployment": 8 })).await,
        400,
        "is a path parameter",
    );
    assert_problem(&post("/api/v1/deployments/7/cancel?now=1", json!({})).await, 400, "takes no query");
    let url = "/api/v1/projects/shop/environments/production/deployments";
    assert_problem(&post(url, json!({})).await, 400, "has no release to take defaults from");
    let many_values = json!({ "settings": vec![json!({ "a": 1 }); 25_000] });
    assert_problem(&post(url, many_values).await, 400, "more than 50000 JSON values");
    let long_text = json!({ "settings": "\",[".repeat(100_000) });
    assert_problem(&post(url, long_text).await, 400, "the settings cannot be parsed");

    let admin_token = cluster.admin_token.reveal();
    let plain_text_request = TestRequest {
        token: Some(&admin_token),
        method: "POST",
        path: "/api/v1/projects",
        body: Some(json!({ "name": "shop" }).to_string().into()),
        headers: &[("content-type", "text/plain")],
    };
    assert_problem(&send(&cluster, plain_text_request).await, 400, "application/json");

    let viewer_token = ApiToken::random(cluster.admin_token.fingerprint());
    cluster.register_token("eve", &viewer_token, Role::Viewer).await;
    let viewer_token = viewer_token.reveal();
    let create_request = |token| TestRequest {
        token,
        method: "POST",
        path: "/api/v1/projects",
        body: Some(json!({ "name": "shop" }).to_string().into()),
        headers: &[],
    };
    assert_problem(&send(&cluster, create_request(None)).await, 401, "temps login");
    assert_problem(&send(&cluster, create_request(Some("nonsense"))).await, 401, "token");
    assert_problem(&send(&cluster, create_request(Some(&viewer_token))).await, 403, "needs a deployer");
    let deploy_request = TestRequest { path: url, body: None, ..create_request(Some(&viewer_token)) };
    assert_problem(&send(&cluster, deploy_request).await, 403, "deploying needs a deployer");
    // An unauthenticated caller cannot learn whether a resource exists.
    let anonymous_request = TestRequest {
        token: None,
        method: "POST",
        path: url,
        body: Some(Bytes::from_static(b"{}")),
        headers: &[],
    };
    assert_problem(&send(&cluster, anonymous_request).await, 401, "temps login");
}

#[tokio::test]
async fn uploads_and_deploys_bundle_over_http() {
    let cluster = Cluster::start(1).await;
    let content = "a bundle".repeat(1000);
    let bundle_digest = digest(&content);
    let token = cluster.admin_token.reveal();
    let path = format!("/api/v1/bundles/{bundle_digest}");
    let put_request = |token, content: &[u8]| TestRequest {
        token,
        method: "PUT",
        path: &path,
        body: Some(Bytes::copy_from_slice(content)),
        headers: &[("content-type", "application/octet-stream")],
    };
    assert_problem(&send(&cluster, put_request(None, content.as_bytes())).await, 401, "temps login");
    assert_problem(&send(&cluster, put_request(Some(&token), b"another")).await, 400, "declared digest");
    assert_eq!(send_as_admin(&cluster, "GET", &path, None).await.json(), json!({ "stored": false }));
    let upload_response = send(&cluster, put_request(Some(&token), content.as_bytes())).await;
    assert_eq!(upload_response.json(), json!({ "nodes": ["node-1"] }));
    assert_eq!(send_as_admin(&cluster, "GET", &path, None).await.json(), json!({ "stored": true }));

    let number = deploy(&cluster.client(), "v1").await;
    let state = cluster.log.state();
    let release = &state.releases[&state.deployments[&DeploymentId(number)].to];
    let Source::Bundle { bundle } = &release.source else { panic!("expected a bundle") };
    let request = json!({
        "bundle": { "digest": bundle.digest, "bytes": bundle.bytes },
        "settings": serde_json::to_value(&release.spec).unwrap(),
    });
    let url = "/api/v1/projects/other/environments/production/deployments";
    let response = send_as_admin(&cluster, "POST", url, Some(request)).await.json();
    assert_eq!([&response["deployment"], &response["no_change"]], [&json!(number + 1), &json!(false)]);
    assert_eq!(response["comparison"]["heading"], "The first release of other (production)");
    let detail =
        send_as_admin(&cluster, "GET", &format!("/api/v1/deployments/{}", number + 1), None).await.json();
    assert_eq!(detail["deployment"]["project"], json!("other"));
}

#[tokio::test]
async fn event_stream_resumes_from_last_event_id() {
    let cluster = Cluster::start(1).await;
    let number = deploy(&cluster.client(), "v1").await;
    cluster.write(Command::Cancel { deployment: DeploymentId(number), basis: None }).await;
    let path = format!("/api/v1/deployments/{number}/events");
    let response = send_as_admin(&cluster, "GET", &path, None).await;
    assert_eq!((response.status, response.content_type.as_str()), (200, "text/event-stream"));
    let events: Vec<&str> = response.text.split_terminator("\n\n").collect();
    let kinds: Vec<Value> = events
        .iter()
        .map(|event| {
            let event_json = event.lines().find_map(|line| line.strip_prefix("data: ")).unwrap();
            serde_json::from_str::<Value>(event_json).unwrap()["kind"].clone()
        })
        .collect();
    assert_eq!(kinds, ["accepted", "ended"]);
    let first_event_id = events[0].lines().find_map(|line| line.strip_prefix("id: ")).unwrap();
    let token = cluster.admin_token.reveal();
    let resume_request =
        |headers| TestRequest { token: Some(&token), method: "GET", path: &path, body: None, headers };
    let resume_headers = [("last-event-id", first_event_id)];
    let resumed_response = send(&cluster, resume_request(&resume_headers)).await;
    assert_eq!(resumed_response.text.trim_end(), events[1]);
    assert_problem(&send(&cluster, resume_request(&[("last-event-id", "yesterday")])).await, 400, "120.0");
}
