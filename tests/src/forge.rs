//! A stand-in for a forge, written from the documentation of Forgejo's API: it keeps one repository, `ann/shop`, which real git
//! serves, and answers what is asked of pull requests, commit statuses and comments.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, StatusCode};
use http_body_util::Full;
use hyper::Response;
use serde_json::{Value, json};
use tokio_util::sync::DropGuard;

use crate::cluster::Cluster;
use crate::deployment::{list, text};
use crate::server::serve;
use crate::trouble::{Result, Trouble};
use crate::wait;

/// What programs have to show.
pub const TOKEN: &str = "CANARY-forge-token";
const API: &str = "/api/v1/repos/ann/shop/";

/// What a forge knows beside the repository.
#[derive(Debug, Default)]
pub struct Known {
    /// Open pull requests.
    pub pulls: Vec<Value>,
    /// Statuses of commits in the order in which they came: the commit and what was sent.
    pub statuses: Vec<(String, Value)>,
    /// Comments on pull requests, as they read now.
    pub comments: Vec<(u64, String)>,
}

/// A forge that is there until it is dropped.
#[derive(Debug)]
pub struct Forge {
    /// Where it listens.
    pub address: SocketAddr,
    /// The bare repository, to which tests push as to any directory.
    pub repository: PathBuf,
    known: Arc<Mutex<Known>>,
    _ends: DropGuard,
}

impl Forge {
    /// Starts one that the nodes of a cluster can reach.
    ///
    /// # Errors
    /// When git is missing, or it cannot listen.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("forge-").tempdir_in(cluster.root())?.keep();
        let repository = root.join("ann/shop.git");
        fs::create_dir_all(&repository)?;
        Command::new("git").args(["init", "-q", "--bare", "-b", "main"]).arg(&repository).status()?;
        let known = Arc::new(Mutex::new(Known::default()));
        let all = Arc::clone(&known);
        let (address, ends) = serve(cluster.outside(), move |head, body| {
            let path = head.uri.path();
            // Git asks without a name first, programs show the token at once.
            let shown = head.headers.get("authorization").is_some();
            let answer = match path.strip_prefix(API) {
                _ if !shown => {
                    Response::builder().status(StatusCode::UNAUTHORIZED).body(Full::default()).ok()
                }
                Some(rest) => {
                    let body = serde_json::from_slice(body).unwrap_or_default();
                    let told = answer(&mut lock(&all), &head.method, rest, &body);
                    Some(Response::new(Full::new(told.to_string().into())))
                }
                None => git(&root, head, body).ok(),
            };
            answer.unwrap_or_default()
        })?;
        Ok(Self { address, repository, known, _ends: ends })
    }

    /// Has a project follow it.
    ///
    /// # Errors
    /// When the cluster refuses.
    pub fn connect(&self, cluster: &Cluster, project: &str) -> Result {
        let (token, url) = (self.repository.join("token"), format!("http://{}/ann/shop", self.address));
        fs::write(&token, TOKEN)?;
        let token = token.to_string_lossy();
        let flags = ["--forge", "forgejo", "--allow-private", "--token-file", &token, "-p", project];
        cluster.cli().text(&[&["repositories", "connect", &url][..], &flags].concat()).map(drop)
    }

    /// Has the cluster poll it, and waits for what becomes of a commit as `branch main` or `pull request 7`: its entry in
    /// `temps repositories list`, or null if it waits for approval.
    ///
    /// # Errors
    /// When the cluster does not decide within a minute.
    pub fn outcome(cluster: &Cluster, project: &str, of: &str, commit: &str) -> Result<Value> {
        let cli = cluster.cli();
        cli.text(&["repositories", "sync", "-p", project])?;
        wait::find(&format!("the outcome of {of}"), Duration::from_secs(60), || {
            let listed = cli.json(&["repositories", "list"]).ok()?;
            let mut commits = list(&listed, "repositories").iter().flat_map(|one| list(one, "commits"));
            let handled = commits.find(|one| text(one, "of") == of && text(one, "commit") == commit).cloned();
            handled.or_else(|| {
                let previews = cli.json(&["previews", "list", "-p", project]).ok()?;
                let is_it =
                    |one: &Value| format!("pull request {}", one["number"]) == of && one["commit"] == commit;
                list(&previews, "waiting").iter().any(is_it).then_some(Value::Null)
            })
        })
    }

    /// What it knows now.
    pub fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.known)
    }

    /// Opens a pull request of this repository, or of a fork.
    pub fn open(&self, number: u64, branch: &str, commit: &str, author: &str) {
        let from = format!("{author}/shop");
        let one = json!({ "number": number, "title": "New checkout", "user": { "login": author },
            "head": { "ref": branch, "sha": commit, "repo": { "full_name": from } },
            "base": { "ref": "main", "repo": { "full_name": "ann/shop" } } });
        let mut known = self.known();
        known.pulls.retain(|pull| pull["number"] != number);
        known.pulls.push(one);
    }
}

fn lock(known: &Mutex<Known>) -> MutexGuard<'_, Known> {
    known.lock().unwrap_or_else(PoisonError::into_inner)
}

fn answer(known: &mut Known, method: &Method, path: &str, body: &Value) -> Value {
    let text = || body["body"].as_str().unwrap_or_default().to_owned();
    let parts: Vec<&str> = path.split('/').collect();
    match (method, &parts[..]) {
        (&Method::GET, ["pulls"]) => Value::Array(known.pulls.clone()),
        (&Method::POST, ["statuses", commit]) => {
            known.statuses.push(((*commit).to_owned(), body.clone()));
            json!({ "id": known.statuses.len() })
        }
        (&Method::GET, ["issues", number, "comments"]) => {
            let all = known.comments.iter().enumerate();
            let of = all.filter(|(_, (of, _))| of.to_string() == *number);
            of.map(|(id, (_, text))| json!({ "id": id, "body": text })).collect()
        }
        (&Method::POST, ["issues", number, "comments"]) => {
            known.comments.push((number.parse().unwrap_or_default(), text()));
            json!({ "id": known.comments.len() - 1 })
        }
        (&Method::PATCH, ["issues", "comments", id]) => {
            let at = id.parse::<usize>().unwrap_or_default();
            if let Some((_, old)) = known.comments.get_mut(at) {
                *old = text();
            }
            json!({ "id": at })
        }
        _ => Value::Null,
    }
}

/// Git's own program for web servers.
fn git(root: &Path, head: &Parts, body: &Bytes) -> Result<Response<Full<Bytes>>> {
    let header =
        |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut child = Command::new("git")
        .arg("http-backend")
        .env("GIT_PROJECT_ROOT", root)
        .env("GIT_HTTP_EXPORT_ALL", "1")
        .env("PATH_INFO", head.uri.path().replacen("/ann/shop/", "/ann/shop.git/", 1))
        .env("QUERY_STRING", head.uri.query().unwrap_or_default())
        .env("REQUEST_METHOD", head.method.as_str())
        .env("CONTENT_TYPE", header("content-type"))
        .env("HTTP_CONTENT_ENCODING", header("content-encoding"))
        .env("GIT_PROTOCOL", header("git-protocol"))
        .env("CONTENT_LENGTH", body.len().to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    if let Some(mut to) = child.stdin.take() {
        to.write_all(body)?;
    }
    let said = child.wait_with_output()?.stdout;
    let end = said.windows(4).position(|four| four == b"\r\n\r\n");
    let end = end.ok_or_else(|| Trouble::new("git answered no headers"))?;
    let mut response = Response::builder();
    for line in String::from_utf8_lossy(&said[..end]).lines() {
        let Some((name, value)) = line.split_once(": ") else { continue };
        response = match name {
            "Status" => response.status(value.get(..3).unwrap_or("500")),
            name => response.header(name, value),
        };
    }
    Ok(response.body(Full::new(Bytes::copy_from_slice(&said[end + 4..])))?)
}
