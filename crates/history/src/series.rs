//! Series identifiers, and their values as fixed-order arrays.

use temps_core::history::{Columns, InFlight, Usage};
use temps_core::model::{EnvironmentId, InstanceId, ReleaseCounts, ReleaseId, Traffic};

const ENVIRONMENT_WIDTH: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Series {
    /// Responses that this node's edge sent to an environment's clients.
    Environment(EnvironmentId),
    /// The environment's counters that do not fit into the `Environment` series. That series has a fixed file
    /// format, which has no space for more counters.
    Unanswered(EnvironmentId),
    /// Requests handled by a release's instances on this node.
    Release(EnvironmentId, ReleaseId),
    /// Requests and streams in flight to a release's instances on this node. The value is unknown while the
    /// release has no instance on this node.
    InFlight(EnvironmentId, ReleaseId),
    /// Resource usage of an instance. The whole machine's usage is stored as instance 0 of environment 0.
    Usage(EnvironmentId, InstanceId),
}

/// How the values within one time step are aggregated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MergeMode {
    /// Adds the values. Used for counters.
    Sum,
    /// Takes the maximum. Used for gauges.
    Max,
    /// Sums each column except the final one, which is a gauge and is merged by taking the maximum.
    SumWithGauge,
}

impl Series {
    #[must_use]
    pub fn environment(self) -> EnvironmentId {
        match self {
            Self::Environment(environment)
            | Self::Unanswered(environment)
            | Self::Release(environment, _)
            | Self::InFlight(environment, _)
            | Self::Usage(environment, _) => environment,
        }
    }

    /// Returns the number of values per point.
    pub(crate) const fn width(self) -> usize {
        match self {
            Self::Environment(_) => ENVIRONMENT_WIDTH,
            Self::Unanswered(_) => Traffic::WIDTH - ENVIRONMENT_WIDTH,
            Self::Release(..) => ReleaseCounts::WIDTH,
            Self::InFlight(..) => InFlight::WIDTH,
            Self::Usage(..) => Usage::WIDTH,
        }
    }

    pub(crate) const fn merge_mode(self) -> MergeMode {
        match self {
            Self::Environment(_) | Self::Unanswered(_) | Self::Release(..) => MergeMode::Sum,
            Self::InFlight(..) => MergeMode::Max,
            Self::Usage(..) => MergeMode::SumWithGauge,
        }
    }

    pub(crate) fn file_name(self) -> String {
        match self {
            Self::Environment(environment) => environment.to_string(),
            Self::Unanswered(environment) => format!("{environment}-unanswered"),
            Self::Release(_, release) => release.to_string(),
            Self::InFlight(_, release) => format!("{release}-in-flight"),
            Self::Usage(_, InstanceId(0)) => "machine-usage".to_owned(),
            Self::Usage(_, instance) => format!("{instance}-usage"),
        }
    }

    /// Returns (numeric series kind, release or instance ID). The ID is 0 if the series has neither.
    pub(crate) const fn key(self) -> (u8, u64) {
        match self {
            Self::Environment(_) => (1, 0),
            Self::Release(_, release) => (2, release.0),
            Self::InFlight(_, release) => (3, release.0),
            Self::Usage(_, instance) => (4, instance.0),
            Self::Unanswered(_) => (5, 0),
        }
    }

    /// Returns bytes mixed into slot checksums, so that a slot is only valid for its own series.
    pub(crate) fn checksum_salt(self) -> [u8; 17] {
        let (kind, subject_id) = self.key();
        let mut salt = [kind; 17];
        salt[1..9].copy_from_slice(&self.environment().0.to_le_bytes());
        salt[9..].copy_from_slice(&subject_id.to_le_bytes());
        salt
    }
}

/// The values of one series, in a fixed order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Values(pub(crate) Box<[u64]>);

impl Values {
    pub(crate) fn zero(width: usize) -> Self {
        Self(vec![0; width].into())
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.0.iter().all(|n| *n == 0)
    }

    pub(crate) fn merge(&mut self, other: &Self, merge: MergeMode) {
        let last_index = self.0.len().saturating_sub(1);
        let combine = |i: usize, value: u64, other: u64| match merge {
            MergeMode::SumWithGauge if i == last_index => value.max(other),
            MergeMode::Sum | MergeMode::SumWithGauge => value.saturating_add(other),
            MergeMode::Max => value.max(other),
        };
        let pairs = self.0.iter_mut().zip(&other.0).enumerate();
        pairs.for_each(|(i, (value, other))| *value = combine(i, *value, *other));
    }

    /// Returns the increase since `previous`, or `None` if any value decreased, which indicates a counter
    /// reset.
    pub(crate) fn delta_since(&self, previous: &Self) -> Option<Self> {
        let deltas = self.0.iter().zip(&previous.0).map(|(value, previous)| value.checked_sub(*previous));
        deltas.collect::<Option<_>>().map(Self)
    }

    pub(crate) fn from_metrics<T: Columns>(metrics: &T) -> Self {
        Self(metrics.to_columns().into())
    }

    /// Divides an environment's counters between [`Series::Environment`] and [`Series::Unanswered`].
    pub(crate) fn from_traffic(traffic: &Traffic) -> (Self, Self) {
        let mut columns = traffic.to_columns();
        let rest = columns.split_off(ENVIRONMENT_WIDTH);
        (Self(columns.into()), Self(rest.into()))
    }

    /// Converts the values of a [`Series::Unanswered`] to `Traffic`. The counters that belong to
    /// [`Series::Environment`] are zero in the result.
    pub(crate) fn to_unanswered_traffic(&self) -> Traffic {
        Traffic::from_columns(&[&[0; ENVIRONMENT_WIDTH], &*self.0].concat())
    }

    pub(crate) fn to_metrics<T: Columns>(&self) -> T {
        T::from_columns(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::{EnvironmentId, ReleaseCounts, ReleaseId};

    use super::{Series, Values};

    #[test]
    fn delta_requires_monotonic_counters() {
        let earlier_values =
            Values::from_metrics(&ReleaseCounts { requests: 5, errors: 1, ..ReleaseCounts::default() });
        let later_values =
            Values::from_metrics(&ReleaseCounts { requests: 9, errors: 1, ..ReleaseCounts::default() });
        let expected = ReleaseCounts { requests: 4, ..ReleaseCounts::default() };
        assert_eq!(
            later_values.delta_since(&earlier_values).unwrap().to_metrics::<ReleaseCounts>(),
            expected
        );
        assert_eq!(earlier_values.delta_since(&later_values), None);
    }

    #[test]
    fn series_have_distinct_names_and_salts() {
        let (e1, r2) = (EnvironmentId(1), Series::Release(EnvironmentId(1), ReleaseId(2)));
        assert_eq!((Series::Environment(e1).width(), r2.width()), (6, 33));
        assert_eq!((Series::Environment(e1).file_name(), r2.file_name()), ("e1".to_owned(), "r2".to_owned()));
        assert_ne!(Series::Environment(e1).checksum_salt(), r2.checksum_salt());
        let gauge = Series::InFlight(e1, ReleaseId(2));
        assert_eq!((gauge.width(), gauge.file_name()), (1, "r2-in-flight".to_owned()));
        assert_ne!(gauge.checksum_salt(), r2.checksum_salt());
    }
}
