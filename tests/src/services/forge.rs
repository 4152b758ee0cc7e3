//! A fake forge based on Forgejo's API documentation. It serves one repository, `ann/shop`, with real git,
//! and implements the endpoints for pull requests, commit statuses and comments.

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

use super::server::serve;
use crate::cluster::Cluster;
use crate::cluster::deployment::{json_list, json_str};
use crate::error::{Result, TestError};
use crate::wait;

/// The token that API clients present.
pub const TOKEN: &str = "CANARY-forge-token";
const API_PREFIX: &str = "/api/v1/repos/ann/shop/";

/// The forge's pull requests, commit statuses and comments.
#[derive(Debug, Default)]
pub struct ForgeState {
    /// Open pull requests.
    pub pull_requests: Vec<Value>,
    /// Commit statuses in order of arrival, as (commit, request body) pairs.
    pub statuses: Vec<(String, Value)>,
    /// Comments as (pull request number, current text) pairs.
    pub comments: Vec<(u64, String)>,
}

/// A fake forge that runs until dropped.
#[derive(Debug)]
pub struct Forge {
    pub address: SocketAddr,
    /// Path of the bare repository. Tests push to it directly.
    pub repository: PathBuf,
    state: Arc<Mutex<ForgeState>>,
    _shutdown: DropGuard,
}

impl Forge {
    /// Starts a forge that the cluster's nodes can reach.
    ///
    /// # Errors
    /// Fails if git is missing or the listener cannot be bound.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("forge-").tempdir_in(cluster.root())?.keep();
        let repository = root.join("ann/shop.git");
        fs::create_dir_all(&repository)?;
        Command::new("git").args(["init", "-q", "--bare", "-b", "main"]).arg(&repository).status()?;
        let state = Arc::new(Mutex::new(ForgeState::default()));
        let shared_state = Arc::clone(&state);
        let (address, shutdown) = serve(cluster.host_ip(), move |head, body| {
            let path = head.uri.path();
            // Git sends its first request without credentials; API clients send the token immediately.
            let has_credentials = head.headers.get("authorization").is_some();
            let response = match path.strip_prefix(API_PREFIX) {
                _ if !has_credentials => {
                    Response::builder().status(StatusCode::UNAUTHORIZED).body(Full::default()).ok()
                }
                Some(api_path) => {
                    let body = serde_json::from_slice(body).unwrap_or_default();
                    let json = handle_api(&mut lock(&shared_state), &head.method, api_path, &body);
                    Some(Response::new(Full::new(json.to_string().into())))
                }
                None => serve_git(&root, head, body).ok(),
            };
            response.unwrap_or_default()
        })?;
        Ok(Self { address, repository, state, _shutdown: shutdown })
    }

    /// Connects the repository to a project.
    ///
    /// # Errors
    /// Fails if the cluster rejects the repository.
    pub fn connect(&self, cluster: &Cluster, project: &str) -> Result {
        let (token_path, url) = (self.repository.join("token"), format!("http://{}/ann/shop", self.address));
        fs::write(&token_path, TOKEN)?;
        let token_path = token_path.to_string_lossy();
        let flags = ["--forge", "forgejo", "--allow-private", "--token-file", &token_path, "-p", project];
        cluster.cli().text(&[&["repositories", "connect", &url][..], &flags].concat()).map(drop)
    }

    /// Triggers a poll and waits until the cluster has handled `commit` on `subject`, such as `branch main`
    /// or `pull request 7`. Returns the commit's entry in `temps repositories list`, or null if the commit is
    /// waiting for approval.
    ///
    /// # Errors
    /// Fails if the cluster does not handle the commit within a minute.
    pub fn await_outcome(cluster: &Cluster, project: &str, subject: &str, commit: &str) -> Result<Value> {
        let cli = cluster.cli();
        cli.text(&["repositories", "sync", "-p", project])?;
        wait::find(&format!("the outcome of {subject}"), Duration::from_secs(60), || {
            let listing = cli.json(&["repositories", "list"]).ok()?;
            let mut commits = json_list(&listing, "repositories")
                .iter()
                .flat_map(|repository| json_list(repository, "commits"));
            let commit_entry = commits
                .find(|entry| json_str(entry, "of") == subject && json_str(entry, "commit") == commit)
                .cloned();
            commit_entry.or_else(|| {
                let previews = cli.json(&["previews", "list", "-p", project]).ok()?;
                let is_match = |preview: &Value| {
                    format!("pull request {}", preview["number"]) == subject && preview["commit"] == commit
                };
                json_list(&previews, "waiting").iter().any(is_match).then_some(Value::Null)
            })
        })
    }

    /// Locks and returns the forge's state.
    pub fn state(&self) -> MutexGuard<'_, ForgeState> {
        lock(&self.state)
    }

    /// Opens a pull request from this repository or from a fork.
    pub fn open_pull_request(&self, number: u64, branch: &str, commit: &str, author: &str) {
        let head_repo = format!("{author}/shop");
        let pull_request = json!({ "number": number, "title": "New checkout", "user": { "login": author },
            "head": { "ref": branch, "sha": commit, "repo": { "full_name": head_repo } },
            "base": { "ref": "main", "repo": { "full_name": "ann/shop" } } });
        let mut state = self.state();
        state.pull_requests.retain(|pull| pull["number"] != number);
        state.pull_requests.push(pull_request);
    }
}

fn lock(state: &Mutex<ForgeState>) -> MutexGuard<'_, ForgeState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn handle_api(state: &mut ForgeState, method: &Method, path: &str, body: &Value) -> Value {
    let comment_text = || body["body"].as_str().unwrap_or_default().to_owned();
    let parts: Vec<&str> = path.split('/').collect();
    match (method, &parts[..]) {
        (&Method::GET, ["pulls"]) => Value::Array(state.pull_requests.clone()),
        (&Method::POST, ["statuses", commit]) => {
            state.statuses.push(((*commit).to_owned(), body.clone()));
            json!({ "id": state.statuses.len() })
        }
        (&Method::GET, ["issues", number, "comments"]) => {
            let comments = state.comments.iter().enumerate();
            let pull_request_comments = comments
                .filter(|(_, (pull_request_comments, _))| pull_request_comments.to_string() == *number);
            pull_request_comments.map(|(id, (_, text))| json!({ "id": id, "body": text })).collect()
        }
        (&Method::POST, ["issues", number, "comments"]) => {
            state.comments.push((number.parse().unwrap_or_default(), comment_text()));
            json!({ "id": state.comments.len() - 1 })
        }
        (&Method::PATCH, ["issues", "comments", id]) => {
            let index = id.parse::<usize>().unwrap_or_default();
            if let Some((_, stored_text)) = state.comments.get_mut(index) {
                *stored_text = comment_text();
            }
            json!({ "id": index })
        }
        _ => Value::Null,
    }
}

/// Serves a request with `git http-backend`.
fn serve_git(root: &Path, head: &Parts, body: &Bytes) -> Result<Response<Full<Bytes>>> {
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
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(body)?;
    }
    let output = child.wait_with_output()?.stdout;
    let headers_end = output.windows(4).position(|window| window == b"\r\n\r\n");
    let headers_end = headers_end.ok_or_else(|| TestError::new("git http-backend returned no headers"))?;
    let mut response = Response::builder();
    for line in String::from_utf8_lossy(&output[..headers_end]).lines() {
        let Some((name, value)) = line.split_once(": ") else { continue };
        response = match name {
            "Status" => response.status(value.get(..3).unwrap_or("500")),
            name => response.header(name, value),
        };
    }
    Ok(response.body(Full::new(Bytes::copy_from_slice(&output[headers_end + 4..])))?)
}
