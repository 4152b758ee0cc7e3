//! A loopback server that sends one prepared reply on each connection, and records the requests.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::{Location, ObjectStore};

pub(super) enum Reply {
    /// Sends these bytes, and closes the connection.
    Send(String),
    Silence,
}

/// The head and the body.
type Request = (String, Vec<u8>);

pub(super) struct Server {
    endpoint: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    pub(super) async fn start(replies: impl IntoIterator<Item = Reply>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server =
            Self { endpoint: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let (replies, requests) = (Vec::from_iter(replies), Arc::clone(&server.requests));
        tokio::spawn(async move {
            for reply in replies {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let Reply::Send(text) = reply else {
                    let _ = stream.read_to_end(&mut Vec::new()).await;
                    continue;
                };
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
                stream.read_exact(&mut body).await.unwrap();
                requests.lock().push((head, body));
                stream.write_all(text.as_bytes()).await.unwrap();
            }
        });
        server
    }

    pub(super) fn store(&self) -> ObjectStore {
        let (to, endpoint) = ("s3://shop/temps", self.endpoint.as_str());
        ObjectStore::new(
            Location { to, endpoint, region: "", access_key: "id", secret_key: "CANARY" }.parse().unwrap(),
        )
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.requests.lock().clone()
    }
}

pub(super) fn response(status: u16, headers: &str, body: &str) -> Reply {
    let length = body.len();
    Reply::Send(format!(
        "HTTP/1.1 {status} \r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}"
    ))
}

pub(super) fn ok(body: &str) -> Reply {
    response(200, "", body)
}

pub(super) fn error(status: u16, code: &str) -> Reply {
    response(status, "", &format!("<Error><Code>{code}</Code><Message>It&apos;s so.</Message></Error>"))
}
