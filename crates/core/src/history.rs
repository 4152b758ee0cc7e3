//! Time series of edge metrics, and merging of the series from several nodes.
//!
//! Times are Unix seconds on each node's own clock. Missing data is omitted, never reported as zero.

use std::collections::BTreeMap;

use crate::model::{LATENCY_BUCKETS, LatencyHistogram, NodeId, ReleaseCounts, ReleaseId, Traffic};

/// The resolution of a series, which also determines its retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resolution {
    /// One-second steps, retained for two hours. A one-hour deployment thus stays fully visible for an hour
    /// after it ends.
    Second,
    /// Ten seconds, retained for a day.
    TenSeconds,
    /// Five minutes, retained for 30 days.
    FiveMinutes,
}

impl Resolution {
    /// All resolutions, finest first.
    pub const ALL: [Self; 3] = [Self::Second, Self::TenSeconds, Self::FiveMinutes];

    /// Length of one step, in seconds.
    #[must_use]
    pub const fn seconds(self) -> u64 {
        match self {
            Self::Second => 1,
            Self::TenSeconds => 10,
            Self::FiveMinutes => 300,
        }
    }

    #[must_use]
    pub const fn retained_steps(self) -> u64 {
        match self {
            Self::Second => 7_200,
            Self::TenSeconds => 8_640,
            Self::FiveMinutes => 8_640,
        }
    }

    /// Retention period, in seconds.
    #[must_use]
    pub const fn retention(self) -> u64 {
        self.seconds() * self.retained_steps()
    }

    #[must_use]
    pub fn from_seconds(seconds: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|step| step.seconds() == seconds)
    }

    /// Returns the finest resolution that has steps of at least `min_step` seconds and retains data for `age`
    /// seconds. Falls back to the coarsest resolution.
    #[must_use]
    pub fn finest_for(age: u64, min_step: u64) -> Self {
        let fits = |step: &Self| age <= step.retention() && step.seconds() >= min_step;
        Self::ALL.into_iter().find(fits).unwrap_or(Self::FiveMinutes)
    }
}

/// The time range of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Start, inclusive.
    pub from: u64,
    /// End, exclusive.
    pub to: u64,
    pub step: Resolution,
}

/// A sample for one time step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Point<T> {
    /// Start of the step, a multiple of the step length.
    pub at: u64,
    /// Number of seconds that the value covers. Less than the step length if data is missing. Greater than
    /// the step length if the value also covers earlier seconds that were not sampled.
    pub seconds: u64,
    pub value: T,
}

/// One node's series for one environment. Steps without data are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeSeries {
    /// Responses that the node's edge sent to clients.
    pub traffic: Vec<Point<Traffic>>,
    /// Requests handled by the node's instances, by release.
    pub releases: BTreeMap<ReleaseId, Vec<Point<ReleaseCounts>>>,
    /// In-flight requests at the node's instances. Steps in which the node had no instance of a release are
    /// omitted.
    pub in_flight: BTreeMap<ReleaseId, Vec<Point<InFlight>>>,
}

/// Peak number of in-flight requests and streams during a time step, as reported by an edge. Time steps are
/// merged by taking the maximum; nodes are merged by summing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct InFlight(pub u64);

/// A value that is stored and sent as a fixed sequence of integers.
pub trait Columns: Sized {
    const WIDTH: usize;

    /// Returns the column values in order.
    fn to_columns(&self) -> Vec<u64>;

    /// Builds a value from its columns. Missing columns are 0 and extra ones are ignored.
    fn from_columns(columns: &[u64]) -> Self;
}

impl Columns for Traffic {
    const WIDTH: usize = 8;

    fn to_columns(&self) -> Vec<u64> {
        let Self { requests, app_errors, refused, reset, cut, shed, unanswered, overloaded, .. } = *self;
        vec![requests, app_errors, refused, reset, cut, shed, unanswered, overloaded]
    }

    fn from_columns(columns: &[u64]) -> Self {
        let column = |i: usize| columns.get(i).copied().unwrap_or_default();
        Self {
            requests: column(0),
            app_errors: column(1),
            refused: column(2),
            reset: column(3),
            cut: column(4),
            shed: column(5),
            unanswered: column(6),
            overloaded: column(7),
            ..Self::default()
        }
    }
}

impl Columns for InFlight {
    const WIDTH: usize = 1;

    fn to_columns(&self) -> Vec<u64> {
        vec![self.0]
    }

    fn from_columns(columns: &[u64]) -> Self {
        Self(columns.first().copied().unwrap_or_default())
    }
}

/// Resource usage of an instance or a machine. All fields except memory are cumulative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time, in milliseconds.
    pub cpu_ms: u64,
    /// Data read from disk, in KiB.
    pub read_kib: u64,
    /// Data written to disk, in KiB.
    pub written_kib: u64,
    /// Network data received, in KiB.
    pub received_kib: u64,
    /// Network data sent, in KiB.
    pub sent_kib: u64,
    /// Current memory usage, in KiB.
    pub memory_kib: u64,
}

impl Usage {
    pub fn add(&mut self, other: Self) {
        *self = self.combine(other, u64::saturating_add);
        self.memory_kib = self.memory_kib.saturating_add(other.memory_kib);
    }

    /// Returns the usage since `before`. A counter that decreased is assumed to have been reset. Memory is a
    /// gauge, so its current value is returned.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        self.combine(before, |now, before| now.checked_sub(before).unwrap_or(now))
    }

    fn combine(self, other: Self, op: fn(u64, u64) -> u64) -> Self {
        Self {
            cpu_ms: op(self.cpu_ms, other.cpu_ms),
            read_kib: op(self.read_kib, other.read_kib),
            written_kib: op(self.written_kib, other.written_kib),
            received_kib: op(self.received_kib, other.received_kib),
            sent_kib: op(self.sent_kib, other.sent_kib),
            memory_kib: self.memory_kib,
        }
    }
}

impl Columns for Usage {
    const WIDTH: usize = 6;

    fn to_columns(&self) -> Vec<u64> {
        let Self { cpu_ms, read_kib, written_kib, received_kib, sent_kib, memory_kib } = *self;
        vec![cpu_ms, read_kib, written_kib, received_kib, sent_kib, memory_kib]
    }

    fn from_columns(columns: &[u64]) -> Self {
        let column = |i: usize| columns.get(i).copied().unwrap_or_default();
        Self {
            cpu_ms: column(0),
            read_kib: column(1),
            written_kib: column(2),
            received_kib: column(3),
            sent_kib: column(4),
            memory_kib: column(5),
        }
    }
}

/// Number of [`ReleaseCounts`] columns that precede the latency histogram.
const COUNTER_COLUMNS: usize = 5;

impl Columns for ReleaseCounts {
    const WIDTH: usize = COUNTER_COLUMNS + LATENCY_BUCKETS.len() + 1;

    fn to_columns(&self) -> Vec<u64> {
        let mut columns = vec![self.requests, self.errors, self.refused, self.reset, self.aborted];
        columns.resize(Self::WIDTH, 0);
        for (bucket, n) in &self.latency.0 {
            // A node running another version may report an out-of-range bucket. Count it in the last bucket.
            if let Some(sum) =
                columns.get_mut(COUNTER_COLUMNS + usize::from(*bucket).min(LATENCY_BUCKETS.len()))
            {
                *sum = sum.saturating_add(*n);
            }
        }
        columns
    }

    fn from_columns(columns: &[u64]) -> Self {
        let column = |i: usize| columns.get(i).copied().unwrap_or_default();
        let bucket_counts = columns.iter().take(Self::WIDTH).skip(COUNTER_COLUMNS).copied();
        let buckets = (0_u8..).zip(bucket_counts).filter(|(_, n)| *n > 0);
        Self {
            requests: column(0),
            errors: column(1),
            refused: column(2),
            reset: column(3),
            aborted: column(4),
            latency: LatencyHistogram(buckets.collect()),
            ..Self::default()
        }
    }
}

/// The merged samples of all nodes for one time step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergedPoint {
    /// Maximum of [`Point::seconds`] over all nodes' traffic data.
    pub seconds: u64,
    /// Responses sent to clients.
    pub traffic: Traffic,
    /// Responses sent to clients, by node. Nodes without data for this step are omitted.
    pub nodes: BTreeMap<NodeId, Traffic>,
    /// Requests handled by instances, by release.
    pub releases: BTreeMap<ReleaseId, ReleaseCounts>,
    /// In-flight requests by release: the sum of each node's peak. 0 if a release had only idle instances.
    pub in_flight: BTreeMap<ReleaseId, u64>,
}

/// Merges the series of all nodes into steps of `step` seconds, keyed by start time. Small clock skew between
/// nodes only shifts some data into a neighbouring step.
#[must_use]
pub fn merge_series(all_series: &BTreeMap<NodeId, NodeSeries>, step: u64) -> BTreeMap<u64, MergedPoint> {
    let step = step.max(1);
    let mut merged = BTreeMap::<u64, MergedPoint>::new();
    for (node, series) in all_series {
        let mut seconds_by_step = BTreeMap::<u64, u64>::new();
        for point in &series.traffic {
            let step_start = point.at - point.at % step;
            let entry = merged.entry(step_start).or_default();
            entry.traffic.add(point.value);
            entry.nodes.entry(*node).or_default().add(point.value);
            let covered_seconds = seconds_by_step.entry(step_start).or_default();
            *covered_seconds = covered_seconds.saturating_add(point.seconds);
        }
        for (release, points) in &series.releases {
            for point in points {
                let step_start = point.at - point.at % step;
                let entry = merged.entry(step_start).or_default();
                entry.releases.entry(*release).or_default().add(&point.value);
            }
        }
        for ((at, release), InFlight(peak)) in peak_in_flight(series, step) {
            let sum = merged.entry(at).or_default().in_flight.entry(release).or_default();
            *sum = sum.saturating_add(peak);
        }
        for (at, seconds) in seconds_by_step {
            let entry = merged.entry(at).or_default();
            entry.seconds = entry.seconds.max(seconds);
        }
    }
    for entry in merged.values_mut() {
        entry.releases.retain(|_, counts| *counts != ReleaseCounts::default());
    }
    merged
}

/// Returns the request counts of instances in steps of `step` seconds, by node and release.
#[must_use]
pub fn counts_by_node(
    all_series: &BTreeMap<NodeId, NodeSeries>,
    step: u64,
) -> BTreeMap<(u64, NodeId), BTreeMap<ReleaseId, ReleaseCounts>> {
    let step = step.max(1);
    let mut result = BTreeMap::<_, BTreeMap<ReleaseId, ReleaseCounts>>::new();
    for (node, series) in all_series {
        for (release, points) in &series.releases {
            for point in points.iter().filter(|point| point.value != ReleaseCounts::default()) {
                let by_release = result.entry((point.at - point.at % step, *node)).or_default();
                by_release.entry(*release).or_default().add(&point.value);
            }
        }
    }
    result
}

/// Sums traffic points into one point per minute.
#[must_use]
pub fn sum_by_minute(points: impl IntoIterator<Item = Point<Traffic>>) -> Vec<Point<Traffic>> {
    let mut totals_by_minute = BTreeMap::<u64, (u64, Traffic)>::new();
    for point in points {
        let (seconds, traffic) = totals_by_minute.entry(point.at - point.at % 60).or_default();
        *seconds = seconds.saturating_add(point.seconds);
        traffic.add(point.value);
    }
    totals_by_minute.into_iter().map(|(at, (seconds, value))| Point { at, seconds, value }).collect()
}

/// Returns one node's peak in-flight count for each step and release.
fn peak_in_flight(series: &NodeSeries, step: u64) -> BTreeMap<(u64, ReleaseId), InFlight> {
    let mut peaks = BTreeMap::<_, InFlight>::new();
    for (release, points) in &series.in_flight {
        for point in points {
            let peak = peaks.entry((point.at - point.at % step, *release)).or_default();
            *peak = point.value.max(*peak);
        }
    }
    peaks
}

#[cfg(test)]
mod tests;
