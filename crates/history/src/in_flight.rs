//! Computes the peak number of in-flight requests per second from the edge's reports.

use std::collections::BTreeMap;

use temps_core::routing::table::EdgeReport;

use crate::series::Series;

/// Peak in-flight counts for the current second.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightPeaks {
    peaks: BTreeMap<Series, u64>,
    /// The edge's latest counts, or `None` if the edge has not reported during the current second.
    latest_counts: Option<BTreeMap<Series, u64>>,
}

impl InFlightPeaks {
    /// Updates the peaks from a report.
    pub(crate) fn observe(&mut self, report: &EdgeReport) {
        let mut counts = BTreeMap::new();
        for (environment, releases) in &report.in_flight_by_release {
            for (release, n) in releases {
                let series = Series::InFlight(*environment, *release);
                counts.insert(series, *n);
                let peak = self.peaks.entry(series).or_default();
                *peak = (*n).max(*peak);
            }
        }
        self.latest_counts = Some(counts);
    }

    /// Ends the current second and returns its peaks, or `None` if the edge did not report. The next second
    /// starts from the latest counts.
    pub(crate) fn finish_second(&mut self) -> Option<BTreeMap<Series, u64>> {
        let latest_counts = self.latest_counts.take();
        let peaks = std::mem::replace(&mut self.peaks, latest_counts.clone().unwrap_or_default());
        latest_counts.map(|_| peaks)
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::{EnvironmentId, ReleaseId};
    use temps_core::routing::table::EdgeReport;

    use super::InFlightPeaks;
    use crate::series::Series;

    fn report(releases: &[(u64, u64)]) -> EdgeReport {
        let counts = releases.iter().map(|(id, n)| (ReleaseId(*id), *n)).collect();
        EdgeReport {
            pid: 1,
            in_flight_by_release: [(EnvironmentId(1), counts)].into(),
            ..EdgeReport::default()
        }
    }

    fn finish_second(peaks: &mut InFlightPeaks) -> Option<Vec<(u64, u64)>> {
        let release = |series| match series {
            Series::InFlight(_, release) => release.0,
            Series::Environment(_) | Series::Unanswered(_) | Series::Release(..) | Series::Usage(..) => 0,
        };
        peaks.finish_second().map(|peaks| peaks.into_iter().map(|(series, n)| (release(series), n)).collect())
    }

    #[test]
    fn reports_peak_per_second_and_carries_over_last_count() {
        let mut peaks = InFlightPeaks::default();
        assert_eq!(finish_second(&mut peaks), None);
        [&[(3, 9)][..], &[(3, 12)], &[(3, 7), (4, 1)]]
            .iter()
            .for_each(|counts| peaks.observe(&report(counts)));
        assert_eq!(finish_second(&mut peaks), Some(vec![(3, 12), (4, 1)]));
        [&[(3, 2), (4, 5)][..], &[(4, 0)]].iter().for_each(|counts| peaks.observe(&report(counts)));
        assert_eq!(finish_second(&mut peaks), Some(vec![(3, 7), (4, 5)]));
        peaks.observe(&report(&[]));
        assert_eq!(finish_second(&mut peaks), Some(vec![(4, 0)]));
        peaks.observe(&report(&[]));
        assert_eq!(finish_second(&mut peaks), Some(vec![]), "the edge reported no releases");
        assert_eq!(finish_second(&mut peaks), None, "the edge did not report");
    }
}
