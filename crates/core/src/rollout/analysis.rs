//! Decides whether a release performs worse than the previous one, based on the requests that reached its
//! instances.
//!
//! Only failures of instances count. Errors between two edges, and requests that the client cancels quickly,
//! are ignored, so that a network problem is not blamed on the release. The baseline is the previous
//! release's traffic, starting a few minutes before the deployment. A release that failed and was rolled back
//! does not count as the previous release.
//!
//! The failure limit lies halfway between the baseline failure rate and that rate times `error_rate_factor`,
//! so an increase by the full factor is reliably detected. The limit is capped halfway between the baseline
//! rate and 100%. A release within the limit is never rolled back.
//!
//! A small baseline is unreliable, so a statistical prior of 2 failures in 40 requests is added to it. With
//! an empty baseline, the limit is about 25%. After 180 successful baseline requests, the limit has dropped
//! to `error_rate_floor`.

use crate::model::{
    AllowedRates, Cause, ClusterState, Conclusion, Deployment, DeploymentTraffic, EnvironmentId, Evidence,
    Excused, Finding, LATENCY_BUCKETS, MILLION, Millis, Phase, Probation, Ratio, RatioPair, Release,
    ReleaseCounts, ReleaseId, RollbackRules, Score, TrafficStats, latency_bucket,
};

/// Pseudo-counts (a statistical prior) that are added to the previous release's counts.
const PRIOR_COUNTS: Ratio = Ratio { count: 2, total: 40 };

/// Maximum failure rate with which a release can pass, even if the previous release did worse.
pub(super) const MAX_PASSING_RATE: u64 = MILLION / 3;

/// Threshold for detecting long polling. If at least this share of the previous release's responses took
/// longer than [`LONG_WAIT`], unanswered requests do not count as failures.
const LONG_POLL_RATE: u64 = MILLION / 4;
const LONG_WAIT: Millis = 5_000;

/// Analyzes a release's traffic during its deployment or its probation.
#[derive(Clone, Debug)]
pub(crate) struct Analysis<'a> {
    release: ReleaseId,
    previous: Option<ReleaseId>,
    /// Rollbacks skip the 404 check, because they intentionally remove the pages that the newer release added.
    is_rollback: bool,
    /// Whether this is a probation. If so, the failure rate must stay below `MAX_PASSING_RATE`, even if the
    /// previous release did worse.
    is_probation: bool,
    rules: &'a RollbackRules,
    traffic: &'a DeploymentTraffic,
    evidence: &'a Evidence,
    /// The previous release's counts, from which the limits are derived.
    baseline: ReleaseCounts,
}

/// Returns the highest tolerated failure rate for a baseline, in parts per million.
pub(super) fn failure_limit(baseline: Ratio, rules: &RollbackRules, ceiling: u64) -> u64 {
    let rate = with_prior(baseline).rate();
    let scaled_rate = rate.saturating_mul(rules.error_rate_factor.into());
    rate.midpoint(scaled_rate).min(halfway_to_max(rate)).min(ceiling).max(rules.error_rate_floor)
}

fn with_prior(mut share: Ratio) -> Ratio {
    share.add(PRIOR_COUNTS);
    share
}

/// Returns the rate halfway between `rate` and 100%.
fn halfway_to_max(rate: u64) -> u64 {
    rate.midpoint(MILLION)
}

/// Adds one node's request counts since its last report to the deployment's traffic analysis.
pub(crate) fn record(deployment: &mut Deployment, rules: &RollbackRules, delta: &TrafficStats, now: Millis) {
    if matches!(deployment.phase, Phase::Stepping | Phase::Watching) {
        deployment.evidence = Analysis::of_deployment(deployment, rules).evidence_with(delta, now);
    }
}

impl<'a> Analysis<'a> {
    pub(crate) fn of_deployment(deployment: &'a Deployment, rules: &'a RollbackRules) -> Self {
        let analysis = Self {
            release: deployment.to,
            previous: deployment.from,
            is_rollback: deployment.is_rollback(),
            is_probation: false,
            rules,
            traffic: &deployment.traffic,
            evidence: &deployment.evidence,
            baseline: ReleaseCounts::default(),
        };
        analysis.with_baseline(super::command_harm::spoils_baseline(deployment))
    }

    pub(crate) fn of_probation(probation: &'a Probation, release: &'a Release) -> Self {
        let analysis = Self {
            release: release.id,
            previous: probation.baseline_release,
            is_rollback: probation.may_return || Some(release.origin()) <= probation.baseline_release,
            is_probation: true,
            rules: &release.spec.rollback,
            traffic: &probation.traffic,
            evidence: &probation.evidence,
            baseline: ReleaseCounts::default(),
        };
        analysis.with_baseline(probation.is_baseline_harmed)
    }

    /// Computes the baseline. `is_harmed` says whether the previous release began to fail when the release command
    /// ran.
    fn with_baseline(mut self, is_harmed: bool) -> Self {
        let Some(previous) = self.previous else { return self };
        self.baseline.add(&self.traffic.baseline_counts(previous));
        // Add the previous release's requests during the deployment to the baseline, except where their
        // failures would wrongly raise the limit. That happens if the release command or a database caused the
        // failures, or if the previous release is also the release being judged.
        // The last exception applies only from log format 21 on, which `tolerates_blips` indicates.
        let is_spoiled = is_harmed || self.evidence.was_excused;
        if !is_spoiled && (previous != self.release || !self.evidence.tolerates_blips) {
            self.baseline.add(&self.traffic.release_counts(previous));
        }
        // Count all failures in the baseline, including those excused because a single client caused them.
        // That client may cause the same failures in the new release.
        self.baseline.excused = Excused::default();
        self
    }

    /// Returns the latency bucket above which a response counts as slow, or `None` if the baseline has too
    /// few requests.
    fn slow_bucket(&self) -> Option<u8> {
        let (latency, rules) = (&self.baseline.latency, self.rules);
        let median = latency.quantile(500).filter(|_| latency.count() >= rules.min_requests)?;
        Some(latency_bucket(median.saturating_mul(rules.error_rate_factor.into()).max(rules.latency_floor)))
    }

    /// Whether unanswered requests count as failures.
    fn expects_prompt_responses(&self) -> bool {
        let old = &self.baseline;
        let long_polls = old.latency.count_above(latency_bucket(LONG_WAIT)).saturating_sub(old.aborted);
        self.previous.is_some() && Ratio { count: long_polls, total: old.requests }.rate() < LONG_POLL_RATE
    }

    fn failures(&self, counts: &ReleaseCounts) -> Ratio {
        if self.expects_prompt_responses() { counts.ratio_with_unanswered() } else { counts.failure_ratio() }
    }

    fn slow_responses(&self, counts: &ReleaseCounts) -> Ratio {
        self.slow_bucket().map_or_else(Ratio::default, |bucket| counts.ratio_slower_than(bucket))
    }

    /// Returns the maximum failure rate, in parts per million.
    fn max_failure_rate(&self) -> u64 {
        let ceiling = if self.is_probation { MAX_PASSING_RATE } else { MILLION };
        failure_limit(self.failures(&self.baseline), self.rules, ceiling)
    }

    /// Returns the maximum share of slow responses. It is at least one half, because "slow" is measured
    /// against the previous release's median, which half of all normal responses exceed.
    fn max_slow_rate(&self) -> u64 {
        halfway_to_max(with_prior(self.slow_responses(&self.baseline)).rate())
    }

    /// Returns a cause if the release's requests justify a rollback. Slow responses are ignored before the
    /// time `latency_counts_at`, because a cold start or a burst of requests can slow a good release for a
    /// while.
    pub(crate) fn breach(&self, now: Millis, latency_counts_at: Option<Millis>) -> Option<Cause> {
        let is_warm = |at: Millis| !self.evidence.is_older_than(at.saturating_sub(self.rules.watch / 2));
        let finding = self.finding(now, latency_counts_at.is_some_and(|at| now >= at && is_warm(at)));
        matches!(finding.conclusion, Conclusion::Failing | Conclusion::Slow | Conclusion::NotFound)
            .then_some(Cause::Traffic { finding })
    }

    /// Returns a cause if the release has broken the home page. Applies to sites with too little traffic for
    /// the normal analysis.
    pub(crate) fn home_page_failure(&self, state: &ClusterState, id: EnvironmentId) -> Option<Cause> {
        let (status, previous_status) =
            state.environments.get(&id)?.archives.get(&self.release)?.broken_home_page()?;
        (!self.has_enough_successes() && self.rules.error_rate_floor < MILLION)
            .then_some(Cause::HomePage { status, previous_status })
    }

    /// Returns the previous release's failure rate, if both releases fail about equally often.
    pub(crate) fn shared_failure_rate(&self, now: Millis) -> Option<u64> {
        let Finding { new, old, .. } = self.finding(now, true);
        let rate = old.rate().max(self.evidence.failing.observed.old.rate()).min(MILLION);
        (self.is_doubtful(now) && new.rate() > self.rules.error_rate_floor && rate >= new.rate() / 2)
            .then_some(rate)
    }

    /// Whether the release's failure rate is too high for it to pass. The rate may still be too low to cause
    /// a rollback.
    pub(crate) fn is_doubtful(&self, now: Millis) -> bool {
        self.scored(now).is_suspect() || self.fails_too_often(self.rules.min_requests) && !self.is_probation
    }

    /// Whether the release has had `min_requests`, and too many of them have failed for it to pass.
    pub(crate) fn fails_too_often(&self, min_requests: u64) -> bool {
        let failures = self.failures(&self.traffic.release_counts(self.release));
        failures.total >= min_requests && failures.rate() > MAX_PASSING_RATE.max(self.rules.error_rate_floor)
    }

    /// Whether so many requests have succeeded that the release can be judged by them.
    pub(crate) fn has_enough_successes(&self) -> bool {
        let Ratio { count, total } = self.traffic.release_counts(self.release).failure_ratio();
        total.saturating_sub(count) >= self.rules.min_requests
    }

    /// Whether the previous release has answered enough requests, with few enough failures, to show that it worked.
    pub(crate) fn has_sound_baseline(&self) -> bool {
        let failures = self.failures(&self.baseline);
        failures.total >= self.rules.min_requests.max(1) && failures.rate() <= self.rules.error_rate_floor
    }

    fn scored(&self, now: Millis) -> Evidence {
        let limits = AllowedRates {
            failing: Some(self.max_failure_rate()).filter(|limit| *limit < MILLION),
            slow: self.slow_bucket().map(|_| self.max_slow_rate()),
            regressed: Some(self.rules.not_found_limit).filter(|limit| *limit < MILLION && !self.is_rollback),
        };
        let mut evidence = self.evidence.clone();
        evidence.update_scores(now, limits);
        evidence
    }

    /// Returns the evidence, updated with `delta`. `delta` contains one node's request counts since its last
    /// report.
    pub(crate) fn evidence_with(&self, delta: &TrafficStats, now: Millis) -> Evidence {
        let control = self.previous.filter(|previous| *previous != self.release && !self.is_probation);
        let new = delta.releases.get(&self.release).cloned().unwrap_or_default();
        let old = control.and_then(|id| delta.releases.get(&id)).cloned().unwrap_or_default();
        let old = ReleaseCounts { excused: Excused::default(), ..old };
        let failures = RatioPair { new: self.failures(&new), old: self.failures(&old) };
        let slow = RatioPair { new: self.slow_responses(&new), old: self.slow_responses(&old) };
        let mut evidence = self.scored(now);
        if failures != RatioPair::default() || slow != RatioPair::default() || new.regressed > 0 {
            evidence.record(now, failures, slow, new.regressed);
        }
        evidence
    }

    /// Analyzes the recorded traffic up to the last full second before `now`.
    pub(crate) fn finding(&self, now: Millis, judges_latency: bool) -> Finding {
        let (rules, evidence) = (self.rules, self.scored(now));
        let counts = self.traffic.release_counts(self.release);
        let errors = counts.errors.saturating_sub(counts.excused.errors);
        let whole = Finding {
            conclusion: Conclusion::WithinLimit,
            new: self.failures(&counts),
            window: None,
            old: self.failures(&self.baseline),
            limit: self.max_failure_rate(),
            min_requests: rules.min_requests,
            slow_threshold: None,
            failures_by_kind: [errors, counts.refused, counts.reset],
            unanswered: if self.expects_prompt_responses() { counts.unanswered_or_stalled() } else { 0 },
            p95: [counts.latency.quantile(950), self.baseline.latency.quantile(950)],
        };
        let breach = |conclusion, score: &Score, limit| {
            let window = Some(now.saturating_sub(score.since));
            score.is_breach(limit).then_some(Finding {
                conclusion,
                new: score.observed.new,
                window,
                limit,
                ..whole
            })
        };
        let slowness =
            breach(Conclusion::Slow, &evidence.slow, self.max_slow_rate()).map(|finding| Finding {
                old: self.slow_responses(&self.baseline),
                slow_threshold: self.slow_bucket().map(bucket_upper_bound),
                ..finding
            });
        if whole.new.total < rules.min_requests {
            return Finding { conclusion: Conclusion::TooFewRequests, ..whole };
        }
        let conclusion =
            if whole.new.rate() > whole.limit { Conclusion::Inconclusive } else { Conclusion::WithinLimit };
        breach(Conclusion::Failing, &evidence.failing, whole.limit)
            .or(slowness.filter(|_| judges_latency))
            .or_else(|| breach(Conclusion::NotFound, &evidence.regressed, rules.not_found_limit))
            .unwrap_or(Finding { conclusion, ..whole })
    }
}

fn bucket_upper_bound(bucket: u8) -> Millis {
    LATENCY_BUCKETS.get(usize::from(bucket)).or(LATENCY_BUCKETS.last()).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests;
