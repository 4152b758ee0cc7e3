//! The standard gRPC health check, `grpc.health.v1.Health/Check`, for the server as a whole.
//!
//! A gRPC server may not respond to a GET request, and some reset the stream. A server that does not
//! implement the health service still passes the check, because it responded.

use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2;
use hyper::{HeaderMap, Request, Response, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use super::{CheckResult, USER_AGENT};
use crate::http_client;

const HEALTH_CHECK_PATH: &str = "/grpc.health.v1.Health/Check";
const CONTENT_TYPE: &str = "application/grpc";
/// An uncompressed, zero-length message. It names no service, so it queries the whole server.
const EMPTY_REQUEST: [u8; 5] = [0; 5];
/// Upper bound on the size of a valid response.
const MAX_RESPONSE_BYTES: usize = 1024;

/// Whether a response came from a gRPC server.
pub(super) fn is_grpc_response(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).map(header::HeaderValue::as_bytes);
    content_type.is_some_and(|content_type| content_type.starts_with(CONTENT_TYPE.as_bytes()))
}

/// Queries the server's health. Returns `None` if the server does not speak gRPC.
pub(super) async fn check(address: SocketAddr, host: &str) -> Option<CheckResult> {
    let request = Request::post(format!("http://{host}{HEALTH_CHECK_PATH}"))
        .header(header::USER_AGENT, USER_AGENT)
        .header(header::CONTENT_TYPE, CONTENT_TYPE)
        .header(header::TE, "trailers")
        .body(Full::new(Bytes::from_static(&EMPTY_REQUEST)))
        .ok()?;
    let stream = TcpStream::connect(address).await.ok()?;
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.ok()?;
    let response_future = async move { read_response(sender.send_request(request).await.ok()?).await };
    let (status, message) = http_client::drive(connection, response_future).await?;
    Some(evaluate_response(&status, &message))
}

/// Reads the gRPC status code and the response message.
async fn read_response(response: Response<hyper::body::Incoming>) -> Option<(String, Vec<u8>)> {
    if !is_grpc_response(response.headers()) {
        return None;
    }
    let (head, mut body) = response.into_parts();
    let mut status = grpc_status(&head.headers);
    let mut message = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { break };
        status = status.or_else(|| frame.trailers_ref().and_then(grpc_status));
        message.extend(frame.data_ref().into_iter().flatten());
        if message.len() > MAX_RESPONSE_BYTES {
            break;
        }
    }
    Some((status.unwrap_or_default(), message))
}

fn grpc_status(headers: &HeaderMap) -> Option<String> {
    Some(headers.get("grpc-status")?.to_str().ok()?.to_owned())
}

/// Converts a gRPC health response to a check result. The encoding is defined in `health.proto`.
fn evaluate_response(status: &str, message: &[u8]) -> CheckResult {
    let (passed, description) = match status {
        "0" => match message.get(5..) {
            Some([8, 1, ..]) => (true, "SERVING"),
            Some([8, 2, ..]) => (false, "NOT_SERVING"),
            Some([8, 3, ..]) => (false, "SERVICE_UNKNOWN"),
            Some(_) | None => (false, "UNKNOWN"),
        },
        "12" => (true, "UNIMPLEMENTED, which counts as healthy"),
        // The server is up, but requires authorization.
        "7" => (true, "PERMISSION_DENIED, which counts as healthy"),
        "16" => (true, "UNAUTHENTICATED, which counts as healthy"),
        "" => (false, "without a status"),
        other => {
            return CheckResult { passed: false, text: format!("grpc.health.v1 answered status {other}") };
        }
    };
    CheckResult { passed, text: format!("grpc.health.v1 answered {description}") }
}

#[cfg(test)]
mod tests {
    use super::evaluate_response;

    #[test]
    fn maps_grpc_status_to_check_result() {
        for (status, message, passed, description) in [
            ("0", &[0, 0, 0, 0, 2, 8, 1][..], true, "SERVING"),
            ("0", &[0, 0, 0, 0, 2, 8, 2], false, "NOT_SERVING"),
            ("0", &[0, 0, 0, 0, 0], false, "UNKNOWN"),
            ("0", &[], false, "UNKNOWN"),
            ("12", &[], true, "UNIMPLEMENTED"),
            ("16", &[], true, "UNAUTHENTICATED"),
            ("14", &[], false, "status 14"),
            ("", &[], false, "without a status"),
        ] {
            let result = evaluate_response(status, message);
            assert_eq!(result.passed, passed, "{status:?} {message:?}");
            assert!(result.text.contains(description), "{result:?}");
        }
    }
}
