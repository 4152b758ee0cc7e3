//! Passes the webhooks of git forges to this node's server, on any host.
//!
//! The path is below the one at which edges prove their cluster, which has never reached an application. The
//! server's socket serves only webhooks, and the server checks their signatures.

use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use http::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tracing::debug;

use super::body::ResponseBody;
use super::body_watch::Remainder;
use super::deliver::{Delivery, deliver_response};
use super::local_reply::LocalReply;
use crate::client::connections::tls::{CLUSTER_PROOF_PATH, MAX_NONCE_BYTES};
use crate::client::connections::{ActiveRequest, Client};
use crate::client::headers::sanitize_request;
use crate::client::requests::request_id::RequestContext;
use crate::client::requests::requested_host::RequestedHost;
use crate::client::requests::unread_body::discard;
use crate::http1::body::Incoming;
use crate::upstream::call::Call;
use crate::upstream::forwarded_headers::{client_address, insert_forwarding_headers};
use crate::upstream::pool::UpstreamConnection;
use crate::upstream::upgrade::handshake;
use crate::worker::Worker;

/// Time for the upload and the server's response. Forges give up after about 10 s.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Keeps one slow client from occupying all of the server's connections for webhooks.
const MAX_PER_ADDRESS: usize = 4;

pub(in crate::client) fn is_webhook<B>(request: &Request<B>) -> bool {
    request.method() == Method::POST && server_uri(request.uri()).is_some()
}

/// Returns `/hooks/NAME` for the address of a webhook.
fn server_uri(uri: &Uri) -> Option<Uri> {
    let path = uri.path().strip_prefix(CLUSTER_PROOF_PATH).filter(|path| path.len() <= MAX_NONCE_BYTES)?;
    let is_name_byte = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_".contains(&b);
    path.strip_prefix("hooks/").filter(|name| !name.is_empty() && name.bytes().all(is_name_byte))?;
    format!("/{path}").parse().ok()
}

/// Returns the server's response to a request for which [`is_webhook`] holds.
pub(in crate::client) async fn forward(
    worker: &Rc<Worker>,
    client: &Client,
    host: &RequestedHost,
    context: &RequestContext,
    active_request: ActiveRequest,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    let (parts, incoming) = request.into_parts();
    let mut headers = parts.headers;
    let address = client_address(&headers, client);
    let options = sanitize_request(&mut headers, client);
    let origin = insert_forwarding_headers(&mut headers, client, &host.header, &context.id);
    let uri = server_uri(&parts.uri).unwrap_or_default();
    let mut call = Call::new(parts.method, &uri, headers, incoming, &options, None);
    call.origin = origin;
    if let Some(record) = &context.record {
        record.on_forward(&mut call);
    }
    let upload = call.upload.clone();
    let result = tokio::time::timeout(TIMEOUT, send(worker, address, &call)).await;
    let result = match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok((response, connection)) => {
            let connection = Some(connection);
            let delivery = Delivery {
                remainder: Remainder::of(&response),
                response,
                connection,
                lease: None,
                counters: None,
                record: None,
                active_request,
            };
            deliver_response(worker, call, delivery)
        }
        Err(error) => {
            debug!(%error, "cannot pass a webhook to the server");
            Err(active_request)
        }
    };
    result.unwrap_or_else(|active_request| {
        let response = context.reply(&LocalReply::NoServer, host.display_name(), active_request);
        discard(parts.version, upload, response)
    })
}

async fn send(
    worker: &Worker,
    address: IpAddr,
    call: &Call,
) -> io::Result<(Response<Incoming>, UpstreamConnection)> {
    let permit = worker.shared.webhook_limiter.try_acquire(address, MAX_PER_ADDRESS);
    let _permit = permit.ok_or_else(|| io::Error::other("too many webhooks from one address"))?;
    let stream = UnixStream::connect(&worker.shared.webhook_socket).await?;
    let mut connection = handshake(TokioIo::new(stream)).await?;
    let response =
        connection.sender.send_request(call.to_instance_tunnel()).await.map_err(io::Error::other)?;
    Ok((response.map(Into::into), UpstreamConnection::Upgrade(connection)))
}
