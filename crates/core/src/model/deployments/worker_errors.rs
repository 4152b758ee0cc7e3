//! Counts the error lines in the logs of workers. They are the only sign of failing background jobs that Temps can
//! see.

use serde::{Deserialize, Serialize};

use crate::model::id::{InstanceId, Millis};
use crate::text;

/// The period over which a node counts error lines.
pub const ERROR_LINE_WINDOW: Millis = 5 * 60_000;
/// Minimum number of error lines above the baseline that counts as a jump in errors.
const MIN_LINES: u64 = 10;
/// A jump in errors is conclusive only if the old worker was observed for long enough. At the new worker's
/// error rate, the old worker would have logged at least this many error lines in that time.
const MIN_EXPECTED_LINES: u64 = 3;
/// Minimum duration that is used to compute a rate, so that a single burst does not give an infinite rate.
const MIN_DURATION: Millis = 1_000;

/// The number of error lines that one instance logged during the last `duration` milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorLines {
    pub count: u64,
    pub duration: Millis,
}

impl ErrorLines {
    /// Returns the error rate, in lines per [`ERROR_LINE_WINDOW`].
    pub(crate) fn rate(self) -> u64 {
        self.count.saturating_mul(ERROR_LINE_WINDOW) / self.duration.max(MIN_DURATION)
    }

    /// Returns whether there are far more error lines than in the baseline `usual`. Both the count and the
    /// rate must be higher, because even a short burst has a high rate.
    pub(crate) fn is_jump_from(self, usual: Self, factor: u32) -> bool {
        self.count >= MIN_LINES.saturating_add(usual.count)
            && self.rate() > usual.rate().saturating_mul(factor.into())
    }
}

/// A worker of a new release that logs far more errors than those of the previous release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorJump {
    pub process: String,
    pub instance: InstanceId,
    pub lines: ErrorLines,
    /// The error lines of the previous release's worker with the highest error rate. `None` if no such worker
    /// was running.
    pub previous: Option<ErrorLines>,
}

impl ErrorJump {
    /// Returns whether the previous release was observed for long enough to be sure that it logged fewer
    /// errors.
    #[must_use]
    pub fn is_conclusive(&self) -> bool {
        self.previous.is_some_and(|previous| {
            self.lines.rate().saturating_mul(previous.duration) / ERROR_LINE_WINDOW >= MIN_EXPECTED_LINES
        })
    }

    /// Describes the jump in errors, in a sentence that starts in lower case and has no final period.
    #[must_use]
    pub fn describe(&self) -> String {
        let time = |lines: ErrorLines| text::duration(lines.duration.max(MIN_DURATION) / 1_000 * 1_000);
        let before = match self.previous {
            None => String::new(),
            Some(ErrorLines { count: 0, .. }) => ", against none before the deployment".to_owned(),
            Some(lines) => format!(", against {} in {} before the deployment", lines.count, time(lines)),
        };
        let Self { process, instance, lines, .. } = self;
        format!(
            "the jobs of {process} may be failing: {instance} logged {} error lines in {}{before}",
            lines.count,
            time(*lines)
        )
    }
}
