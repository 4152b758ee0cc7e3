//! Sends one HTTP request over a connection of its own. Dropping the future closes the connection.

use bytes::Bytes;
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::http::request;
use hyper::{Request, Response, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use temps_core::model::Protocol;
use tokio::net::TcpStream;

/// Starts building a GET request. The host goes in the `Host` header for HTTP/1, and in the URI for HTTP/2.
pub(crate) fn get(protocol: Protocol, host: &str, path: &str) -> request::Builder {
    match protocol {
        Protocol::Http1 => Request::get(path).header(header::HOST, host).header(header::CONNECTION, "close"),
        Protocol::Http2 => Request::get(format!("http://{host}{path}")),
    }
}

/// Sends a request to an instance, and keeps the connection open until `read_response` has finished.
pub(crate) async fn send<F: Future>(
    stream: TcpStream,
    protocol: Protocol,
    request: Request<Empty<Bytes>>,
    read_response: impl FnOnce(Response<Incoming>) -> F,
) -> hyper::Result<F::Output> {
    let io = TokioIo::new(stream);
    match protocol {
        Protocol::Http1 => {
            let (mut sender, connection) = http1::handshake(io).await?;
            drive(connection, async { Ok(read_response(sender.send_request(request).await?).await) }).await
        }
        Protocol::Http2 => {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
            drive(connection, async { Ok(read_response(sender.send_request(request).await?).await) }).await
        }
    }
}

/// Runs `exchange` while polling `connection`, because hyper transfers data only while the connection is
/// polled. If the connection fails, `exchange` reports the error.
pub(crate) async fn drive<T>(
    connection: impl Future<Output = hyper::Result<()>>,
    exchange: impl Future<Output = T>,
) -> T {
    tokio::pin!(exchange);
    tokio::select! {
        biased;
        result = &mut exchange => result,
        _ = connection => exchange.await,
    }
}
