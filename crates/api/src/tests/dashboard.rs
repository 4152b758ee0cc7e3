mod access;
mod account;
mod assets;
mod backups;
mod databases;
mod deployments;
mod domains;
mod environment;
pub(super) mod forms;
mod jobs;
mod logs_page;
mod names;
mod nodes;
mod notifications;
mod previews;
mod text;
mod variables;
mod volumes;

use bytes::Bytes;
use http::HeaderMap;
use http_body_util::BodyExt;
use temps_core::command::{Access, Command, NewCode};
use temps_core::model::{DeploymentId, Phase};
use temps_identity::token::CodeSecret;
use temps_ledger::Ledger;
use temps_wire::proto::DeployRequest;

use super::cluster::{self, Cluster, deploy, deploy_request, digest, put_bundle};
use super::http::{TestRequest, TestResponse, send, send_to_node};
use super::logs;
use super::timers::without_timers;

/// A minimal browser that holds a session cookie.
pub(super) struct Browser<'a> {
    cluster: &'a Cluster,
    cookie: String,
}

impl<'a> Browser<'a> {
    /// Signs in by setting a password with the setup code.
    pub(super) async fn sign_in(cluster: &'a Cluster) -> Self {
        let code = CodeSecret::random(cluster.admin_token.fingerprint());
        let new_code = NewCode { hash: code.hash(), ttl: 60_000 };
        cluster.write(Command::Access(Access::SetupCode(new_code))).await;
        Self::with_code(cluster, &code.reveal(), "anna").await
    }

    pub(super) async fn with_code(cluster: &'a Cluster, code: &str, name: &str) -> Self {
        let mut browser = Self { cluster, cookie: String::new() };
        let password = "correct horse battery";
        let fields = [
            ("code", code.into()),
            ("name", name.into()),
            ("password", password.into()),
            ("again", password.into()),
        ];
        let response = browser.post("/code", &fields, &[]).await;
        assert_eq!((response.status, header(&response.headers, "location")), (303, "/"), "{}", response.text);
        let cookie = header(&response.headers, "set-cookie");
        assert!(
            cookie.starts_with("__Host-temps=")
                && cookie.contains("; Path=/; Secure; HttpOnly; SameSite=Lax")
        );
        browser.cookie = cookie.split(';').next().unwrap().to_owned();
        browser
    }

    pub(super) async fn get(&self, path: &str) -> TestResponse {
        let headers = [("cookie", self.cookie.as_str())];
        send(self.cluster, TestRequest { token: None, method: "GET", path, body: None, headers: &headers })
            .await
    }

    pub(super) async fn post(
        &self,
        path: &str,
        fields: &[(&str, String)],
        extra_headers: &[(&str, &str)],
    ) -> TestResponse {
        let body = Some(Bytes::from(serde_urlencoded::to_string(fields).unwrap()));
        let content_type = ("content-type", "application/x-www-form-urlencoded");
        let headers = [&[content_type, ("cookie", self.cookie.as_str())], extra_headers].concat();
        send(self.cluster, TestRequest { token: None, method: "POST", path, body, headers: &headers }).await
    }

    /// Subscribes to live updates after log index `after`, and returns the first event.
    pub(super) async fn first_live_event(&self, node: usize, after: u64) -> String {
        let path = format!("/live?after={after}");
        let headers = [("cookie", self.cookie.as_str())];
        let request = TestRequest { token: None, method: "GET", path: &path, body: None, headers: &headers };
        let mut body = send_to_node(self.cluster, node, request).await.into_body();
        let mut event_text = String::new();
        while !event_text.ends_with("\n\n") {
            let frame = body.frame().await.expect("the stream should stay open").unwrap();
            event_text.push_str(std::str::from_utf8(&frame.into_data().unwrap()).unwrap());
        }
        event_text
    }

    /// Extracts the CSRF token from the page at `path`.
    pub(super) async fn csrf_token(&self, path: &str) -> String {
        let page = self.get(path).await.text;
        let offset = page.find("name=\"form:token\" value=\"").expect("the page should contain a form");
        page[offset..].split('"').nth(3).unwrap().to_owned()
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).map_or("", |value| value.to_str().unwrap())
}

#[tokio::test]
async fn pages_require_sign_in() {
    let cluster = Cluster::start(1).await;
    let anonymous_browser = Browser { cluster: &cluster, cookie: "__Host-temps=nonsense".to_owned() };
    for path in ["/", "/deployments", "/deployments/7", "/nodes", "/access", "/audit", "/notifications"] {
        let response = anonymous_browser.get(path).await;
        let sign_in_url = format!("/sign-in?{}", serde_urlencoded::to_string([("next", path)]).unwrap());
        assert_eq!((response.status, header(&response.headers, "location")), (303, sign_in_url.as_str()));
        assert!(response.text.is_empty());
    }
    assert_eq!(anonymous_browser.get("/live").await.status, 204);
    let bad_credentials = [("name", "anna".to_owned()), ("password", "not the right one".to_owned())];
    let response = anonymous_browser.post("/sign-in", &bad_credentials, &[]).await;
    assert_eq!(response.status, 401);
    assert!(response.text.contains("the user name or password is wrong"), "{}", response.text);
}

#[tokio::test]
async fn every_page_renders_with_strict_csp() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let browser = Browser::sign_in(&cluster).await;
    for path in [
        "/",
        "/deploy",
        "/projects/shop/production",
        "/projects/shop/production/deployments",
        "/projects/shop/production/logs",
        "/projects/shop/production/jobs",
        "/projects/shop/production/variables",
        "/projects/shop/production/domains",
        "/projects/shop/production/settings",
        "/deployments",
        "/deployments/1",
        "/previews",
        "/problems",
        "/nodes",
        "/nodes/1",
        "/cluster",
        "/domains",
        "/notifications",
        "/access",
        "/access/anna",
        "/audit",
    ] {
        let page = browser.get(path).await;
        assert_eq!(
            (page.status, page.content_type.as_str()),
            (200, "text/html; charset=utf-8"),
            "{path}: {}",
            page.text
        );
        let csp_header = header(&page.headers, "content-security-policy");
        assert!(
            csp_header.starts_with("default-src 'none'; script-src 'self' 'sha256-")
                && csp_header.contains("'; style-src 'self';"),
            "{path}: {csp_header}"
        );
        assert_eq!(header(&page.headers, "cache-control"), "no-store");
        assert!(!page.text.contains(" style=") && !page.text.contains("<style"), "{path}");
        assert!(page.text.contains("aria-current=\"page\""), "{path}");
    }
    for (file, content_type) in
        [("app.css", "text/css; charset=utf-8"), ("app.js", "text/javascript; charset=utf-8")]
    {
        assert_eq!(browser.get(&format!("/static/{file}")).await.content_type, content_type);
    }
}

#[tokio::test]
async fn forms_require_csrf_token_and_same_origin() {
    let cluster = Cluster::start(1).await;
    let number = deploy(&cluster.client(), "v1").await;
    let browser = Browser::sign_in(&cluster).await;
    let page_path = format!("/deployments/{number}");
    let current_phase = || cluster.log.state().deployments[&DeploymentId(number)].phase;
    let token = browser.csrf_token(&page_path).await;
    let question = browser.press(&browser.fill(&page_path, "CancelDeployment", &[]).await).await.text;
    let answer = forms::PageForm::confirmation(&question);
    let post = async |token: Option<&str>, origin: &str| {
        let mut fields = vec![("form:asked", answer.value("form:asked").to_owned())];
        fields.extend(token.map(|token| ("form:token", token.to_owned())));
        browser.post("/forms/CancelDeployment", &fields, &[("origin", origin)]).await.status
    };
    let own_origin = "https://cluster.temps.internal";
    assert_eq!(post(None, own_origin).await, 403);
    assert_eq!(post(Some("guessed"), own_origin).await, 403);
    assert_eq!(post(Some(&token), "https://elsewhere.example").await, 403);
    assert!(!current_phase().is_terminal());
    assert_eq!(post(Some(&token), own_origin).await, 303);
    assert_eq!(current_phase(), Phase::Cancelled);
}

#[tokio::test]
async fn escapes_untrusted_text() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let hostile_text = "<script>alert(1)</script>\"'&";
    logs::start_instance(&cluster, 0, 1).await;
    cluster.nodes[0].logs.write(1, 10, hostile_text);
    let browser = Browser::sign_in(&cluster).await;
    let message = [("message", hostile_text)];
    browser
        .submit("/projects/shop/production/settings", "StartMaintenance", &message)
        .await
        .done("maintenance");
    for path in ["/projects/shop/production", "/projects/shop/production/logs"] {
        let page = browser.get(path).await.text;
        assert!(page.contains("alert(1)"), "{path} should show the text: {page}");
        assert!(!page.contains("<script>alert"), "{path} does not escape the script");
    }
    let next_query = serde_urlencoded::to_string([("next", hostile_text)]).unwrap();
    assert!(!browser.get(&format!("/sign-in?{next_query}")).await.text.contains("<script>alert"));
}

#[tokio::test]
async fn pages_respect_user_permissions() {
    let cluster = Cluster::start(1).await;
    for project in ["shop", "mail"] {
        let request = DeployRequest { project: project.to_owned(), ..deploy_request("v1") };
        put_bundle(&cluster.client(), &digest("v1"), "v1").await.unwrap();
        cluster::send_deploy(&cluster.client(), request).await.unwrap();
    }
    let admin_browser = Browser::sign_in(&cluster).await;
    let fields = [("name", "bob"), ("role", "projects"), ("projects.shop", "viewer")];
    let code = admin_browser.submit("/access", "AddPerson", &fields).await.secret();
    let bob_browser = Browser::with_code(&cluster, &code, "").await;
    let page = bob_browser.get("/").await.text;
    assert!(page.contains("/projects/shop/production") && !page.contains("mail"), "{page}");
    for path in ["/nodes/1", "/access", "/audit", "/notifications"] {
        assert!(!page.contains(&format!("href=\"{path}\"")), "{path}");
        assert_eq!(bob_browser.get(path).await.status, 403, "{path}");
    }
    assert_eq!(bob_browser.get("/projects/mail/production").await.status, 404);
    assert_eq!(bob_browser.get("/deployments/2").await.status, 404);
    let page = bob_browser.get("/deployments/1").await.text;
    assert!(page.contains("#1") && !page.contains("CancelDeployment"), "{page}");
    let mut form = admin_browser.fill("/deployments/1", "CancelDeployment", &[]).await;
    form.fields.insert(0, ("form:token".to_owned(), bob_browser.csrf_token("/").await));
    assert_eq!(bob_browser.send(&form).await.refused("", "cancelling").status, 403);
}

#[tokio::test]
async fn stale_page_is_notified_immediately_on_any_node() {
    let cluster = Cluster::start(2).await;
    let browser = Browser::sign_in(&cluster).await;
    let index = cluster.log.state().index;
    for node in 0..2 {
        let event = browser.first_live_event(node, index - 1).await;
        assert_eq!(event, format!("event: changed\nid: {index}\ndata: {index}\n\n"));
    }
    // Without changes, the stream only sends a heartbeat.
    assert_eq!(browser.first_live_event(1, index).await, "event: here\ndata: quorum\n\n");
}

#[tokio::test]
async fn pages_warn_and_are_read_only_without_quorum() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let browser = Browser::sign_in(&cluster).await;
    let form = browser.fill("/projects/shop/production/variables", "SetVariable", &[("name", "A")]).await;
    cluster.nodes[0].ledger.lose_quorum();
    for path in [
        "/",
        "/projects/shop/production",
        "/projects/shop/production/logs",
        "/projects/shop/production/settings",
        "/deployments",
        "/deployments/1",
        "/nodes",
        "/nodes/1",
        "/domains",
        "/notifications",
    ] {
        let page = without_timers(browser.get(path)).await;
        assert_eq!(page.status, 200, "{path}: {}", page.text);
        assert!(page.text.contains("No quorum: data may be stale"), "{path}: {}", page.text);
    }
    // These pages need a quorum, because permissions may have changed on other nodes.
    for path in ["/access", "/access/anna", "/audit"] {
        assert_eq!(browser.get(path).await.status, 503, "{path}");
    }
    assert_eq!(browser.send(&form).await.refused("", "no quorum").status, 503);
    assert_eq!(browser.first_live_event(0, cluster.log.state().index).await, "event: here\ndata: alone\n\n");
}
