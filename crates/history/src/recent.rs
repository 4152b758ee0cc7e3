//! Queries the last hour of traffic in all environments. The result is cached, because the overview page
//! requests it frequently.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use temps_core::history::{Point, Resolution, Span, sum_by_minute};
use temps_core::model::{EnvironmentId, Traffic};

use crate::history::History;
use crate::series::Series;

const CACHE_TTL: Duration = Duration::from_secs(10);

/// Per-minute traffic of each environment.
pub type TrafficByMinute = BTreeMap<EnvironmentId, Vec<Point<Traffic>>>;

/// The cached query result, with the time range it covers and the time of the query.
#[derive(Debug)]
pub(crate) struct CachedTraffic {
    read_at: Instant,
    span: (u64, u64),
    traffic: TrafficByMinute,
}

impl History {
    /// Returns per-minute traffic for all environments with requests in `[from, to)`. The bounds are Unix
    /// seconds, aligned to whole minutes. The result may be up to ten seconds old. Performs blocking disk
    /// I/O.
    #[must_use]
    pub fn traffic(&self, from: u64, to: u64) -> TrafficByMinute {
        // Hold the lock during the query so that concurrent callers share its result.
        let mut cache = self.recent_traffic.lock();
        if let Some(cached) =
            cache.as_ref().filter(|r| r.span == (from, to) && r.read_at.elapsed() < CACHE_TTL)
        {
            return cached.traffic.clone();
        }
        let read_at = Instant::now();
        let span = Span { from, to, step: Resolution::TenSeconds };
        let query_series = |series: Series| {
            (series.environment(), sum_by_minute(self.query_traffic(series.environment(), span)))
        };
        let traffic: TrafficByMinute = self.busy_environments(from).into_iter().map(query_series).collect();
        *cache = Some(CachedTraffic { read_at, span: (from, to), traffic: traffic.clone() });
        traffic
    }
}
