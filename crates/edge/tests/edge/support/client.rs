//! A raw HTTP/1.1 client that sends exactly the given bytes.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::with_timeout;

pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    buffer: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
    pub(crate) trailers: Vec<(String, String)>,
}

impl Response {
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, v)| v.as_str())
    }
}

/// Sends one GET on a new connection.
pub(crate) async fn get(address: SocketAddr, host: &str, path: &str) -> Response {
    let mut client = Client::connect(address).await;
    client.get(host, path).await
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self::try_connect(address).await.expect("the edge should accept the connection")
    }

    pub(crate) async fn try_connect(address: SocketAddr) -> std::io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self::from_stream(stream))
    }

    pub(crate) fn from_stream(stream: TcpStream) -> Self {
        Self { stream, buffer: Vec::new() }
    }

    pub(crate) async fn connect_from(ip: &str, address: SocketAddr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::new(ip.parse().unwrap(), 0)).unwrap();
        let stream = socket.connect(address).await.unwrap();
        Self { stream, buffer: Vec::new() }
    }

    /// Connects with a small receive buffer, so that what the client has not read stays with the edge.
    pub(crate) async fn connect_with_buffer(address: SocketAddr, bytes: u32) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(bytes).unwrap();
        Self::from_stream(socket.connect(address).await.unwrap())
    }

    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.expect("the edge should read the request");
    }

    pub(crate) async fn get(&mut self, host: &str, path: &str) -> Response {
        self.send(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n")).await;
        self.read_response().await
    }

    pub(crate) async fn post(&mut self, host: &str, path: &str, body: &str) -> Response {
        let length = body.len();
        self.send(format!("POST {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {length}\r\n\r\n{body}"))
            .await;
        self.read_response().await
    }

    pub(crate) async fn read_response(&mut self) -> Response {
        self.try_read_response().await.expect("a complete response")
    }

    /// Reads the next response, skipping interim ones. Returns `None` if the connection closes before the
    /// response is complete.
    pub(crate) async fn try_read_response(&mut self) -> Option<Response> {
        let mut response = loop {
            let response = self.read_head().await?;
            if response.status == 101 || response.status >= 200 {
                break response;
            }
        };
        response.body = self.read_body(&mut response).await?;
        Some(response)
    }

    /// Reads the next response head, which may be an interim (1xx) response.
    pub(crate) async fn read_head(&mut self) -> Option<Response> {
        let text = with_timeout("reading the response head", self.read_until(b"\r\n\r\n")).await?;
        let text = String::from_utf8(text).unwrap();
        let mut lines = text.split("\r\n");
        let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
        Some(Response { status, headers: parse_headers(lines), body: Vec::new(), trailers: Vec::new() })
    }

    async fn read_body(&mut self, response: &mut Response) -> Option<Vec<u8>> {
        if response.status == 101 || response.status == 204 || response.status == 304 {
            return Some(Vec::new());
        }
        if response.header("transfer-encoding") == Some("chunked") {
            let mut body = Vec::new();
            loop {
                let chunk = self.read_chunk().await?;
                if chunk.is_empty() {
                    let mut trailers = Vec::new();
                    loop {
                        let line = self.read_until(b"\r\n").await?;
                        if line == b"\r\n" {
                            break;
                        }
                        trailers.push(String::from_utf8(line).unwrap().trim().to_owned());
                    }
                    response.trailers = parse_headers(trailers.iter().map(String::as_str));
                    return Some(body);
                }
                body.extend(chunk);
            }
        }
        let length = response.header("content-length")?.parse().ok()?;
        with_timeout("reading the response body", self.read_bytes(length)).await
    }

    /// Reads one chunk of a chunked body. The last chunk is empty.
    pub(crate) async fn read_chunk(&mut self) -> Option<Vec<u8>> {
        let size_line = with_timeout("reading a chunk", self.read_until(b"\r\n")).await?;
        let size = usize::from_str_radix(String::from_utf8(size_line).unwrap().trim(), 16).unwrap();
        if size == 0 {
            return Some(Vec::new());
        }
        let chunk = self.read_bytes(size).await?;
        self.read_bytes(2).await?;
        Some(chunk)
    }

    pub(crate) async fn read_until(&mut self, delimiter: &[u8]) -> Option<Vec<u8>> {
        loop {
            if let Some(pos) = self.buffer.windows(delimiter.len()).position(|window| window == delimiter) {
                return Some(self.buffer.drain(..pos + delimiter.len()).collect());
            }
            self.fill_buffer().await?;
        }
    }

    pub(crate) async fn read_bytes(&mut self, n: usize) -> Option<Vec<u8>> {
        while self.buffer.len() < n {
            self.fill_buffer().await?;
        }
        Some(self.buffer.drain(..n).collect())
    }

    /// Reads until the connection closes.
    pub(crate) async fn read_to_end(&mut self) -> Vec<u8> {
        with_timeout("waiting for the connection to close", async {
            while self.fill_buffer().await.is_some() {}
        })
        .await;
        std::mem::take(&mut self.buffer)
    }

    async fn fill_buffer(&mut self) -> Option<()> {
        self.buffer.reserve(64 * 1024);
        (self.stream.read_buf(&mut self.buffer).await.ok()? > 0).then_some(())
    }
}

fn parse_headers<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<(String, String)> {
    lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim().to_owned()))
        .collect()
}
