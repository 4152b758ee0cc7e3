//! A loopback HTTP server that mocks third-party APIs and records the requests it receives.

use std::sync::Arc;

use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

/// A mock HTTP server that runs until it is dropped.
pub(crate) struct MockHttpServer {
    pub(crate) url: String,
    requests: Arc<Mutex<Vec<(String, String)>>>,
    _task: AbortOnDropHandle<()>,
}

pub(crate) struct MockRequest {
    /// Method and target, such as `GET /path`.
    pub(crate) line: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

pub(crate) struct MockResponse {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: String,
}

impl MockHttpServer {
    /// Starts a server. `handler` receives the request line (such as `GET /path`) and the request body, and
    /// returns the response status and body.
    pub(crate) async fn start(handler: impl Fn(&str, &str) -> (u16, String) + Send + Sync + 'static) -> Self {
        Self::start_with_headers(move |request| {
            let (status, body) = handler(&request.line, &request.body);
            MockResponse { status, headers: Vec::new(), body }
        })
        .await
    }

    /// Starts a server whose handler reads and writes headers.
    pub(crate) async fn start_with_headers(
        handler: impl Fn(&MockRequest) -> MockResponse + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let request_log = Arc::clone(&requests);
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = serve(stream, &handler, &request_log).await;
            }
        });
        Self { url, requests, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns the requests received so far, each as a request line such as `POST /path` and a body.
    pub(crate) fn requests(&self) -> Vec<(String, String)> {
        self.requests.lock().clone()
    }
}

async fn serve(
    stream: TcpStream,
    handler: &impl Fn(&MockRequest) -> MockResponse,
    requests: &Mutex<Vec<(String, String)>>,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request_line = String::new();
    let mut headers = HeaderMap::new();
    stream.read_line(&mut request_line).await?;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let Some((name, value)) = line.split_once(':') else { break };
        headers.append(name.parse::<HeaderName>().unwrap(), value.trim().parse().unwrap());
    }
    let length = headers.get("content-length").map_or(0, |size| size.to_str().unwrap().parse().unwrap());
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    let body = String::from_utf8_lossy(&body).into_owned();
    let line = request_line.rsplit_once(' ').map_or("", |(request, _)| request).to_owned();
    let request = MockRequest { line, headers, body };
    let MockResponse { status, headers, body } = handler(&request);
    requests.lock().push((request.line, request.body));
    let mut head = format!("HTTP/1.1 {status} OK\r\ncontent-length: {}\r\nconnection: close\r\n", body.len());
    for (name, value) in &headers {
        head.extend([name, ": ", value.as_str(), "\r\n"]);
    }
    stream.write_all(format!("{head}\r\n{body}").as_bytes()).await?;
    stream.flush().await
}
