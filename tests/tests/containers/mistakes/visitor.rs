//! What visitors see of an operator's site.

use base64::prelude::{BASE64_STANDARD, Engine};
use http::Method;
use serde_json::Value;
use temps_tests::clients::http_client::{HttpClient, HttpResponse};
use temps_tests::cluster::deployment::json_list;
use temps_tests::error::Result;
use temps_tests::{check_eq, machine};

use super::operator::Operator;
use super::site::LOGIN;

const ORDER: &str = "one order";

impl Operator<'_> {
    /// Checks that a version is live, with its password, its allowlist, its domain and its data.
    pub(super) fn check_protected(&self, version: &str) -> Result {
        for domain in ["localhost", "test"] {
            check_eq!(self.visit(domain, "/", None)?.status, 401, "the status without the password");
            check_eq!(self.visit(domain, "/", Some(LOGIN))?.version(), version, "the version");
        }
        check_eq!(self.status_for_stranger()?, "403", "the status for another network");
        check_eq!(self.page("/file")?.text().trim(), ORDER, "the data");
        Ok(())
    }

    /// Checks that the status and the instance know the checkout's commit.
    pub(super) fn check_commit(&self) -> Result {
        let hash = self.repository.git(&["rev-parse", "HEAD"])?;
        let variables: Value = serde_json::from_str(&self.page("/env")?.text())?;
        check_eq!(variables["TEMPS_COMMIT"], hash, "TEMPS_COMMIT");
        check_eq!(self.status()?["commit"]["hash"], hash, "the commit in the status");
        Ok(())
    }

    pub(super) fn store_order(&self) -> Result {
        let response = self.send(Method::POST, "localhost", "/file", Some(LOGIN), ORDER)?;
        check_eq!(response.status, 200, "{}", response.text());
        Ok(())
    }

    pub(super) fn status(&self) -> Result<Value> {
        let status = self.cluster.cli().json(&["status", "-p", &self.project])?;
        Ok(json_list(&status, "environments").first().cloned().unwrap_or(status))
    }

    pub(super) fn page(&self, path: &str) -> Result<HttpResponse> {
        self.visit("localhost", path, Some(LOGIN))
    }

    pub(super) fn visit(&self, domain: &str, path: &str, login: Option<&str>) -> Result<HttpResponse> {
        self.send(Method::GET, domain, path, login, "")
    }

    fn send(
        &self,
        method: Method,
        domain: &str,
        path: &str,
        login: Option<&str>,
        body: &str,
    ) -> Result<HttpResponse> {
        let authorization = login.map(|login| format!("Basic {}", BASE64_STANDARD.encode(login)));
        let headers = Vec::from_iter(authorization.as_deref().map(|value| ("authorization", value)));
        let mut client =
            HttpClient::connect(self.cluster.edges()[0].address, &format!("{}.{domain}", self.project))?;
        client.send(method, path, &headers, body)
    }

    /// Asks from the node's own address, which is not on the allowlist.
    fn status_for_stranger(&self) -> Result<String> {
        let (host, url) = (
            format!("host: {}.localhost", self.project),
            format!("http://{}/", self.cluster.edges()[0].address),
        );
        let mut curl = machine::command_in_namespace(self.cluster.nodes[0].machine()?.namespace(), "curl");
        curl.args(["-s", "--noproxy", "*"]);
        let output = curl
            .args(["-m", "20", "-o", "/dev/null", "-w", "%{http_code}", "-u", LOGIN, "-H", &host, &url])
            .output()?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
