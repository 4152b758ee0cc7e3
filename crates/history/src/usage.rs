//! Resource usage of instances and of this machine, sampled every ten seconds.

use std::collections::BTreeMap;

use temps_core::history::{Point, Span, Usage};
use temps_core::model::{EnvironmentId, InstanceId};

use crate::history::{History, typed_points};
use crate::series::{Series, Values};
use crate::track::TimeSeries;

impl History {
    /// Records an instance's usage between the previous sample and `now`, in Unix seconds. The whole machine
    /// is recorded as instance 0 of environment 0. For the first sample, pass `None` to mark the preceding
    /// time as a gap.
    pub fn record_usage(
        &self,
        environment: EnvironmentId,
        instance: InstanceId,
        usage: Option<Usage>,
        now: u64,
    ) {
        let now = u32::try_from(now).unwrap_or_default();
        let series = Series::Usage(environment, instance);
        let mut state = self.state.lock();
        if now == 0 || !state.ensure_series(series, now, self.max_series) {
            return;
        }
        let Some(time_series) = state.time_series.get_mut(&series) else { return };
        match usage {
            Some(usage) => time_series.add_sample(now, &Values::from_metrics(&usage)),
            None => time_series.advance_gap(now),
        }
    }

    /// Returns the usage of an environment's instances, or of the machine for environment 0. Omits instances
    /// without data. Performs blocking disk I/O.
    #[must_use]
    pub fn usage(&self, environment: EnvironmentId, span: Span) -> BTreeMap<InstanceId, Vec<Point<Usage>>> {
        let match_series = |time_series: &TimeSeries| match time_series.id {
            Series::Usage(id, instance)
                if id == environment && u64::from(time_series.last_active) > span.from =>
            {
                Some((time_series.id, instance))
            }
            _ => None,
        };
        let matching_series: Vec<_> =
            self.state.lock().time_series.values().filter_map(match_series).collect();
        let by_instance = matching_series
            .into_iter()
            .map(|(series, instance)| (instance, typed_points(self.query(series, span))));
        by_instance.filter(|(_, points): &(_, Vec<_>)| !points.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use temps_core::history::{Resolution, Span, Usage};
    use temps_core::model::{EnvironmentId, InstanceId};
    use temps_core::routing::table::EdgeReport;

    use crate::History;

    #[test]
    fn usage_survives_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (e1, i7) = (EnvironmentId(1), InstanceId(7));
        let usage = |n| Usage { cpu_ms: n, memory_kib: 100 * n, ..Usage::default() };
        let history = History::open(dir.path().to_owned()).unwrap();
        history.record_usage(e1, i7, None, 1_000);
        for (at, n) in [(1_010, 3), (1_020, 4), (1_030, 2)] {
            history.record_usage(e1, i7, Some(usage(n)), at);
            // Edge reports arrive every second and must not affect usage series.
            let report = EdgeReport { pid: 9, counter_epoch: at, ..EdgeReport::default() };
            history.record(&report, at + 1);
            history.flush();
        }
        let query = |history: &History, environment, step| {
            let by_instance = history.usage(environment, Span { from: 900, to: 1_100, step });
            let points = by_instance.into_values().flatten();
            points.map(|p| (p.at, p.seconds, p.value.cpu_ms, p.value.memory_kib)).collect::<Vec<_>>()
        };
        let expected = [(1_000, 10, 3, 300), (1_010, 10, 4, 400), (1_020, 10, 2, 200)];
        assert_eq!(query(&history, e1, Resolution::TenSeconds), expected);
        assert_eq!(query(&history, EnvironmentId(0), Resolution::TenSeconds), []);
        assert_eq!(
            query(&history, e1, Resolution::FiveMinutes),
            [(900, 30, 9, 400)],
            "memory is aggregated by maximum"
        );
        history.close();
        let reopened_history = History::open(dir.path().to_owned()).unwrap();
        assert_eq!(query(&reopened_history, e1, Resolution::TenSeconds), expected);
        // Usage is unknown while no server is running.
        reopened_history.record_usage(e1, i7, None, 1_060);
        reopened_history.record_usage(e1, i7, Some(usage(1)), 1_070);
        assert_eq!(query(&reopened_history, e1, Resolution::TenSeconds)[3..], [(1_060, 10, 1, 100)]);
    }
}
