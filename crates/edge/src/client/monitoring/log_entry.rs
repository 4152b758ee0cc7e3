//! The access log entry of one request: a line of JSON, written when the request ends.
//!
//! The fields are stable and present in every line; unknown values are `null`.
//!
//! | field | meaning |
//! |---|---|
//! | `time` | when the request ended: RFC 3339, UTC, with milliseconds |
//! | `request_id` | the ID sent to the application and the client |
//! | `client` | the client's address, as sent to the application in `X-Real-IP` |
//! | `method`, `host` | as sent by the client |
//! | `path` | without the query, which may contain secrets |
//! | `status` | `null` if the client disconnected before the response |
//! | `bytes_in`, `bytes_out` | request and response body sizes, or tunnel traffic in each direction |
//! | `duration_ms` | from the end of the request head to the end of the response or tunnel |
//! | `first_byte_ms` | time until the response head |
//! | `environment` | numeric ID of the environment |
//! | `release`, `instance`, `node` | numeric IDs of the responder; `null` if no application responded |
//! | `protocol` | the client's HTTP version, such as `HTTP/1.1` |
//! | `user_agent` | the `User-Agent` header |
//! | `retries` | number of failed attempts |
//! | `error` | why no application responded, or why the response is incomplete |
//! | `dropped` | number of lines dropped before this one; omitted if 0 |
//!
//! Client-controlled values are truncated if too long, and invalid UTF-8 is replaced with `U+FFFD`.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use http::header::{HOST, HeaderValue, USER_AGENT};
use http::{Request, StatusCode};
use jiff::Timestamp;
use serde::{Serialize, Serializer};
use temps_core::model::{EnvironmentId, InstanceId, NodeId, ReleaseId};

use super::access_log::AccessLog;
use crate::client::connections::Client;
use crate::upstream::call::Call;
use crate::upstream::forwarded_headers::REAL_IP;

/// Length limits for client-controlled values.
const MAX_METHOD_BYTES: usize = 32;
const MAX_FIELD_BYTES: usize = 256;
const MAX_PATH_BYTES: usize = 2048;

/// One line of the access log.
#[derive(Debug, Serialize)]
pub(crate) struct LogEntry {
    #[serde(serialize_with = "rfc3339")]
    pub(crate) time: SystemTime,
    pub(crate) request_id: String,
    pub(crate) client: String,
    pub(crate) method: String,
    pub(crate) host: Option<String>,
    pub(crate) path: String,
    pub(crate) status: Option<u16>,
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    pub(crate) duration_ms: f64,
    pub(crate) first_byte_ms: Option<f64>,
    pub(crate) environment: Option<EnvironmentId>,
    pub(crate) release: Option<ReleaseId>,
    pub(crate) instance: Option<InstanceId>,
    pub(crate) node: Option<NodeId>,
    pub(crate) protocol: String,
    pub(crate) user_agent: Option<String>,
    pub(crate) retries: u32,
    pub(crate) error: Option<Cow<'static, str>>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) dropped: u64,
}

// `skip_serializing_if` requires a function that takes a reference.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(n: &u64) -> bool {
    *n == 0
}

fn rfc3339<S: Serializer>(time: &SystemTime, serializer: S) -> Result<S::Ok, S::Error> {
    let time = Timestamp::try_from(*time).map_err(serde::ser::Error::custom)?;
    serializer.collect_str(&format_args!("{time:.3}"))
}

/// Collects the log entry of a request in progress. The entry is written when the last reference is dropped.
#[derive(Debug)]
pub(crate) struct LogRecord {
    log: AccessLog,
    started_at: Instant,
    /// `Some` until the record is dropped.
    entry: RefCell<Option<Box<LogEntry>>>,
    bytes_received: RefCell<Option<Rc<Cell<u64>>>>,
    /// Whether the whole response was forwarded.
    is_complete: Cell<bool>,
}

impl LogRecord {
    pub(crate) fn begin<B>(
        log: &AccessLog,
        client: &Client,
        id: &HeaderValue,
        request: &Request<B>,
    ) -> Rc<Self> {
        let entry = LogEntry {
            time: SystemTime::UNIX_EPOCH,
            request_id: truncate(id.as_bytes(), MAX_FIELD_BYTES),
            client: truncate(client.address.as_bytes(), MAX_FIELD_BYTES),
            method: truncate(request.method().as_str().as_bytes(), MAX_METHOD_BYTES),
            host: match request.uri().authority() {
                Some(authority) => Some(truncate(authority.as_str().as_bytes(), MAX_FIELD_BYTES)),
                None => request.headers().get(HOST).map(|host| truncate(host.as_bytes(), MAX_FIELD_BYTES)),
            },
            path: truncate(request.uri().path().as_bytes(), MAX_PATH_BYTES),
            status: None,
            bytes_in: 0,
            bytes_out: 0,
            duration_ms: 0.0,
            first_byte_ms: None,
            environment: None,
            release: None,
            instance: None,
            node: None,
            protocol: format!("{:?}", request.version()),
            user_agent: request
                .headers()
                .get(USER_AGENT)
                .map(|agent| truncate(agent.as_bytes(), MAX_FIELD_BYTES)),
            retries: 0,
            error: None,
            dropped: 0,
        };
        Rc::new(Self {
            log: log.clone(),
            started_at: Instant::now(),
            entry: RefCell::new(Some(Box::new(entry))),
            bytes_received: RefCell::default(),
            is_complete: Cell::new(false),
        })
    }

    pub(crate) fn update(&self, modify: impl FnOnce(&mut LogEntry)) {
        if let Some(entry) = self.entry.borrow_mut().as_mut() {
            modify(entry);
        }
    }

    /// Records that the request is about to be forwarded to an application.
    pub(crate) fn on_forward(&self, call: &mut Call) {
        call.is_logged = true;
        *self.bytes_received.borrow_mut() = call.upload.as_ref().map(|upload| upload.byte_counter());
        if let Some(address) = call.headers.get(REAL_IP) {
            self.update(|entry| entry.client = truncate(address.as_bytes(), MAX_FIELD_BYTES));
        }
    }

    pub(crate) fn on_response(&self, status: StatusCode) {
        let first_byte_ms = to_millis(self.started_at.elapsed());
        self.update(|entry| {
            entry.status = Some(status.as_u16());
            entry.first_byte_ms = Some(first_byte_ms);
        });
    }

    pub(crate) fn mark_complete(&self) {
        self.is_complete.set(true);
    }
}

impl Drop for LogRecord {
    fn drop(&mut self) {
        let Some(mut entry) = self.entry.borrow_mut().take() else { return };
        entry.time = SystemTime::now();
        entry.duration_ms = to_millis(self.started_at.elapsed());
        entry.bytes_in +=
            self.bytes_received.borrow().as_ref().map_or(0, |bytes_received| bytes_received.get());
        if !self.is_complete.get() && entry.error.is_none() {
            entry.error = Some("the client left".into());
        }
        self.log.write(entry);
    }
}

/// Returns milliseconds with three decimal places.
fn to_millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

fn truncate(bytes: &[u8], max_bytes: usize) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(max_bytes)]).into_owned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::to_millis;

    #[test]
    fn logs_durations_from_microseconds_to_days() {
        let logged = |duration| serde_json::to_string(&to_millis(duration)).unwrap();
        assert_eq!(logged(Duration::from_nanos(1_234_567)), "1.234");
        assert_eq!(logged(Duration::new(3 * 86_400, 1_000)), "259200000.001");
    }
}
