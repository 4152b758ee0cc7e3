//! Traffic counters and totals for all environments. Totals are recomputed only for environments with new
//! activity.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::model::{EnvironmentId, ReleaseId, SharedMap, TrafficStats};

use crate::counters::{EnvironmentMeter, ReleaseMeter};
use crate::process::activity::{ChangeMarker, ChangedEnvironments};

/// Per environment, counters are retained for at most this many releases that have no instances.
const MAX_IDLE_RELEASES: usize = 50;
/// Interval between sweeps for unused counters. An environment keeps its counters for at least this long
/// after it loses its routes, because a deployment may still be reading them.
const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) type TrafficTotals = SharedMap<EnvironmentId, TrafficStats>;

#[derive(Debug)]
struct Counters {
    activity: Arc<ChangeMarker>,
    meter: Arc<EnvironmentMeter>,
    release_meters: BTreeMap<ReleaseId, Arc<ReleaseMeter>>,
    /// Whether the environment had no route at the last sweep. If so, the next sweep drops these counters.
    is_unused: bool,
}

/// Traffic counted by this edge and its predecessors.
#[derive(Debug, Default)]
pub(crate) struct TrafficTally {
    worker_count: usize,
    active_environments: ChangedEnvironments,
    counters: BTreeMap<EnvironmentId, Counters>,
    /// Totals from the predecessor's last report.
    inherited_totals: TrafficTotals,
    totals: TrafficTotals,
    waiting_requests: BTreeMap<EnvironmentId, u64>,
    next_sweep_at: Option<Instant>,
}

impl TrafficTally {
    pub(crate) fn new(worker_count: usize) -> Self {
        Self { worker_count, ..Self::default() }
    }

    pub(crate) fn meter(&mut self, environment: EnvironmentId) -> Arc<EnvironmentMeter> {
        Arc::clone(&self.counters(environment).meter)
    }

    pub(crate) fn release_meter(
        &mut self,
        environment: EnvironmentId,
        release: ReleaseId,
    ) -> Arc<ReleaseMeter> {
        let worker_count = self.worker_count;
        let Counters { activity, release_meters, meter: environment_meter, .. } = self.counters(environment);
        if let Some(meter) = release_meters.get(&release) {
            return Arc::clone(meter);
        }
        let idle_releases = release_meters.iter().rev().filter(|(_, meter)| Arc::strong_count(meter) == 1);
        for old_release in
            idle_releases.skip(MAX_IDLE_RELEASES).map(|(release, _)| *release).collect::<Vec<_>>()
        {
            release_meters.remove(&old_release);
        }
        activity.mark_changed();
        Arc::clone(release_meters.entry(release).or_insert(Arc::new(ReleaseMeter::new(
            worker_count,
            Arc::clone(activity),
            environment_meter.slow_paths.for_release(),
        ))))
    }

    fn counters(&mut self, environment: EnvironmentId) -> &mut Counters {
        let counters = self.counters.entry(environment).or_insert_with(|| {
            let activity = Arc::new(self.active_environments.track(environment));
            let meter = Arc::new(EnvironmentMeter::new(self.worker_count, Arc::clone(&activity)));
            Counters { activity, meter, release_meters: BTreeMap::new(), is_unused: false }
        });
        counters.is_unused = false;
        counters
    }

    /// Drops the counters of environments that had no route at the previous sweep, such as removed previews.
    /// The node can then drop their time series too, and so stay within its limit on the number of series.
    pub(crate) fn sweep(&mut self, now: Instant, has_routes: impl Fn(EnvironmentId) -> bool) {
        if self.next_sweep_at.is_some_and(|at| now < at) {
            return;
        }
        self.next_sweep_at = Some(now + SWEEP_INTERVAL);
        self.counters.retain(|environment, counters| {
            let was_unused = std::mem::replace(&mut counters.is_unused, !has_routes(*environment));
            if was_unused {
                self.totals.remove(environment);
                self.inherited_totals.remove(environment);
                self.waiting_requests.remove(environment);
            }
            !was_unused
        });
    }

    /// Replaces the inherited totals with the predecessor's latest ones.
    pub(crate) fn inherit_totals(&mut self, totals: &TrafficTotals) {
        for environment in totals.differing_keys(&self.inherited_totals) {
            self.counters(environment).activity.mark_changed();
        }
        self.inherited_totals = totals.clone();
    }

    /// Returns the traffic totals, and the number of queued requests for each environment that has any.
    pub(crate) fn collect(&mut self) -> (TrafficTotals, BTreeMap<EnvironmentId, u64>) {
        for environment in self.active_environments.take() {
            let Some(Counters { meter, release_meters, .. }) = self.counters.get(&environment) else {
                continue;
            };
            let releases = release_meters
                .iter()
                .map(|(release, release_meter)| (*release, release_meter.counts()))
                .collect();
            let mut total = TrafficStats { releases, traffic: meter.traffic() };
            for (release, count) in meter.recent_urls.regression_counts() {
                total.releases.or_default(release).regressed = count;
            }
            if let Some(inherited_stats) = self.inherited_totals.get_mut(&environment) {
                // Apply `MAX_IDLE_RELEASES` to the counters inherited from the previous edge process too, so
                // that their number does not grow with each handover.
                let idle_releases =
                    inherited_stats.releases.keys().rev().filter(|id| !release_meters.contains_key(id));
                let free_places = MAX_IDLE_RELEASES.saturating_sub(release_meters.len());
                for release in idle_releases.skip(free_places).copied().collect::<Vec<_>>() {
                    inherited_stats.releases.remove(&release);
                }
                total.add(inherited_stats);
            }
            self.totals.insert(environment, total);
            match meter.waiting_requests() {
                0 => self.waiting_requests.remove(&environment),
                count => self.waiting_requests.insert(environment, count),
            };
        }
        (self.totals.clone(), self.waiting_requests.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::{EnvironmentId, Instant, ReleaseId, SWEEP_INTERVAL, TrafficTally, TrafficTotals};
    use crate::client::monitoring::request_tally::RequestTally;
    use crate::counters::CounterHandle;
    use crate::outcome::Fault;

    const SHOP: EnvironmentId = EnvironmentId(1);

    fn shop_counters(tally: &mut TrafficTally, worker: usize) -> CounterHandle {
        CounterHandle::new(SHOP, tally.meter(SHOP), RequestTally::new(worker + 1).into(), worker)
    }

    fn shed_count(tally: &mut TrafficTally) -> u64 {
        tally.collect().0.get(&SHOP).map_or(0, |total| total.traffic.shed)
    }

    #[test]
    fn totals_include_all_completed_requests() {
        let (mut tally, completed_requests) = (TrafficTally::new(3), &AtomicU64::new(0));
        std::thread::scope(|scope| {
            for worker in 0..3 {
                let counters = shop_counters(&mut tally, worker);
                scope.spawn(move || {
                    for _ in 0..200_000 {
                        counters.record_failure(Fault::Shed);
                        completed_requests.fetch_add(1, Ordering::Release);
                    }
                });
            }
            while let completed_count @ ..600_000 = completed_requests.load(Ordering::Acquire) {
                assert!(shed_count(&mut tally) >= completed_count);
            }
        });
        assert_eq!(shed_count(&mut tally), 600_000);
    }

    #[test]
    fn adds_predecessor_totals_once() {
        let (mut predecessor, mut successor) = (TrafficTally::new(1), TrafficTally::new(1));
        for requests in 1..=2 {
            shop_counters(&mut predecessor, 0).record_failure(Fault::Shed);
            successor.inherit_totals(&predecessor.collect().0);
            assert_eq!(shed_count(&mut successor), requests);
        }
        shop_counters(&mut successor, 0).record_failure(Fault::Shed);
        assert_eq!(shed_count(&mut successor), 3);
    }

    #[test]
    fn reports_queued_requests_until_they_leave() {
        let mut tally = TrafficTally::new(1);
        let counters = shop_counters(&mut tally, 0);
        counters.begin_waiting();
        assert_eq!([tally.collect().1[&SHOP], tally.collect().1[&SHOP]], [1, 1]);
        counters.end_waiting();
        assert!(tally.collect().1.is_empty());
    }

    #[test]
    fn forgets_an_environment_after_a_whole_day_without_routes() {
        let (mut predecessor, mut tally) = (TrafficTally::new(1), TrafficTally::new(1));
        shop_counters(&mut predecessor, 0).record_failure(Fault::Shed);
        tally.inherit_totals(&predecessor.collect().0);
        let start = Instant::now();
        for (day, has_routes, count) in
            [(0, false, 1), (0, false, 1), (1, true, 1), (2, false, 1), (3, false, 0), (4, true, 0)]
        {
            if has_routes {
                drop(tally.meter(SHOP));
            }
            tally.sweep(start + day * SWEEP_INTERVAL, |_| has_routes);
            assert_eq!(shed_count(&mut tally), count, "day {day}");
        }
    }

    #[test]
    fn drops_old_releases_without_instances() {
        let mut tally = TrafficTally::new(1);
        let _meter_in_use = tally.release_meter(SHOP, ReleaseId(1));
        (2..=100).for_each(|release| drop(tally.release_meter(SHOP, ReleaseId(release))));
        let (totals, _) = tally.collect();
        assert!(
            totals.get(&SHOP).unwrap().releases.keys().map(|id| id.0).eq([1].into_iter().chain(50..=100))
        );
    }

    #[test]
    fn handovers_do_not_raise_the_limit_of_old_releases() {
        let mut totals = TrafficTotals::default();
        for first_release in [1, 41, 81] {
            let mut tally = TrafficTally::new(1);
            let _meter_in_use = tally.release_meter(SHOP, ReleaseId(0));
            tally.inherit_totals(&totals);
            (first_release..first_release + 40).for_each(|id| drop(tally.release_meter(SHOP, ReleaseId(id))));
            totals = tally.collect().0;
        }
        let releases = totals.get(&SHOP).unwrap().releases.keys().map(|id| id.0);
        assert!(releases.eq([0].into_iter().chain(72..=120)));
    }
}
