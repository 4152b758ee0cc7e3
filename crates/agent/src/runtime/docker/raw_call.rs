//! Calls to the engine that bollard does not offer.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixStream;

use super::engine::Engine;

impl Engine {
    pub(super) async fn get_json(
        &self,
        path: &str,
        max_bytes: usize,
        timeout: Duration,
    ) -> io::Result<Value> {
        let request = self.call_raw(Method::GET, path, String::new(), max_bytes);
        match tokio::time::timeout(timeout, request).await?.map_err(io::Error::other)? {
            (status, value) if status.is_success() => Ok(value),
            (status, _) => Err(io::Error::other(format!("the container engine responded with {status}"))),
        }
    }

    /// Sends a request with a JSON body, which may be empty. Has no timeout.
    pub(crate) async fn call_raw(
        &self,
        method: Method,
        path: &str,
        body: String,
        max_response_bytes: usize,
    ) -> Result<(StatusCode, Value), Box<dyn Error + Send + Sync>> {
        let stream = UnixStream::connect(self.socket()).await?;
        let prefix = self.path_prefix().await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let request = Request::builder()
            .method(method)
            .uri(format!("{prefix}{path}"))
            .header("host", "docker")
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body)))?;
        // The connection ends when `sender` is dropped.
        let exchange = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, max_response_bytes).collect().await?.to_bytes();
            Ok((head.status, serde_json::from_slice(&body).unwrap_or_default()))
        };
        tokio::join!(exchange, connection).0
    }
}
