//! The result of analyzing a release's traffic, with the supporting numbers.

use serde::{Deserialize, Serialize};

use super::evidence::{MILLION, Ratio};
use crate::model::id::Millis;
use crate::text;

/// The conclusion of a traffic analysis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conclusion {
    /// Too few requests to reach a conclusion.
    #[serde(rename = "too_few")]
    TooFewRequests,
    /// Failures are within the limit.
    #[serde(rename = "fine")]
    WithinLimit,
    /// Failures exceeded the limit, but either only briefly or while the previous release was also failing.
    #[serde(rename = "unsure")]
    Inconclusive,
    /// The error rate exceeds the limit.
    Failing,
    /// The rate of slow responses exceeds the limit.
    Slow,
    /// Too many requests get a 404 on paths that the previous release served.
    NotFound,
}

/// The result of analyzing a release's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    #[serde(rename = "verdict")]
    pub conclusion: Conclusion,
    /// Failed requests or slow responses of the new release.
    pub new: Ratio,
    /// The period that `new` covers, or `None` if it covers the whole deployment.
    #[serde(rename = "within")]
    pub window: Option<Millis>,
    /// The same ratio for the previous release, before and during the deployment.
    pub old: Ratio,
    /// The highest tolerated rate, in parts per million.
    pub limit: u64,
    /// Minimum number of requests for a conclusion.
    #[serde(rename = "needed")]
    pub min_requests: u64,
    /// Latency above which a response counts as slow.
    #[serde(rename = "slower_than")]
    pub slow_threshold: Option<Millis>,
    /// Failures since the deployment started: 5xx responses, refused connections and reset responses.
    #[serde(rename = "kinds")]
    pub failures_by_kind: [u64; 3],
    /// Requests since the deployment started that count as failed because they got no response.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub unanswered: u64,
    /// 95th percentile of time to first byte, for the new and the previous release.
    pub p95: [Option<Millis>; 2],
}

impl Finding {
    /// Returns a one-sentence description without a trailing period.
    #[must_use]
    pub fn describe(&self) -> String {
        let Ratio { count, total } = self.new;
        let window = self.window.map(|time| format!(" within {}", text::duration(time))).unwrap_or_default();
        let limit = format_percent(self.limit);
        match self.conclusion {
            Conclusion::TooFewRequests if total == 0 => {
                "No requests to judge the new release by: health checks decided".to_owned()
            }
            Conclusion::TooFewRequests => format!(
                "Too few requests to analyze the new release ({} needed, {total} received, {count} failed), so only health checks were used",
                self.min_requests
            ),
            Conclusion::WithinLimit => {
                let [new_p95, old_p95] = self.p95.map(|time| time.map(text::duration));
                let previous_suffix = old_p95
                    .map(|previous_suffix| format!(", previously {previous_suffix}"))
                    .unwrap_or_default();
                let latency = new_p95
                    .map(|new| format!("; 95% of responses within {new}{previous_suffix}"))
                    .unwrap_or_default();
                format!(
                    "Error rate {} ({count} of {total} requests), previously {}: within the limit of {limit}{latency}",
                    format_percent(self.new.rate()),
                    self.describe_baseline()
                )
            }
            Conclusion::Inconclusive => format!(
                "Error rate {} ({count} of {total} requests), previously {}: above the limit of {limit}, but only briefly or while the previous release failed too",
                format_percent(self.new.rate()),
                self.describe_baseline()
            ),
            Conclusion::Failing => {
                let [errors, refused, reset] = self.failures_by_kind;
                let unanswered = match self.unanswered {
                    0 => String::new(),
                    count => format!("{count} got no response, "),
                };
                format!(
                    "error rate {} ({count} of {total} requests{window}), previously {}; the limit is {limit}; in total, {unanswered}{errors} returned 5xx, {refused} were refused and {reset} were reset",
                    format_percent(self.new.rate()),
                    self.describe_baseline()
                )
            }
            Conclusion::NotFound => format!(
                "{} of requests ({} of {total}{window}) got 404 on paths that the previous release served; the limit is {limit}; if the 404s are intended, set `not_found_limit = \"100%\"` in `[rollback]`",
                // Clamp to 100%: the 404 count and the request total come from different edges, which report
                // at different times.
                format_percent(self.new.rate().min(MILLION)),
                count.min(total)
            ),
            Conclusion::Slow => {
                let threshold = text::duration(self.slow_threshold.unwrap_or_default());
                format!(
                    "{} of responses took longer than {threshold} ({count} of {total}{window}), previously {}; the limit is {limit}",
                    format_percent(self.new.rate()),
                    self.describe_baseline()
                )
            }
        }
    }

    fn describe_baseline(&self) -> String {
        match self.old {
            Ratio { total: 0, .. } => "unknown".to_owned(),
            old => format!("{} ({} of {})", format_percent(old.rate()), old.count, old.total),
        }
    }
}

/// Formats parts per million as a percentage, such as `5%`, `0.3%` or `<0.1%`.
#[must_use]
pub fn format_percent(ppm: u64) -> String {
    let tenths = ppm.saturating_mul(1_000) / MILLION;
    match (ppm, tenths) {
        (1.., 0) => "<0.1%".to_owned(),
        _ if tenths.is_multiple_of(10) => format!("{}%", tenths / 10),
        _ => format!("{}.{}%", tenths / 10, tenths % 10),
    }
}
