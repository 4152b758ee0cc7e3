//! A loopback HTTP server that mocks third-party APIs and records the requests it receives.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

/// A mock HTTP server that runs until it is dropped.
pub(crate) struct MockHttpServer {
    pub(crate) url: String,
    requests: Arc<Mutex<Vec<(String, String)>>>,
    _task: AbortOnDropHandle<()>,
}

impl MockHttpServer {
    /// Starts a server. `handler` receives the request line (such as `GET /path`) and the request body, and
    /// returns the response status and body.
    pub(crate) async fn start(handler: impl Fn(&str, &str) -> (u16, String) + Send + Sync + 'static) -> Self {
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
        self.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

async fn serve(
    stream: TcpStream,
    handler: &impl Fn(&str, &str) -> (u16, String),
    requests: &Mutex<Vec<(String, String)>>,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let (mut request_line, mut length) = (String::new(), 0);
    stream.read_line(&mut request_line).await?;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        if line.trim().is_empty() {
            break;
        }
        if let Some(size) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = size.trim().parse().unwrap_or_default();
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    let body = String::from_utf8_lossy(&body).into_owned();
    let request = request_line.rsplit_once(' ').map_or("", |(request, _)| request).to_owned();
    let (status, response) = handler(&request, &body);
    requests.lock().unwrap_or_else(PoisonError::into_inner).push((request, body));
    let head =
        format!("HTTP/1.1 {status} OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", response.len());
    stream.write_all((head + &response).as_bytes()).await?;
    stream.flush().await
}
