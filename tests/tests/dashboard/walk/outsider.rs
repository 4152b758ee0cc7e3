//! Sends each valid form as a user who has access only to an unrelated project.
//!
//! A question or a refusal reveals nothing to that user if a cluster without any data gives the same response.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::path::PathBuf;

use http::Method;
use temps_tests::clients::http_client::{HttpClient, HttpResponse};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq};
use url::form_urlencoded;

const PROJECT: &str = "zoo";
const HIDDEN: &str = "<input type=\"hidden\"";

pub(super) struct Outsider {
    session: Session,
    /// Started when the first response needs a comparison.
    empty: OnceCell<(Cluster, Session)>,
}

struct Session {
    address: SocketAddr,
    root_path: PathBuf,
    cookie: String,
    token: String,
}

impl Outsider {
    pub(super) fn new(cluster: &Cluster) -> Result<Self> {
        Ok(Self { session: Session::start(cluster)?, empty: OnceCell::new() })
    }

    /// Checks that the form at `path` is refused, even after its question, and that the response reveals nothing.
    pub(super) fn check_refused(&self, path: &str, fields: &[(String, String)]) -> Result {
        let first = self.session.submit(path, fields)?;
        let confirm = |asked| self.session.submit(path, &[("form:asked".to_owned(), asked)]);
        let confirmed = hidden_value(&first.text(), "form:asked").map(confirm).transpose()?;
        let last = confirmed.as_ref().unwrap_or(&first);
        check!(
            (400..500).contains(&last.status),
            "the response is {} {}",
            last.header("location"),
            visible(last)
        );
        if first.status != 403 {
            let without_data = self.empty()?.submit(path, fields)?;
            check_eq!(
                visible(&first),
                visible(&without_data),
                "the response differs from an empty cluster's"
            );
        }
        Ok(())
    }

    pub(super) fn close(self) -> Result {
        self.empty.into_inner().map_or(Ok(()), |(cluster, _)| cluster.close())
    }

    fn empty(&self) -> Result<&Session> {
        if let Some((_, session)) = self.empty.get() {
            return Ok(session);
        }
        let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
        let session = Session::start(&cluster)?;
        Ok(&self.empty.get_or_init(|| (cluster, session)).1)
    }
}

impl Session {
    fn start(cluster: &Cluster) -> Result<Self> {
        cluster.create_project(PROJECT)?;
        let user = cluster.cli().json(&["people", "add", "zed", "--role", "deployer", "-p", PROJECT])?;
        let node = &cluster.nodes[0];
        let mut session = Self {
            address: node.config.listen_addr,
            root_path: node.dir().join("identity/ca.pem"),
            cookie: String::new(),
            token: String::new(),
        };
        let (code, password) = (json_str(&user, "code"), "a password of an outsider");
        let fields = [("code", &*code), ("password", password), ("again", password)];
        let response = session.send(Method::POST, "/code", fields)?;
        check_eq!(response.status, 303, "signing in: {}", response.text());
        session.cookie = response.header("set-cookie").split(';').next().unwrap_or_default().to_owned();
        let page = session.send(Method::GET, "/account", [])?.text();
        let token = hidden_value(&page, "form:token");
        session.token = token.ok_or_else(|| TestError::new(format!("no form in {page}")))?;
        Ok(session)
    }

    fn submit(&self, path: &str, fields: &[(String, String)]) -> Result<HttpResponse> {
        // Without a page to return to, a refusal is a page of its own.
        let own = [("form:token", &*self.token), ("form:page", "/no-such-page")];
        let fields = fields.iter().map(|(name, value)| (&**name, &**value));
        let others = fields.filter(|(name, _)| own.iter().all(|(own, _)| own != name));
        let response = self.send(Method::POST, path, others.chain(own))?;
        check!(!response.text().contains("a different session"), "the outsider's token is not valid");
        Ok(response)
    }

    fn send<'a>(
        &self,
        method: Method,
        path: &str,
        fields: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<HttpResponse> {
        let root = std::fs::read_to_string(&self.root_path)?;
        let mut client = HttpClient::connect_tls(self.address, "cluster.temps.internal", &root)?;
        let headers = [("cookie", &*self.cookie), ("content-type", "application/x-www-form-urlencoded")];
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        client.send(method, path, &headers, &body)
    }
}

fn hidden_value(page: &str, name: &str) -> Option<String> {
    let (_, rest) = page.split_once(&format!("{HIDDEN} name=\"{name}\" value=\""))?;
    rest.split('"').next().map(str::to_owned)
}

/// Returns the status, and the content up to the hidden fields, which differ for each session.
fn visible(response: &HttpResponse) -> String {
    let page = response.text();
    let content = page.rsplit("<main").next().and_then(|main| main.split(HIDDEN).next()).unwrap_or_default();
    format!("{} {}", response.status, Vec::from_iter(content.split_whitespace()).join(" "))
}
