//! From the head of an answer to what the client gets.

use std::rc::Rc;

use http::header::{CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderValue, UPGRADE};
use http::{Response, StatusCode, Version};

use crate::client::body::{Answer, Owed};
use crate::client::connections::Active;
use crate::client::headers::{clean_response, lists};
use crate::client::log_entry::Record;
use crate::http1::body::Incoming;
use crate::process::counters::Account;
use crate::process::worker::Worker;
use crate::upstream::call::Call;
use crate::upstream::instance::Lease;
use crate::upstream::pool::Carrier;
use crate::upstream::tunnel;

/// An answer, and what belongs to it.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) response: Response<Incoming>,
    pub(crate) carrier: Option<Carrier>,
    pub(crate) lease: Option<Lease>,
    pub(crate) account: Option<Rc<Account>>,
    /// The client's line in the log, which lasts as long as a tunnel.
    pub(crate) record: Option<Rc<Record>>,
    pub(crate) active: Active,
}

/// What the client gets. `Err`: the protocol changed to one for which the client had not asked.
pub(crate) fn deliver(
    worker: &Rc<Worker>,
    call: Call,
    delivery: Delivery,
) -> Result<Response<Answer>, Active> {
    let Delivery { mut response, carrier, lease, account, record, active } = delivery;
    *response.version_mut() = Version::HTTP_11;
    if let Some(upload) = &call.upload {
        upload.answer_begins();
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let protocol = response.headers().get(UPGRADE).filter(|protocol| asks_for(&call.headers, protocol));
        let (Some(client), Some(protocol)) = (call.upgrade, protocol.cloned()) else { return Err(active) };
        let is_websocket = protocol.as_bytes().trim_ascii().eq_ignore_ascii_case(b"websocket");
        clean_response(response.headers_mut());
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(UPGRADE, protocol);
        let upstream = hyper::upgrade::on(&mut response);
        tunnel::open(worker, client, upstream, tunnel::Held { carrier, lease, record, is_websocket });
        return Ok(response.map(|_| Answer::text(bytes::Bytes::new(), Some(active))));
    }
    clean_response(response.headers_mut());
    // It has no body, whatever its length says, and clients of HTTP/2 take such an answer for a broken one.
    if response.status() == StatusCode::NO_CONTENT {
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    // A client that was not asked for its body must not send it as the next request.
    if call.upload.as_ref().is_some_and(|upload| upload.held_back()) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let owed = Owed { carrier, upload: call.upload, lease, account, active: Some(active) };
    Ok(response.map(|incoming| Answer::stream(incoming, owed)))
}

/// Whether a request names this protocol among those it would change to.
fn asks_for(request: &HeaderMap, protocol: &HeaderValue) -> bool {
    let protocol = protocol.to_str().unwrap_or_default().trim();
    !protocol.is_empty() && request.get(UPGRADE).is_some_and(|asked| lists(asked, protocol))
}
