//! Serves a local repository over HTTP, for reading with an access token.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use tokio_util::sync::DropGuard;

use super::server::serve;
use crate::error::Result;

/// A Git server on the loopback interface. It stops when it is dropped.
#[derive(Debug)]
pub struct GitServer {
    pub url: String,
    refusals: Arc<AtomicUsize>,
    _shutdown: DropGuard,
}

impl GitServer {
    /// Serves the repository of `work_tree` to clients whose password is the current content of `token_file`.
    pub fn start(work_tree: &Path, token_file: &Path) -> Result<Self> {
        let (work_tree, token_file) = (work_tree.to_owned(), token_file.to_owned());
        let refusals = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&refusals);
        let (address, shutdown) = serve(Ipv4Addr::LOCALHOST.into(), move |head, body| {
            let is_authorized =
                fs::read_to_string(&token_file).is_ok_and(|token| password(head) == Some(token));
            let (status, content) = match is_authorized.then(|| run_backend(&work_tree, head, body)) {
                Some(Ok(content)) => (StatusCode::OK, content),
                Some(Err(error)) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string().into_bytes()),
                None => {
                    counter.fetch_add(1, Ordering::Relaxed);
                    (StatusCode::UNAUTHORIZED, Vec::new())
                }
            };
            let kind = if head.method == Method::GET { "advertisement" } else { "result" };
            Response::builder()
                .status(status)
                .header(CONTENT_TYPE, format!("application/x-git-upload-pack-{kind}"))
                .body(Full::from(content))
                .expect("the header is valid")
        })?;
        Ok(Self { url: format!("http://{address}/ann/app.git"), refusals, _shutdown: shutdown })
    }

    /// Returns the number of requests that had no valid token.
    #[must_use]
    pub fn refusal_count(&self) -> usize {
        self.refusals.load(Ordering::Relaxed)
    }
}

fn password(head: &Parts) -> Option<String> {
    let encoded = head.headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
    Some(String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?.split_once(':')?.1.to_owned())
}

/// Runs Git's CGI program, and returns the body of its response.
fn run_backend(work_tree: &Path, head: &Parts, body: &[u8]) -> io::Result<Vec<u8>> {
    let mut input: File = tempfile::tempfile()?;
    input.write_all(body)?;
    input.rewind()?;
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let output = Command::new("git")
        .arg("http-backend")
        .env("GIT_PROJECT_ROOT", work_tree)
        .env("GIT_HTTP_EXPORT_ALL", "1")
        .env(
            "PATH_INFO",
            if head.method == Method::GET { "/.git/info/refs" } else { "/.git/git-upload-pack" },
        )
        .env("REQUEST_METHOD", head.method.as_str())
        .env("QUERY_STRING", head.uri.query().unwrap_or_default())
        .env("CONTENT_TYPE", header("content-type"))
        .env("HTTP_CONTENT_ENCODING", header("content-encoding"))
        .env("GIT_PROTOCOL", header("git-protocol"))
        .stdin(input)
        .output()?;
    match output.stdout.windows(4).position(|window| window == b"\r\n\r\n") {
        Some(end) if output.status.success() => Ok(output.stdout[end + 4..].to_vec()),
        _ => Err(io::Error::other(String::from_utf8_lossy(&output.stderr))),
    }
}
