//! gRPC over a connection to the engine that was upgraded to HTTP/2.

use std::io;

use bollard::errors::Error;
use bytes::{BufMut, Bytes, BytesMut};
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper::client::conn::http2::SendRequest;
use hyper::header::{CONNECTION, CONTENT_TYPE, TE, UPGRADE};
use hyper::http::request::Builder;
use hyper::upgrade::Upgraded;
use hyper::{Request, StatusCode};
use percent_encoding::percent_decode;
use prost::Message;

use super::io_error;
use crate::http_client;
use crate::runtime::docker::Engine;

pub(super) const MEDIA_TYPE: &str = "application/grpc";
/// A message is preceded by a compression flag and a 4-byte length.
const FRAME_HEADER_BYTES: usize = 5;
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// Sends `request` and returns its connection. The inner error is the status of an engine that lacks the endpoint.
pub(super) async fn upgrade(engine: &Engine, request: Builder) -> io::Result<Result<Upgraded, StatusCode>> {
    let request = request.header(CONNECTION, "Upgrade").header(UPGRADE, "h2c");
    let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    let (mut sender, connection) = engine.open_connection(None).await?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => {
                hyper::upgrade::on(response).await.map(Ok).map_err(io::Error::other)
            }
            // A temporary failure must not fail the build, so it is reported like a lost connection.
            status if status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED => {
                Err(io::Error::other(format!("cannot connect to BuildKit: {status}")))
            }
            status => Ok(Err(status)),
        }
    };
    http_client::drive(connection.with_upgrades(), exchange).await
}

pub(super) fn frame(message: &[u8]) -> Bytes {
    let mut body = BytesMut::new();
    body.put_u8(0);
    body.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    body.put_slice(message);
    body.freeze()
}

pub(super) fn decode<M: Message + Default>(frame: &[u8]) -> Result<M, prost::DecodeError> {
    M::decode(frame.get(FRAME_HEADER_BYTES..).unwrap_or_default())
}

/// Calls a method of BuildKit for the build `build_id`.
pub(super) async fn call<M: Message + Default>(
    mut sender: SendRequest<Full<Bytes>>,
    build_id: &str,
    method: &str,
    message: impl Message,
) -> Result<M, Error> {
    let request = Request::post(format!("http://docker{method}"))
        .header(CONTENT_TYPE, MEDIA_TYPE)
        .header(TE, "trailers")
        .header("buildkit-controlapi-buildid", build_id)
        .body(Full::new(frame(&message.encode_to_vec())));
    let (head, body) = sender.send_request(request.map_err(io_error)?).await.map_err(io_error)?.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(io_error)?;
    // A response without a message has its status in the headers.
    let trailers = body.trailers().unwrap_or(&head.headers);
    if trailers.get("grpc-status").is_none_or(|status| status != "0") {
        let reason =
            trailers.get("grpc-message").map_or(&b"BuildKit sent no result"[..], |text| text.as_bytes());
        return Err(Error::DockerStreamError {
            error: percent_decode(reason).decode_utf8_lossy().into_owned(),
        });
    }
    decode(&body.to_bytes()).map_err(io_error)
}
