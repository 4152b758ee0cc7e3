//! Decides whether a release performs worse than the previous one, based on the requests that reached its
//! instances.
//!
//! Only instance failures count. Errors between two edges and quick cancellations are ignored, so a network problem
//! is not blamed on the release. The baseline is the previous release's traffic, from a few minutes before
//! the deployment onwards. Releases that failed and were rolled back in between are ignored.
//!
//! The failure limit lies halfway between the baseline failure rate and that rate times the configured
//! factor, so an increase by the full factor is reliably detected. The limit is capped halfway between the
//! baseline rate and 100%. A release within the limit is never rolled back.
//!
//! A small baseline is unreliable, so a prior of 2 failures in 40 requests is added to it. With an empty
//! baseline, the limit is about 25%. After 180 successful baseline requests, it has dropped to the configured
//! floor.

use crate::model::{
    AllowedRates, Cause, ClusterState, Deployment, DeploymentTraffic, Evidence, Excused, Finding,
    LATENCY_BUCKETS, MILLION, Millis, Phase, Probation, Ratio, RatioPair, Release, ReleaseCounts, ReleaseId,
    RollbackRules, Score, TrafficStats, Verdict, latency_bucket,
};

/// Pseudo-counts (a statistical prior) that are added to the previous release's counts.
const PRIOR_COUNTS: Ratio = Ratio { count: 2, total: 40 };

/// A release that fails more than this share of its requests does not pass, however bad its baseline is.
pub(super) const MAX_PASSING_RATE: u64 = MILLION / 3;

/// If this share of the previous release's responses took longer than [`LONG_WAIT`], long waits are no failures.
const LONG_POLL_RATE: u64 = MILLION / 4;
const LONG_WAIT: Millis = 5_000;

/// A release's traffic, during its deployment or its probation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Analysis<'a> {
    release: ReleaseId,
    previous: Option<ReleaseId>,
    is_rollback: bool,
    /// A probation asks whether the release works, not only whether it is worse than another.
    is_probation: bool,
    /// Whether the previous release began to fail with the release command.
    is_previous_harmed: bool,
    rules: &'a RollbackRules,
    traffic: &'a DeploymentTraffic,
    evidence: &'a Evidence,
}

/// The previous release's counts, from which the limits are derived.
#[derive(Clone, Debug)]
struct Baseline {
    counts: ReleaseCounts,
    /// Latency bucket above which a response counts as slow. `None` until the baseline has enough requests.
    slow_bucket: Option<u8>,
    /// Rollbacks skip the 404 check, because they intentionally remove the pages that the newer release
    /// added.
    is_rollback: bool,
    /// The failure limit is never higher, unless the configured floor is.
    ceiling: u64,
    /// Whether unanswered requests count as failures.
    expects_prompt_responses: bool,
}

impl Baseline {
    fn new(analysis: Analysis<'_>) -> Self {
        let Analysis { traffic, rules, .. } = analysis;
        let mut counts = ReleaseCounts::default();
        if let Some(previous) = analysis.previous {
            counts.add(&traffic.baseline_counts(previous));
            // A release's present failures must not raise its own limit, and neither must those that its command caused.
            if !analysis.is_previous_harmed
                && (previous != analysis.release || !analysis.evidence.tolerates_blips)
            {
                counts.add(&traffic.release_counts(previous));
            }
        }
        // What the previous release has suffered from one client, the new one may suffer too.
        counts.excused = Excused::default();
        let median = counts.latency.quantile(500).filter(|_| counts.latency.count() >= rules.min_requests);
        let threshold = median
            .map(|median| median.saturating_mul(rules.error_rate_factor.into()).max(rules.latency_floor));
        let long_polls = counts.latency.count_above(latency_bucket(LONG_WAIT)).saturating_sub(counts.aborted);
        let has_long_polls = Ratio { count: long_polls, total: counts.requests }.rate() >= LONG_POLL_RATE;
        Self {
            expects_prompt_responses: analysis.previous.is_some() && !has_long_polls,
            counts,
            slow_bucket: threshold.map(latency_bucket),
            is_rollback: analysis.is_rollback,
            ceiling: if analysis.is_probation { MAX_PASSING_RATE } else { MILLION },
        }
    }

    fn unanswered(&self, counts: &ReleaseCounts) -> u64 {
        if self.expects_prompt_responses { counts.unanswered_or_stalled() } else { 0 }
    }

    fn failures(&self, counts: &ReleaseCounts) -> Ratio {
        if self.expects_prompt_responses { counts.ratio_with_unanswered() } else { counts.failure_ratio() }
    }

    fn slow_ratio(&self) -> Ratio {
        self.slow_bucket.map_or_else(Ratio::default, |bucket| self.counts.ratio_slower_than(bucket))
    }

    /// Maximum failure rate, in parts per million.
    fn max_failure_rate(&self, rules: &RollbackRules) -> u64 {
        failure_limit(self.failures(&self.counts), rules, self.ceiling)
    }

    /// Maximum share of slow responses, in parts per million. The limit is at least 50%, because "slow" is
    /// defined relative to the baseline median.
    fn max_slow_rate(&self) -> u64 {
        halfway_to_max(with_prior(self.slow_ratio()).rate())
    }

    fn limits(&self, rules: &RollbackRules) -> AllowedRates {
        AllowedRates {
            failing: Some(self.max_failure_rate(rules)).filter(|limit| *limit < MILLION),
            slow: self.slow_bucket.map(|_| self.max_slow_rate()),
            regressed: Some(rules.not_found_limit).filter(|limit| *limit < MILLION && !self.is_rollback),
        }
    }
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

/// Whether a canary step is holding. The requests of the previous release then show whether it fails too.
pub(crate) fn has_control_group(state: &ClusterState, deployment: &Deployment) -> bool {
    let mut instances = state.instances_in(deployment.environment);
    deployment.phase == Phase::Stepping
        && deployment.progress.values().any(|progress| progress.hold_until.is_some())
        && instances.any(|i| i.is_serving() && Some(i.release) == deployment.from)
}

impl<'a> Analysis<'a> {
    pub(crate) fn of_deployment(deployment: &'a Deployment, rules: &'a RollbackRules) -> Self {
        Self {
            release: deployment.to,
            previous: deployment.from,
            is_rollback: deployment.is_rollback(),
            is_probation: false,
            is_previous_harmed: super::command_harm::spoils_baseline(deployment),
            rules,
            traffic: &deployment.traffic,
            evidence: &deployment.evidence,
        }
    }

    pub(crate) fn of_probation(probation: &'a Probation, release: &'a Release) -> Self {
        let is_older = Some(release.origin()) <= probation.baseline_release;
        Self {
            release: release.id,
            previous: probation.baseline_release,
            is_rollback: probation.may_return || is_older,
            is_probation: true,
            is_previous_harmed: probation.is_baseline_harmed,
            rules: &release.spec.rollback,
            traffic: &probation.traffic,
            evidence: &probation.evidence,
        }
    }

    /// Returns the cause for leaving the release, if its requests are one. Slow responses count only from
    /// `latency_counts_at` on, because new instances start cold and bursts of requests pass.
    pub(crate) fn breach(self, now: Millis, latency_counts_at: Option<Millis>) -> Option<Cause> {
        let mut evidence = self.scored(&Baseline::new(self), now);
        if latency_counts_at.is_none_or(|at| now < at) {
            evidence.slow = Score::default();
        }
        let finding = Analysis { evidence: &evidence, ..self }.evaluate(now);
        matches!(finding.verdict, Verdict::Failing | Verdict::Slow | Verdict::NotFound)
            .then_some(Cause::Traffic { finding })
    }

    /// Returns the previous release's failure rate if this one keeps failing, and that one failed about as often.
    pub(crate) fn shared_failure_rate(self, now: Millis) -> Option<u64> {
        let Finding { new, old, .. } = self.evaluate(now);
        let rate = old.rate().max(self.evidence.failing.observed.old.rate()).min(MILLION);
        (self.is_doubtful(now) && new.rate() > self.rules.error_rate_floor && rate >= new.rate() / 2)
            .then_some(rate)
    }

    /// Whether the release fails too much to pass, even if that is no breach.
    pub(crate) fn is_doubtful(self, now: Millis) -> bool {
        let baseline = Baseline::new(self);
        let failures = baseline.failures(&self.traffic.release_counts(self.release));
        let fails_too_often = failures.total >= self.rules.min_requests
            && failures.rate() > MAX_PASSING_RATE.max(self.rules.error_rate_floor);
        self.scored(&baseline, now).is_suspect() || fails_too_often && !self.is_probation
    }

    /// Whether enough requests have succeeded to show that the release works now.
    pub(crate) fn has_succeeded(self, now: Millis) -> bool {
        let Ratio { count, total } = self.traffic.release_counts(self.release).failure_ratio();
        total.saturating_sub(count) >= self.rules.min_requests && !self.is_doubtful(now)
    }

    /// Whether the previous release has answered enough requests, with few enough failures, to show that it worked.
    pub(crate) fn has_sound_baseline(self) -> bool {
        let baseline = Baseline::new(self);
        let failures = baseline.failures(&baseline.counts);
        failures.total >= self.rules.min_requests.max(1) && failures.rate() <= self.rules.error_rate_floor
    }

    fn scored(self, baseline: &Baseline, now: Millis) -> Evidence {
        let mut evidence = self.evidence.clone();
        evidence.update_scores(now, baseline.limits(self.rules));
        evidence
    }

    /// Returns the evidence with one node's request counts since its last report.
    pub(crate) fn evidence_with(self, delta: &TrafficStats, now: Millis) -> Evidence {
        let baseline = Baseline::new(self);
        let mut failures = RatioPair::default();
        let mut slow_responses = RatioPair::default();
        for (id, counts) in &delta.releases {
            let (failures, slow_responses, excused) = if *id == self.release {
                (&mut failures.new, &mut slow_responses.new, counts.excused)
            } else if Some(*id) == self.previous && !self.is_probation {
                (&mut failures.old, &mut slow_responses.old, Excused::default())
            } else {
                continue;
            };
            let counts = &ReleaseCounts { excused, ..counts.clone() };
            failures.add(baseline.failures(counts));
            if let Some(bucket) = baseline.slow_bucket {
                slow_responses.add(counts.ratio_slower_than(bucket));
            }
        }
        let mut evidence = self.scored(&baseline, now);
        let new_404s = delta.releases.get(&self.release).map_or(0, |counts| counts.regressed);
        if failures != RatioPair::default() || slow_responses != RatioPair::default() || new_404s > 0 {
            evidence.record(now, failures, slow_responses, new_404s);
        }
        evidence
    }

    /// Analyzes the recorded traffic up to the last full second before `now`.
    pub(crate) fn evaluate(self, now: Millis) -> Finding {
        let rules = self.rules;
        let baseline = Baseline::new(self);
        let evidence = self.scored(&baseline, now);
        let counts = self.traffic.release_counts(self.release);
        let base_finding = Finding {
            verdict: Verdict::WithinLimit,
            new: baseline.failures(&counts),
            window: None,
            old: baseline.failures(&baseline.counts),
            limit: baseline.max_failure_rate(rules),
            min_requests: rules.min_requests,
            slow_threshold: None,
            failures_by_kind: [
                counts.errors.saturating_sub(counts.excused.errors),
                counts.refused,
                counts.reset,
            ],
            unanswered: baseline.unanswered(&counts),
            p95: [counts.latency.quantile(950), baseline.counts.latency.quantile(950)],
        };
        if base_finding.new.total < rules.min_requests {
            return Finding { verdict: Verdict::TooFewRequests, ..base_finding };
        }
        let finding_for = |verdict, score: &Score| Finding {
            verdict,
            new: score.observed.new,
            window: Some(now.saturating_sub(score.since)),
            ..base_finding
        };
        if evidence.failing.is_breach(base_finding.limit) {
            return finding_for(Verdict::Failing, &evidence.failing);
        }
        if evidence.slow.is_breach(baseline.max_slow_rate()) {
            return Finding {
                old: baseline.slow_ratio(),
                limit: baseline.max_slow_rate(),
                slow_threshold: baseline.slow_bucket.map(bucket_upper_bound),
                ..finding_for(Verdict::Slow, &evidence.slow)
            };
        }
        if evidence.regressed.is_breach(rules.not_found_limit) {
            return Finding {
                limit: rules.not_found_limit,
                ..finding_for(Verdict::NotFound, &evidence.regressed)
            };
        }
        let verdict = if base_finding.new.rate() > base_finding.limit {
            Verdict::Inconclusive
        } else {
            Verdict::WithinLimit
        };
        Finding { verdict, ..base_finding }
    }
}

fn bucket_upper_bound(bucket: u8) -> Millis {
    LATENCY_BUCKETS.get(usize::from(bucket)).or(LATENCY_BUCKETS.last()).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests;
