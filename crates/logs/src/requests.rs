//! What an edge reports about requests: counts by path, and a line for each one that failed or was slow.

mod fold;
mod store;
mod table;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use temps_core::model::{EnvironmentId, InstanceId, Millis, ReleaseId};
use temps_core::text::log_stream::LogStream;

pub use fold::{NOT_FOUND, OTHER, fold};
pub(crate) use store::RecentPaths;
pub use table::{PathCounts, PathRow, PathTable};

use crate::line::{NANOS_PER_MS, Nanos};
use crate::page::Hit;
use crate::search::Window;

/// A request gets a line if its response takes this long to begin.
pub const SLOW_REQUEST: Duration = Duration::from_secs(2);
/// Allows for the clocks of two nodes, and for an application that logs an error after it has responded.
const WINDOW_MARGIN: Nanos = 250 * NANOS_PER_MS;
/// A stream can fail after hours, and the errors of all that time would not explain it.
const MAX_WINDOW: Millis = 60_000;

/// What has happened in one environment since an edge's previous report.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub environment: EnvironmentId,
    pub paths: Vec<PathRow>,
    pub lines: Vec<RequestLine>,
    /// Whether further requests failed or were slow, but got no line.
    pub has_dropped_lines: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestLine {
    /// When the request failed, or its response began.
    pub at: Millis,
    /// The method and the path, as [`fold`] writes them.
    pub path: String,
    /// `None` if the client got no response.
    pub status: Option<u16>,
    pub duration: Millis,
    pub instance: Option<InstanceId>,
    pub release: Option<ReleaseId>,
    pub request_id: String,
    pub has_failed: bool,
    /// Why the request failed, unless the application's own status says so.
    pub reason: Option<String>,
}

impl RequestLine {
    /// Returns a line such as `ERROR POST /checkout 500 12ms instance=i7 release=r4 request_id=…`.
    #[must_use]
    pub fn text(&self) -> String {
        let level = if self.has_failed { "ERROR" } else { "WARN" };
        let status = self.status.map_or_else(|| "-".to_owned(), |status| status.to_string());
        let fields = [
            Some(format!("{level} {} {status} {}ms", self.path, self.duration)),
            self.instance.map(|id| format!("instance={id}")),
            self.release.map(|id| format!("release={id}")),
            Some(format!("request_id={}", self.request_id)),
            self.reason.as_ref().map(|reason| format!("reason={reason:?}")),
        ];
        Vec::from_iter(fields.into_iter().flatten()).join(" ")
    }

    /// If a hit is the line of a failed request, returns when its instance may have logged the cause.
    #[must_use]
    pub fn window(hit: &Hit) -> Option<Window> {
        let is_request = |line: &&crate::Line| line.at == hit.at && line.stream == LogStream::Request;
        let text = str::from_utf8(&hit.lines.iter().find(is_request)?.text).ok()?;
        let duration: Millis =
            text.strip_prefix("ERROR ")?.split(' ').nth(3)?.strip_suffix("ms")?.parse().ok()?;
        let start = hit.at.saturating_sub(duration.min(MAX_WINDOW) * NANOS_PER_MS + WINDOW_MARGIN);
        Some(Window { instance: hit.origin.instance, period: start..hit.at.saturating_add(WINDOW_MARGIN) })
    }
}
