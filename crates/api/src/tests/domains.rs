//! Tests for domains and certificates that several projects share.

use bytes::Bytes;
use serde_json::{Value, json};
use temps_core::command::{Action, Command, Resource};
use temps_core::model::{Grant, Phase, ProcessSpec, Role, Source, Spec, Verdict};
use temps_identity::token::ApiToken;
use temps_ledger::{Ledger, Proposal};
use temps_wire::client::Api;
use temps_wire::proto::StatusRequest;

use super::cluster::{Cluster, artifact};
use super::dashboard::Browser;
use super::http::{TestRequest, TestResponse, send};

const HOST: &str = "www.acme.test";

/// A cluster with tokens for the project `web`, for the project `api`, and for both.
struct Fixture {
    cluster: Cluster,
    web: ApiToken,
    api: ApiToken,
    both: ApiToken,
}

impl Fixture {
    async fn new() -> Self {
        let cluster = Cluster::start(1).await;
        let [web, api, both] = [(); 3].map(|()| ApiToken::random(cluster.admin_token.fingerprint()));
        for (name, token, projects) in
            [("web", &web, &["web"][..]), ("api", &api, &["api"]), ("both", &both, &["web", "api"])]
        {
            let roles = projects.iter().map(|project| ((*project).to_owned(), Role::Deployer));
            cluster.register_token(name, token, Grant::Projects(roles.collect())).await;
        }
        Self { cluster, web, api, both }
    }

    async fn deploy(&self, actor: &str, project: &str, host: &str, prefix: &str) {
        let web =
            ProcessSpec { command: "./web".to_owned(), http: true, instances: 1, ..ProcessSpec::default() };
        let mut spec = Spec { processes: [("web".to_owned(), web)].into(), ..Spec::default() };
        (spec.routes.domains, spec.routes.path_prefix) = (vec![host.to_owned()], prefix.to_owned());
        let command = Command::Deploy {
            project: project.to_owned(),
            environment: "production".to_owned(),
            source: Source::Bundle { bundle: artifact("v1") },
            spec,
            supersede: false,
            upload_time: None,
            build_of: None,
            turn: None,
            no_rollback: false,
            basis: None,
        };
        let proposal = Proposal { key: None, actor: actor.to_owned(), command };
        let reply = self.cluster.log.propose(proposal).await.unwrap();
        let Resource::Deployment(deployment) = reply.result().unwrap() else { panic!("no deployment") };
        let release = self.cluster.log.state().deployments[&deployment].to;
        for action in [
            Action::Begin { deployment },
            Action::Judge { release, verdict: Verdict::Good, cause: None },
            Action::End { deployment, phase: Phase::Succeeded },
        ] {
            self.cluster.apply_plan(vec![action]).await;
        }
    }

    async fn request(&self, token: &ApiToken, method: &str, path: &str, body: Option<Value>) -> TestResponse {
        let (token, path) = (token.reveal(), format!("/api/v1{path}"));
        let body = body.map(|body| Bytes::from(body.to_string()));
        send(&self.cluster, TestRequest { token: Some(&token), method, path: &path, body, headers: &[] })
            .await
    }

    /// Adds a domain, and returns the response's status. The certificate is optional, as in the API.
    async fn add(&self, token: &ApiToken, project: &str, name: &str, [chain, key]: &[String; 2]) -> u16 {
        let body = json!({
            "project": project, "environment": "production", "name": name, "certificate": chain, "key": key,
        });
        self.request(token, "POST", "/domains", Some(body)).await.status
    }

    async fn remove_certificate(&self, token: &ApiToken, name: &str) -> u16 {
        self.request(token, "DELETE", &format!("/domains/{name}?certificate_only=true"), None).await.status
    }

    fn chains(&self) -> Vec<String> {
        self.cluster.log.state().tls.certificates.values().map(|c| c.chain.trim().to_owned()).collect()
    }
}

/// Returns a new certificate and its key.
fn certificate(name: &str) -> [String; 2] {
    let generated = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    [generated.cert.pem(), generated.signing_key.serialize_pem()]
}

#[tokio::test]
async fn certificate_of_a_shared_domain_needs_a_deployer_of_both_projects() {
    let fixture = Fixture::new().await;
    fixture.deploy("both", "web", HOST, "/").await;
    fixture.deploy("both", "api", HOST, "/api").await;
    for project in ["web", "web", "api"] {
        let renewed = certificate(HOST);
        assert_eq!(fixture.add(&fixture.both, project, HOST, &renewed).await, 200);
        for (token, project) in [(&fixture.web, "web"), (&fixture.api, "api")] {
            assert_eq!(fixture.add(token, project, HOST, &certificate(HOST)).await, 403);
            assert_eq!(fixture.remove_certificate(token, HOST).await, 403);
        }
        assert_eq!(fixture.chains(), [renewed[0].trim()]);
    }

    let browser = Browser::sign_in(&fixture.cluster).await;
    for project in ["web", "api"] {
        let [chain, key] = certificate(HOST);
        let target = format!("{project}/production");
        let values =
            [("target", target.as_str()), ("name", HOST), ("certificate", &chain), ("private_key", &key)];
        browser.submit("/domains", "AddDomain", &values).await.asked("Replace the certificate").done(HOST);
        assert_eq!(fixture.chains(), [chain.trim()]);
    }
    assert!(fixture.cluster.log.state().domains.is_empty(), "an upload must not add a listed domain");
    assert_eq!(fixture.remove_certificate(&fixture.both, HOST).await, 200);
    assert!(fixture.chains().is_empty());
}

#[tokio::test]
async fn wildcard_certificate_cannot_replace_that_of_another_project() {
    let fixture = Fixture::new().await;
    fixture.deploy("web", "web", "*.acme.test", "/").await;
    assert_eq!(fixture.add(&fixture.web, "web", "*.acme.test", &certificate("*.acme.test")).await, 200);
    fixture.deploy("both", "api", HOST, "/").await;
    assert_eq!(fixture.add(&fixture.web, "web", "*.acme.test", &certificate("*.acme.test")).await, 403);
    assert_eq!(fixture.remove_certificate(&fixture.web, "*.acme.test").await, 403);
    assert_eq!(fixture.remove_certificate(&fixture.api, HOST).await, 403);
}

#[tokio::test]
async fn name_claimed_under_a_foreign_wildcard_gives_no_say_over_the_certificate() {
    let fixture = Fixture::new().await;
    let admin = &fixture.cluster.admin_token;
    assert_eq!(fixture.add(admin, "web", HOST, &certificate("*.acme.test")).await, 200);
    fixture.deploy("api", "api", "api.acme.test", "/").await;
    assert_eq!(fixture.add(&fixture.api, "api", "api.acme.test", &certificate("*.acme.test")).await, 403);
    assert_eq!(fixture.remove_certificate(&fixture.api, "api.acme.test").await, 403);
    assert_eq!(fixture.remove_certificate(&fixture.web, HOST).await, 200);
}

#[tokio::test]
async fn shared_domain_is_removed_only_by_the_project_that_added_it() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.add(&fixture.web, "web", HOST, &certificate(HOST)).await, 200);
    fixture.deploy("both", "api", HOST, "/api").await;
    let path = format!("/domains/{HOST}");
    assert_eq!(fixture.request(&fixture.api, "DELETE", &path, None).await.status, 403);
    assert_eq!(fixture.request(&fixture.web, "DELETE", &path, None).await.status, 200);
    assert_eq!(fixture.chains().len(), 1, "api still serves the domain");
}

#[tokio::test]
async fn domain_that_is_both_added_and_listed_is_shown_once() {
    let fixture = Fixture::new().await;
    fixture.deploy("web", "web", HOST, "/").await;
    assert_eq!(fixture.add(&fixture.web, "web", HOST, &Default::default()).await, 200);
    let status = fixture.cluster.client().send(&StatusRequest::default(), Api::status).await.unwrap();
    assert_eq!(status.environments[0].hosts, [HOST, "web.localhost"]);
}
