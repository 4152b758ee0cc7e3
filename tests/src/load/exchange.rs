//! Sends a single HTTP request and verifies the response byte by byte.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::multiplex::SharedConnection;
use super::record::{AppResponse, Cause, Failure};
use super::reply::{
    REQUEST_NUMBER_HEADER, Reply, RequestBody, RequestResult, app_identity, check_page, check_reply,
    empty_body, reset_failure,
};
use super::{RequestKind, multiplex, socket};
use crate::error::format_chain;

const LARGE_BODY_BYTES: usize = 102_400;

/// The events of a whole stream: one immediately, then one per second.
const EVENTS: usize = 4;
/// Minimum number of events that a stream delivers before a pause that is as long as the whole stream should be.
const MIN_EVENTS: usize = 2;

/// Pool of idle connections to one edge.
#[derive(Debug)]
pub(super) struct ConnectionPool {
    pub(super) address: SocketAddr,
    idle_senders: Mutex<Vec<(SendRequest<RequestBody>, Instant)>>,
    pub(super) http2: SharedConnection,
}

impl ConnectionPool {
    pub(super) fn new(address: SocketAddr) -> Self {
        Self { address, idle_senders: Mutex::new(Vec::new()), http2: SharedConnection::default() }
    }

    pub(super) async fn connect_tcp(&self) -> RequestResult<TcpStream> {
        let connect_failure = |error: std::io::Error| Failure::new(Cause::Connect, error.to_string());
        let stream = TcpStream::connect(self.address).await.map_err(connect_failure)?;
        stream.set_nodelay(true).map_err(connect_failure)?;
        Ok(stream)
    }

    async fn connect(&self) -> RequestResult<SendRequest<RequestBody>> {
        let io = TokioIo::new(self.connect_tcp().await?);
        let (sender, connection) = http1::handshake(io).await.map_err(|error| reset_failure(&error))?;
        tokio::spawn(async move {
            // Connection errors surface through the request.
            let _ = connection.await;
        });
        Ok(sender)
    }

    /// Returns an idle connection that the edge has not closed and how long it was idle, or opens a new one. The
    /// edge may close idle connections; that is not a failure, because nothing was sent on them.
    async fn checkout(&self) -> RequestResult<(SendRequest<RequestBody>, Option<Duration>)> {
        loop {
            let idle_sender = self.idle_senders.lock().pop();
            let Some((mut sender, idle_since)) = idle_sender else {
                return Ok((self.connect().await?, None));
            };
            if sender.ready().await.is_ok() {
                return Ok((sender, Some(idle_since.elapsed())));
            }
        }
    }

    fn checkin(&self, sender: SendRequest<RequestBody>) {
        if !sender.is_closed() {
            self.idle_senders.lock().push((sender, Instant::now()));
        }
    }
}

/// Sends request `number` and verifies the response.
pub(super) async fn send_and_verify(
    kind: RequestKind,
    number: u64,
    pool: &ConnectionPool,
    host: &str,
) -> RequestResult<AppResponse> {
    let send = |request| send_request(kind, pool, request);
    let build_request =
        |method, target: String, body| RequestSpec { number, host, method, target, body }.into_request();
    match kind {
        RequestKind::WebSocket => socket::run_session(pool, host, number).await,
        RequestKind::Http2 => multiplex::send_and_verify(pool, host, number).await,
        RequestKind::NewConnection | RequestKind::KeepAlive => {
            let response = send(build_request(Method::GET, "/".to_owned(), empty_body())).await?;
            check_reply(response, |version, body| {
                body.starts_with(format!("hello from {version} ").as_bytes())
            })
        }
        RequestKind::Page => {
            check_page(&send(build_request(Method::GET, "/".to_owned(), empty_body())).await?)
        }
        RequestKind::Slow => {
            let duration_ms = kind.duration(number).as_millis();
            let response =
                send(build_request(Method::GET, format!("/slow?ms={duration_ms}"), empty_body())).await?;
            check_reply(response, |version, body| {
                body == format!("slept {duration_ms} ms in {version}").as_bytes()
            })
        }
        RequestKind::Download => {
            let response =
                send(build_request(Method::GET, format!("/bytes?n={LARGE_BODY_BYTES}"), empty_body()))
                    .await?;
            check_reply(response, |_, body| body == expected_bytes_body(LARGE_BODY_BYTES))
        }
        RequestKind::Post => {
            let text = format!("order {number};").repeat(1 + usize::try_from(number % 50).unwrap_or(0));
            let body = Full::new(Bytes::from(text.clone())).boxed_unsync();
            let response = send(build_request(Method::POST, "/echo".to_owned(), body)).await?;
            check_reply(response, |_, body| body == text.as_bytes())
        }
        RequestKind::Upload => {
            let body = Full::new(Bytes::from(expected_bytes_body(LARGE_BODY_BYTES))).boxed_unsync();
            let response = send(build_request(Method::POST, "/echo".to_owned(), body)).await?;
            check_reply(response, |_, body| body == expected_bytes_body(LARGE_BODY_BYTES))
        }
        RequestKind::Chunked => {
            let response =
                send(build_request(Method::POST, "/echo".to_owned(), chunked_body(number))).await?;
            let expected: String = (0..CHUNK_COUNT).map(|n| chunk(number, n)).collect();
            check_reply(response, |_, body| body == expected.as_bytes())
        }
        RequestKind::Count | RequestKind::Order => {
            let path = if kind == RequestKind::Order { "/orders" } else { "/count" };
            let response = send(build_request(Method::POST, path.to_owned(), empty_body())).await?;
            check_reply(response, |_, body| body == format!("r{number}").as_bytes())
        }
        RequestKind::Events => {
            let request = build_request(Method::GET, format!("/sse?events={EVENTS}"), empty_body());
            let response = pool.connect().await?.send_request(request).await;
            read_events(response.map_err(|error| reset_failure(&error))?, kind.duration(number)).await
        }
    }
}

struct RequestSpec<'a> {
    number: u64,
    host: &'a str,
    method: Method,
    target: String,
    body: RequestBody,
}

impl RequestSpec<'_> {
    fn into_request(self) -> Request<RequestBody> {
        let mut request = Request::new(self.body);
        *request.method_mut() = self.method;
        // The request targets are literals in this file and the hosts are test host names, so both always
        // parse.
        *request.uri_mut() = self.target.parse().unwrap_or_default();
        let headers =
            [(header::HOST, self.host.to_owned()), (REQUEST_NUMBER_HEADER, format!("r{}", self.number))];
        for (name, value) in headers {
            if let Ok(value) = value.parse() {
                request.headers_mut().insert(name, value);
            }
        }
        request
    }
}

async fn send_request(
    kind: RequestKind,
    pool: &ConnectionPool,
    request: Request<RequestBody>,
) -> RequestResult<Reply> {
    let reuse_connection = !matches!(kind, RequestKind::NewConnection | RequestKind::Order);
    let (mut sender, idle_time) =
        if reuse_connection { pool.checkout().await? } else { (pool.connect().await?, None) };
    let response = sender.send_request(request).await.map_err(|error| {
        let mut failure = reset_failure(&error);
        // This shows whether the request was sent just as the edge's idle timeout closed the connection.
        if let Some(idle_time) = idle_time {
            failure.detail = format!("{} (the connection had been idle for {idle_time:.1?})", failure.detail);
        }
        failure
    })?;
    let (head, body) = response.into_parts();
    let body = body.collect().await.map_err(|error| reset_failure(&error))?.to_bytes();
    if reuse_connection {
        pool.checkin(sender);
    }
    Ok(Reply { status: head.status, app: app_identity(&head.headers), body })
}

/// Reads server-sent events until the application ends the stream, or until it pauses for `patience`. A stream that
/// closes earlier fails with `Cause::Cut`. A client that left at a fixed time could miss a cut that the edge counts.
async fn read_events(response: Response<Incoming>, patience: Duration) -> RequestResult<AppResponse> {
    let Some(app) = app_identity(response.headers()) else {
        let detail = format!("status {} did not come from the application", response.status());
        return Err(Failure::new(Cause::Platform, detail));
    };
    let mut body = response.into_body();
    let mut text = Vec::new();
    let count = |text: &[u8]| text.windows(6).filter(|window| *window == b"data: ").count();
    loop {
        match tokio::time::timeout(patience, body.frame()).await {
            Ok(Some(Ok(frame))) => text.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data)),
            Ok(Some(Err(error))) => return Err(Failure::new(Cause::Cut, format_chain(&error))),
            Ok(None) if count(&text) < EVENTS => return Err(Failure::new(Cause::Cut, "the stream closed")),
            Err(_) if count(&text) < MIN_EVENTS => {
                let detail = format!("received {} events, and then none for {patience:?}", count(&text));
                return Err(Failure::new(Cause::Body, detail));
            }
            Ok(None) | Err(_) => return Ok(app.into_response(false)),
        }
    }
}

const CHUNK_COUNT: u64 = 5;

fn chunk(number: u64, n: u64) -> String {
    format!("part {n} of {number}\n").repeat(20)
}

fn chunked_body(number: u64) -> RequestBody {
    let parts = stream::unfold(0, move |n| async move {
        if n == CHUNK_COUNT {
            return None;
        }
        if n > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Some((Ok(Frame::data(Bytes::from(chunk(number, n)))), n + 1))
    });
    StreamBody::new(parts).boxed_unsync()
}

/// Returns the body that the application sends for `/bytes`.
fn expected_bytes_body(n: usize) -> Vec<u8> {
    (b'a'..=b'z').cycle().take(n).collect()
}
