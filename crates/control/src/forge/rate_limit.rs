//! Remembers that a forge asked for a pause. GitHub bans clients that keep sending during one.

use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::{ErrorKind, ForgeError};
use crate::request;

/// The pause if the forge names no time, as GitHub recommends.
const DEFAULT_PAUSE_SECS: i64 = 60;
/// No forge has a longer rate limit window.
const MAX_PAUSE_SECS: i64 = 60 * 60;

/// The end of the pause, and the error that requests get until then.
#[derive(Default)]
pub(super) struct RateLimit(Mutex<Option<(Instant, String)>>);

impl RateLimit {
    /// Fails during a pause.
    pub(super) fn check(&self) -> Result<(), ForgeError> {
        let now = Instant::now();
        match &*self.0.lock() {
            Some((until, reason)) if *until > now => {
                Err(ForgeError { reason: reason.clone(), kind: ErrorKind::RateLimited(*until - now) })
            }
            _ => Ok(()),
        }
    }

    /// Starts a pause if the response asks for one, or has used up the quota. `message` is the error text.
    pub(super) fn observe(&self, status: StatusCode, headers: &HeaderMap, message: &str) {
        let now = Timestamp::now();
        let Some(seconds) = requested_pause(status, headers, message, now) else { return };
        let seconds = seconds.clamp(1, MAX_PAUSE_SECS);
        let end = Timestamp::from_second(now.as_second() + seconds).unwrap_or_default();
        let reason = format!("the forge's rate limit pauses requests until {end}");
        let until = Instant::now() + Duration::from_secs(seconds.unsigned_abs());
        *self.0.lock() = Some((until, reason));
    }
}

/// Returns the seconds to wait.
fn requested_pause(status: StatusCode, headers: &HeaderMap, message: &str, now: Timestamp) -> Option<i64> {
    let header = |name: &str| headers.get(name)?.to_str().ok();
    // GitHub's headers have the prefix, GitLab's do not.
    let quota = |name: &str| header(&format!("x-ratelimit-{name}")).or(header(&format!("ratelimit-{name}")));
    let until_reset = quota("reset")
        .filter(|_| quota("remaining") == Some("0"))
        .and_then(|reset| Some(reset.parse::<i64>().ok()?.saturating_sub(now.as_second())))
        .filter(|seconds| *seconds > 0);
    let retry_after =
        request::retry_after(headers, now).map(|delay| i64::try_from(delay.as_secs()).unwrap_or(i64::MAX));
    let is_limited = status == StatusCode::TOO_MANY_REQUESTS
        || status == StatusCode::FORBIDDEN && message.to_ascii_lowercase().contains("rate limit");
    let may_name_pause =
        is_limited || matches!(status, StatusCode::FORBIDDEN | StatusCode::SERVICE_UNAVAILABLE);
    retry_after.filter(|_| may_name_pause).or(until_reset).or(is_limited.then_some(DEFAULT_PAUSE_SECS))
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderName, StatusCode};
    use jiff::Timestamp;

    use super::requested_pause;

    #[test]
    fn reads_the_pause_of_each_forge() {
        let now = Timestamp::from_second(1_000).unwrap();
        for (status, headers, message, expected) in [
            (403, "retry-after=600", "", Some(600)),
            (403, "x-ratelimit-remaining=0;x-ratelimit-reset=1300", "", Some(300)),
            (200, "x-ratelimit-remaining=0;x-ratelimit-reset=1300", "", Some(300)),
            (
                403,
                "x-ratelimit-remaining=9;x-ratelimit-reset=1300",
                "You have exceeded a secondary rate limit",
                Some(60),
            ),
            (403, "x-ratelimit-remaining=9;x-ratelimit-reset=1300", "Resource not accessible", None),
            (429, "ratelimit-remaining=0;ratelimit-reset=1030", "", Some(30)),
            (429, "", "", Some(60)),
            (503, "retry-after=Thu, 01 Jan 1970 00:20:00 GMT", "", Some(200)),
            (503, "", "", None),
        ] {
            let pairs = headers.split(';').filter_map(|pair| pair.split_once('='));
            let map: HeaderMap =
                pairs.map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect();
            let pause = requested_pause(StatusCode::from_u16(status).unwrap(), &map, message, now);
            assert_eq!(pause, expected, "{status} {headers}");
        }
    }
}
