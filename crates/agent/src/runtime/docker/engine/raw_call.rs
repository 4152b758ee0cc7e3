//! Calls to the engine that bollard does not offer.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Body;
use hyper::client::conn::http1::{self, Connection, SendRequest};
use hyper::http::request;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixStream;

use super::{Engine, EngineError};
use crate::http_client;

impl Engine {
    /// Opens a connection to the engine, which the caller must poll. If `read_buffer_bytes` is `None`, hyper
    /// sizes the read buffer adaptively.
    pub(crate) async fn open_connection<B>(
        &self,
        read_buffer_bytes: Option<usize>,
    ) -> io::Result<(SendRequest<B>, Connection<TokioIo<UnixStream>, B>)>
    where
        B: Body + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let io = TokioIo::new(UnixStream::connect(self.socket()).await?);
        http1::Builder::new()
            .read_buf_exact_size(read_buffer_bytes)
            .handshake(io)
            .await
            .map_err(io::Error::other)
    }

    /// Starts a request for `path` in the API version that was negotiated with the engine.
    pub(crate) async fn new_request(
        &self,
        method: Method,
        path: &str,
    ) -> Result<request::Builder, EngineError> {
        let prefix = self.path_prefix().await?;
        Ok(Request::builder().method(method).uri(format!("{prefix}{path}")).header("host", "docker"))
    }

    pub(crate) async fn get_json(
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
        let (mut sender, connection) = self.open_connection(None).await?;
        let request = self
            .new_request(method, path)
            .await?
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body)))?;
        let exchange = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, max_response_bytes).collect().await?.to_bytes();
            Ok((head.status, serde_json::from_slice(&body).unwrap_or_default()))
        };
        http_client::drive(connection, exchange).await
    }
}
