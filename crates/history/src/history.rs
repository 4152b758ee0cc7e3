//! Records and queries all time series of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use temps_core::history::{Columns, NodeSeries, Point, Resolution, Span};
use temps_core::model::{EnvironmentId, Traffic, TrafficStats};
use temps_core::routing::table::EdgeReport;
use tracing::{debug, warn};

use crate::file;
use crate::in_flight::InFlightPeaks;
use crate::meter::{Changes, Delta, DeltaTracker};
use crate::recent::CachedTraffic;
use crate::ring::Ring;
use crate::series::{Series, Values};
use crate::slot::Slot;
use crate::track::{FillMode, TimeSeries};

/// Maximum number of time series per node. At this limit, the files take about 6 GB, assuming that half are
/// counters of constantly busy releases and half are gauges.
const MAX_SERIES: usize = 3_000;
/// If the clock moves back by at most this many seconds, recording pauses until the clock catches up.
const MAX_CLOCK_REWIND_SECS: u32 = 60;
/// Interval in seconds at which even unchanged time series are written to disk.
const IDLE_FLUSH_SECS: u32 = 300;
/// A time series that the edge no longer reports is removed after this many seconds without a request. This
/// is the longest ring buffer's retention plus one day.
const RETENTION_SECS: u32 = 31 * 86_400;

/// The time series of this node's edge metrics.
#[derive(Debug)]
pub struct History {
    dir: PathBuf,
    pub(crate) max_series: usize,
    pub(crate) state: Mutex<State>,
    /// Held while files are written, so that readers never see a partial write.
    file_lock: Mutex<()>,
    /// The cached result of the last-hour traffic query.
    pub(crate) recent_traffic: Mutex<Option<CachedTraffic>>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) time_series: BTreeMap<Series, TimeSeries>,
    meter: DeltaTracker,
    in_flight: InFlightPeaks,
    /// The Unix second up to which all data is recorded. `None` before the first report.
    recorded_until: Option<u32>,
    /// When all time series, including unchanged ones, were last written to disk.
    last_full_flush: u32,
    /// Series whose files should be deleted.
    series_to_delete: BTreeSet<Series>,
    has_warned: bool,
}

impl History {
    /// Loads the history stored in `dir`. Files that are unreadable or have a damaged header are reset.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or listed.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        Self::open_with(dir, MAX_SERIES)
    }

    /// Like [`History::open`], but with a custom limit on the number of time series.
    ///
    /// # Errors
    /// Same as [`History::open`].
    pub fn open_with(dir: PathBuf, max_series: usize) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        let mut state = State::default();
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            match file::open(&path) {
                Ok(Some(series_data)) if path.ends_with(series_data.id.file_name()) => {
                    state.time_series.insert(series_data.id, series_data);
                }
                Ok(_) if is_expired(&path) => fs::remove_file(&path)?,
                Ok(_) => {
                    warn!(path = %path.display(), "a history file has a damaged header and will be reset")
                }
                Err(error) => warn!(path = %path.display(), %error, "failed to read a history file"),
            }
        }
        state.restore_meter();
        Ok(Self {
            dir,
            max_series,
            state: Mutex::new(state),
            file_lock: Mutex::default(),
            recent_traffic: Mutex::default(),
        })
    }

    /// Samples the current in-flight request counts. The next call to [`History::record`] stores the highest
    /// sample.
    pub fn observe(&self, report: &EdgeReport) {
        if report.pid > 0 {
            self.state.lock().in_flight.observe(report);
        }
    }

    /// Records the edge's counters at `now`, in Unix seconds. The increase and the in-flight peak since the
    /// last call are attributed to the second that just ended. Does nothing until an edge has reported.
    ///
    /// If the clock moved back by up to a minute, recording pauses, and the counts are added once the clock
    /// catches up. After a larger jump, the new time is accepted and data with later timestamps is discarded.
    pub fn record(&self, report: &EdgeReport, now: u64) {
        let now = u32::try_from(now).unwrap_or_default();
        if report.pid == 0 || now == 0 {
            return;
        }
        let mut state = self.state.lock();
        let newest_end = state.time_series.values().map(TimeSeries::end).max();
        let last_end = state.recorded_until.or(newest_end);
        if let Some(end) = last_end.filter(|end| now <= *end) {
            if now == end || end - now <= MAX_CLOCK_REWIND_SECS {
                return;
            }
            warn!(
                seconds = end - now,
                "the clock was set back: discarding history that is now dated in the future"
            );
            drop(state);
            self.rewind(now);
            return;
        }
        let changes = state.meter.update(report);
        state.handle_reset(&changes, now);
        // Counts from before the first report cannot be attributed to a time.
        let series_start =
            last_end.filter(|_| state.recorded_until.is_some() || changes.reset).unwrap_or(now);
        for delta in &changes.deltas {
            if state.ensure_series(delta.series, series_start, self.max_series) {
                state.apply_delta(delta, now);
            }
        }
        for series in &changes.removed_series {
            if let Some(series_data) = state.time_series.get_mut(series) {
                series_data.total = Values::zero(series.width());
                series_data.is_dirty = true;
            }
        }
        state.record_in_flight(now, self.max_series);
        state.recorded_until = Some(now);
    }

    fn rewind(&self, now: u32) {
        let _file_guard = self.file_lock.lock();
        let mut state = self.state.lock();
        let previous_end = state.recorded_until;
        for series_data in state.time_series.values_mut() {
            if let Some(end) = previous_end {
                series_data.catch_up(end);
            }
            if series_data.end() <= now {
                continue;
            }
            series_data.rewind(now);
            let path = self.dir.join(series_data.id.file_name());
            if let Err(error) = file::erase_after(&path, series_data.id, now) {
                warn!(path = %path.display(), %error, "failed to discard future-dated history after the clock was set back");
            }
        }
        state.recorded_until = previous_end.map(|_| now);
        state.last_full_flush = state.last_full_flush.min(now);
    }

    /// Returns whether there is a series that has not been written to disk even once.
    pub(crate) fn has_unwritten_series(&self) -> bool {
        self.state.lock().time_series.values().any(|series_data| series_data.generation == 0)
    }

    /// Writes the changes since the last flush, and returns the last error. The next flush retries failed writes.
    pub fn flush(&self) -> Option<io::Error> {
        self.write(FlushScope::Changed)
    }

    /// Writes all series, so that the next process can resume from here.
    pub fn close(&self) {
        if let Some(error) = self.write(FlushScope::All) {
            warn!(%error, "failed to write edge metrics; the history will have gaps");
        }
    }

    fn write(&self, scope: FlushScope) -> Option<io::Error> {
        let _file_guard = self.file_lock.lock();
        let series = self.state.lock().series_to_flush(scope);
        let mut last_error = None;
        for series in series {
            // Release the lock between series so that reports can still be recorded.
            let mut state = self.state.lock();
            let State { time_series, meter, recorded_until, .. } = &mut *state;
            let Some(series_data) = time_series.get_mut(&series) else { continue };
            if let Some(end) = *recorded_until {
                series_data.catch_up(end);
            }
            series_data.edge = meter.edge;
            series_data.is_dirty = false;
            let mut snapshot = series_data.clone();
            let pending_count = series_data.pending_slots.len();
            drop(state);
            let result = file::write(&self.dir.join(series.file_name()), &mut snapshot);
            let mut state = self.state.lock();
            match (result, state.time_series.get_mut(&series)) {
                (Ok(()), Some(series_data)) => {
                    series_data.pending_slots.drain(..pending_count.min(series_data.pending_slots.len()));
                    series_data.generation = snapshot.generation;
                }
                (Ok(()), None) => {}
                (Err(error), series_data) => {
                    series_data.into_iter().for_each(|series_data| series_data.is_dirty = true);
                    last_error = Some(error);
                }
            }
        }
        let mut state = self.state.lock();
        for series in std::mem::take(&mut state.series_to_delete) {
            if let Err(error) = fs::remove_file(self.dir.join(series.file_name())) {
                debug!(series = series.file_name(), %error, "failed to remove an unused history file");
            }
        }
        last_error.map(|error| io::Error::new(error.kind(), format!("{}: {error}", self.dir.display())))
    }

    /// Returns an environment's recorded data, omitting releases with no activity since the start of `span`.
    /// Performs blocking disk I/O.
    #[must_use]
    pub fn query_environment(&self, environment: EnvironmentId, span: Span) -> NodeSeries {
        let matching_series: Vec<_> = {
            let state = self.state.lock();
            let is_match = |series_data: &&TimeSeries| match series_data.id {
                Series::Release(id, _) => id == environment && u64::from(series_data.last_active) > span.from,
                Series::InFlight(id, _) => {
                    id == environment
                        && (series_data.fill_mode == FillMode::Zero
                            || u64::from(series_data.last_active) > span.from)
                }
                Series::Environment(_) | Series::Unanswered(_) | Series::Usage(..) => false,
            };
            state.time_series.values().filter(is_match).map(|series_data| series_data.id).collect()
        };
        let mut result =
            NodeSeries { traffic: self.query_traffic(environment, span), ..NodeSeries::default() };
        for series in matching_series {
            let points = self.query(series, span);
            match series {
                Series::Release(_, release) => {
                    result.releases.insert(release, typed_points(points));
                }
                Series::InFlight(_, release) => {
                    result.in_flight.insert(release, typed_points(points));
                }
                Series::Environment(_) | Series::Unanswered(_) | Series::Usage(..) => {}
            }
        }
        result
    }

    pub(crate) fn query_traffic(&self, environment: EnvironmentId, span: Span) -> Vec<Point<Traffic>> {
        let mut points: Vec<Point<Traffic>> =
            typed_points(self.query(Series::Environment(environment), span));
        for unanswered in self.query(Series::Unanswered(environment), span) {
            if let Ok(index) = points.binary_search_by_key(&unanswered.at, |point| point.at) {
                points[index].value.add(unanswered.value.to_unanswered_traffic());
            }
        }
        points
    }

    /// Returns the environments that received requests after `since`, in Unix seconds.
    pub(crate) fn busy_environments(&self, since: u64) -> Vec<Series> {
        let is_match = |series_data: &&TimeSeries| {
            matches!(series_data.id, Series::Environment(_)) && u64::from(series_data.last_active) > since
        };
        self.state.lock().time_series.values().filter(is_match).map(|series_data| series_data.id).collect()
    }

    pub(crate) fn query(&self, series: Series, span: Span) -> Vec<Point<Values>> {
        let clamp = |second: u64| u32::try_from(second).unwrap_or(u32::MAX);
        let from = clamp(span.from);
        let to = clamp(span.to);
        let Some((ring, pending)) = self.state.lock().ring_snapshot(series, span.step) else {
            return Vec::new();
        };
        let path = self.dir.join(series.file_name());
        let result = {
            let _file_guard = self.file_lock.lock();
            file::read(&path, series, &ring, from, to)
        };
        let mut slots = result.unwrap_or_else(|error| {
            debug!(path = %path.display(), %error, "failed to read a history file");
            Vec::new()
        });
        slots.extend(pending);
        let steps = ring.points(slots, from, to).into_iter();
        let to_point = |(at, (seconds, values)): (u32, (u32, Option<Values>))| Point {
            at: at.into(),
            seconds: seconds.into(),
            value: values.unwrap_or_else(|| Values::zero(series.width())),
        };
        steps.map(to_point).collect()
    }
}

/// Returns whether the file has been unmodified for longer than the retention period.
fn is_expired(path: &Path) -> bool {
    let age =
        fs::metadata(path).and_then(|metadata| metadata.modified()).ok().and_then(|at| at.elapsed().ok());
    age.is_some_and(|age| age.as_secs() > RETENTION_SECS.into())
}

pub(crate) fn typed_points<T: Columns>(points: Vec<Point<Values>>) -> Vec<Point<T>> {
    let to_point =
        |Point { at, seconds, value }: Point<Values>| Point { at, seconds, value: value.to_metrics() };
    points.into_iter().map(to_point).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushScope {
    Changed,
    All,
}

impl State {
    /// Restores the edge counters that the previous process last recorded.
    fn restore_meter(&mut self) {
        let newest_series = self.time_series.values().max_by_key(|series_data| series_data.end());
        self.meter.edge = newest_series.map(|series_data| series_data.edge).unwrap_or_default();
        for (series, series_data) in &self.time_series {
            if matches!(series, Series::Usage(..)) {
                continue;
            }
            let stats: &mut TrafficStats = self.meter.totals.entry(series.environment()).or_default();
            match series {
                Series::Environment(_) => stats.traffic.add(series_data.total.to_metrics()),
                Series::Unanswered(_) => stats.traffic.add(series_data.total.to_unanswered_traffic()),
                Series::Release(_, release) => {
                    stats.releases.insert(*release, series_data.total.to_metrics());
                }
                // Current gauge values are unknown after a restart.
                Series::InFlight(..) | Series::Usage(..) => {}
            }
        }
        // The edge omits environments whose counters are all zero.
        self.meter.totals.retain(|_, stats| *stats != TrafficStats::default());
    }

    /// After a counter reset, marks the time between the old and the new edge process as a gap. Skips time
    /// series with new counts, because those counts cover that time.
    fn handle_reset(&mut self, changes: &Changes, now: u32) {
        if !changes.reset {
            return;
        }
        let changed_series: BTreeSet<_> = changes.deltas.iter().map(|delta| delta.series).collect();
        let is_unchanged = |series_data: &&mut TimeSeries| {
            !changed_series.contains(&series_data.id) && !matches!(series_data.id, Series::Usage(..))
        };
        for series_data in self.time_series.values_mut().filter(is_unchanged) {
            if let Some(end) = self.recorded_until {
                series_data.catch_up(end);
            }
            series_data.advance_gap(now - 1);
            series_data.total = Values::zero(series_data.id.width());
            series_data.is_dirty = true;
        }
    }

    fn apply_delta(&mut self, delta: &Delta, now: u32) {
        let Some(series_data) = self.time_series.get_mut(&delta.series) else { return };
        series_data.total = delta.total.clone();
        if let Some(end) = self.recorded_until {
            series_data.catch_up(end);
        }
        series_data.add_sample(now, &delta.increase);
    }

    /// Records the peak in-flight request counts for the second before `now`. Earlier unobserved seconds
    /// become gaps. When the edge stops reporting a release because it has no instances left on this node,
    /// the release's time series ends with a 0.
    fn record_in_flight(&mut self, now: u32, max_series: usize) {
        let end = self.recorded_until.unwrap_or(now - 1);
        let reported_peaks = self.in_flight.finish_second();
        let no_report = reported_peaks.is_none();
        let peaks = reported_peaks.unwrap_or_default();
        let has_ended =
            |series_data: &&mut TimeSeries| series_data.is_sampled() && !peaks.contains_key(&series_data.id);
        for series_data in self.time_series.values_mut().filter(has_ended) {
            series_data.catch_up(end);
            if !no_report {
                series_data.advance_gap(now - 1);
                series_data.catch_up(now);
            }
            series_data.fill_mode = FillMode::Gap;
            series_data.is_dirty = true;
        }
        for (series, n) in peaks {
            if !self.ensure_series(series, now - 1, max_series) {
                continue;
            }
            let Some(series_data) = self.time_series.get_mut(&series) else { continue };
            series_data.catch_up(end);
            series_data.advance_gap(now - 1);
            series_data.fill_mode = FillMode::Zero;
            if n > 0 {
                series_data.add_sample(now, &Values(Box::new([n])));
            }
        }
    }

    /// Ensures that a time series exists. A new series starts at `since`. If `max_series` is reached, evicts
    /// the least recently active series that the edge no longer reports. Returns `false` if no series can be
    /// evicted.
    pub(crate) fn ensure_series(&mut self, series: Series, since: u32, max_series: usize) -> bool {
        if self.time_series.contains_key(&series) {
            return true;
        }
        if self.time_series.len() >= max_series {
            let Some(evicted_series) = self
                .idle_series()
                .min_by_key(|series_data| series_data.last_active)
                .map(|series_data| series_data.id)
            else {
                if !std::mem::replace(&mut self.has_warned, true) {
                    warn!(
                        max_series,
                        "time series limit reached; metrics for some environments and releases are not recorded"
                    );
                }
                return false;
            };
            self.remove(evicted_series);
        }
        self.series_to_delete.remove(&series);
        self.time_series.insert(series, TimeSeries::new(series, since));
        true
    }

    /// Returns the series that the edge no longer reports.
    fn idle_series(&self) -> impl Iterator<Item = &TimeSeries> {
        let is_reported = |series: Series| {
            let stats = self.meter.totals.get(&series.environment());
            stats.is_some_and(|stats| match series {
                Series::Environment(_) | Series::Unanswered(_) => true,
                Series::Release(_, release) => stats.releases.contains_key(&release),
                Series::InFlight(..) | Series::Usage(..) => false,
            })
        };
        self.time_series
            .values()
            .filter(move |series_data| !is_reported(series_data.id) && !series_data.is_sampled())
    }

    fn remove(&mut self, series: Series) {
        self.time_series.remove(&series);
        self.series_to_delete.insert(series);
    }

    fn series_to_flush(&mut self, scope: FlushScope) -> Vec<Series> {
        let now = self.recorded_until.unwrap_or_default();
        let is_full_flush = now.saturating_sub(self.last_full_flush) >= IDLE_FLUSH_SECS;
        if is_full_flush {
            self.last_full_flush = now;
            let expired_series = self
                .idle_series()
                .filter(|series_data| now.saturating_sub(series_data.last_active) > RETENTION_SECS);
            let expired_series: Vec<_> = expired_series.map(|series_data| series_data.id).collect();
            expired_series.into_iter().for_each(|series| self.remove(series));
        }
        let due_series = self
            .time_series
            .values()
            .filter(|series_data| is_full_flush || scope == FlushScope::All || series_data.is_dirty);
        due_series.map(|series_data| series_data.id).collect()
    }

    /// Returns a copy of a ring buffer and its pending slots.
    fn ring_snapshot(&mut self, series: Series, step: Resolution) -> Option<(Ring, Vec<Slot>)> {
        let end = self.recorded_until;
        let series_data = self.time_series.get_mut(&series)?;
        if let Some(end) = end {
            series_data.catch_up(end);
        }
        let ring = series_data.rings.iter().find(|ring| ring.step == step)?.clone();
        let pending_slots = series_data
            .pending_slots
            .iter()
            .filter(|(slot_step, _)| *slot_step == step)
            .map(|(_, slot)| slot.clone());
        Some((ring, pending_slots.collect()))
    }
}
