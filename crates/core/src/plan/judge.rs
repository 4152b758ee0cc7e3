//! Judges a release, during its deployment or on probation. The judge only concludes: `rollback`, `watch` and
//! `probation` turn its judgement into actions. See docs/design/verdicts.md.

pub(super) mod instances;

use super::waits::requests;
use crate::databases::failover;
use crate::legacy::evidence::has_control_group;
use crate::model::{
    Cause, ClusterState, Deployment, Environment, Finding, Instance, MAX_EXCUSE_TIME, Millis, Phase,
    Probation, Progress, Release, Verdict,
};
use crate::rollout::analysis::Analysis;
use crate::rollout::visitors;
use crate::sort;

/// Polling interval for conditions that change with time alone, such as the end of a failover.
pub(super) const CHECK_INTERVAL: Millis = 1_000;
/// Maximum time by which the end of a deployment is delayed, to see whether its requests keep failing.
const VERDICT_TIME: Millis = 12_000;
/// How long a recovered release, or the target of a rollback, must answer requests successfully before it
/// counts as working.
const PROOF_TIME: Millis = 10_000;
/// Maximum extension of a probation whose result is unclear: the release's failure rate is too high to pass,
/// but too low to mark the release as failing.
const MAX_DOUBT_TIME: Millis = 60_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Judgement {
    /// It is too early to tell, or the evidence is unclear.
    Wait,
    Pass,
    Fail(Cause),
}

/// A release under observation, at one moment.
pub(super) struct Watch<'a> {
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
    record: Record<'a>,
    now: Millis,
    pub(super) analysis: Analysis<'a>,
    /// Whether a linked database may be the cause of failures.
    pub(super) is_excused: bool,
}

/// Where the evidence of a watch is stored.
#[derive(Clone, Copy)]
pub(super) enum Record<'a> {
    Deployment(&'a Deployment),
    Probation(&'a Probation),
}

impl<'a> Watch<'a> {
    pub(super) fn of_deployment(
        state: &'a ClusterState,
        deployment: &'a Deployment,
        now: Millis,
    ) -> Option<Self> {
        let environment = state.environments.get(&deployment.environment)?;
        Some(Self::new(
            state,
            environment,
            state.releases.get(&deployment.to)?,
            Record::Deployment(deployment),
            now,
        ))
    }

    pub(super) fn new(
        state: &'a ClusterState,
        environment: &'a Environment,
        release: &'a Release,
        record: Record<'a>,
        now: Millis,
    ) -> Self {
        let analysis = match record {
            Record::Deployment(deployment) => Analysis::of_deployment(deployment, &release.spec.rollback),
            Record::Probation(probation) => Analysis::of_probation(probation, release),
        };
        let is_excused = failover::affects_requests(state, environment.id, now);
        Self { state, environment, release, record, now, analysis, is_excused }
    }

    pub(super) fn judge(&self) -> Judgement {
        let failure = match self.record {
            Record::Deployment(deployment) if deployment.is_promoted => return Judgement::Pass,
            Record::Probation(_) if self.is_excused => return Judgement::Wait,
            Record::Probation(_) if self.release.verdict == Verdict::Rejected => {
                Some(Cause::Cancelled { actor: "an operator".to_owned() })
            }
            Record::Deployment(_) | Record::Probation(_) => self.failure(),
        };
        match (failure, self.record) {
            (Some(cause), _) => Judgement::Fail(cause),
            (None, Record::Deployment(deployment)) if self.passes_deployment(deployment) => Judgement::Pass,
            (None, Record::Probation(probation)) if self.passes_probation(probation) => Judgement::Pass,
            (None, _) => Judgement::Wait,
        }
    }

    /// Returns the first failure among the release's instances, its requests and its workers.
    pub(super) fn failure(&self) -> Option<Cause> {
        let Self { state, environment, release, now, .. } = *self;
        match self.record {
            Record::Deployment(deployment) => {
                // If automatic rollback is disabled, ignore failing requests and workers until the release is
                // live. The rollout completes, and the deployment fails afterwards.
                let is_judged = !deployment.no_rollback || deployment.phase == Phase::Watching;
                // Log format 22 cannot pause a canary step, so a bad release would advance during an excuse.
                let counts_requests = !self.is_excused
                    || !state.format().postpones_verdicts() && has_control_group(state, deployment);
                instances::instance_failure(state, deployment, release, now)
                    .or_else(|| self.request_failure().filter(|_| is_judged && counts_requests))
                    .or_else(|| self.worker_errors(deployment).filter(|_| is_judged))
            }
            Record::Probation(_) => {
                let mut processes: Vec<_> = self.wanted_processes().collect();
                sort::by_key(&mut processes, |process| !release.is_essential(process));
                let (first, workers) = processes.split_first()?;
                let failure =
                    |process: &&str| instances::process_failure(state, environment, release, process, now);
                // Check the workers only once the HTTP process serves, because their state means little until then.
                failure(first)
                    .or_else(|| self.request_failure())
                    .or_else(|| workers.iter().filter(|_| self.serving_count(first) > 0).find_map(failure))
            }
        }
    }

    fn request_failure(&self) -> Option<Cause> {
        let breach = self.analysis.breach(self.now, self.latency_counts_at());
        breach.or_else(|| self.analysis.home_page_failure(self.state, self.environment.id))
    }

    /// Returns the time from which slow responses can cause a rollback. That is the end of the watch period, or
    /// the end of a canary step that holds for at least half of the watch period.
    fn latency_counts_at(&self) -> Option<Millis> {
        let period = self.release.spec.rollback.watch;
        let end_of_hold = |progress: &Progress| {
            let step = progress.steps.get(progress.current_step)?;
            progress.hold_until.filter(|_| step.hold >= (period / 2).max(1))
        };
        match self.record {
            Record::Probation(probation) => Some(probation.until),
            Record::Deployment(deployment) => match deployment.watch_until {
                Some(end) => (period > 0 && !self.awaits_requests(end)).then_some(end),
                None => deployment.progress.values().find_map(end_of_hold),
            },
        }
    }

    /// Worker errors count only if the previous release was observed for long enough to compare the two. Without
    /// that baseline, the previous release may log just as many errors.
    fn worker_errors(&self, deployment: &Deployment) -> Option<Cause> {
        let jump = deployment.error_jump.as_deref().filter(|jump| jump.is_conclusive())?;
        (self.release.spec.rollback.on_worker_errors && !deployment.is_rollback())
            .then(|| Cause::WorkerErrors { jump: jump.clone() })
    }

    fn passes_deployment(&self, deployment: &Deployment) -> bool {
        let is_over = |end| self.now >= end && !self.delays_end(deployment, end);
        let is_unclear = || {
            self.is_excused
                || self.analysis.is_doubtful(self.now)
                || self.visitor_failures(deployment).is_some()
        };
        deployment.watch_until.is_some_and(is_over)
            && (self.release.spec.rollback.watch == 0 || !is_unclear())
    }

    /// Whether an excuse is extending the deployment's watch period.
    pub(super) fn is_postponed(&self, deployment: &Deployment) -> bool {
        self.is_excused
            && self.state.format().postpones_verdicts()
            && self.release.spec.rollback.watch > 0
            && deployment.awaits_verdict()
    }

    /// Returns when a deployment leaves the rest of an extended watch period to a probation. One that contracts the
    /// schema cannot, because its release command must wait for the verdict.
    pub(super) fn latest_end(&self, deployment: &Deployment) -> Millis {
        let longest_watch = self.release.spec.rollback.watch.saturating_add(MAX_EXCUSE_TIME);
        let live_at = deployment.timings.live_at.filter(|_| !deployment.contracts_schema);
        live_at.map_or(Millis::MAX, |live_at| live_at.saturating_add(longest_watch))
    }

    /// Whether a deployment that could have ended at `since` should wait a little longer, because its requests are
    /// failing or its instances may still recover.
    pub(super) fn delays_end(&self, deployment: &Deployment, since: Millis) -> bool {
        !deployment.is_promoted
            && (self.awaits_requests(since) || instances::awaits_recovery(self.state, deployment, self.now))
    }

    fn awaits_requests(&self, since: Millis) -> bool {
        self.now < since.saturating_add(VERDICT_TIME)
            && self.release.spec.rollback.watch > 0
            && self.seems_to_fail()
    }

    /// Whether the release's requests are failing. They may be too few to judge it by, as right after a short rollout.
    pub(super) fn seems_to_fail(&self) -> bool {
        self.analysis.is_doubtful(self.now) || self.analysis.fails_too_often(1)
    }

    pub(super) fn visitor_failures(&self, deployment: &Deployment) -> Option<Finding> {
        visitors::failures(self.state, deployment, &self.release.spec.rollback, self.now)
            .filter(|_| !deployment.is_promoted)
    }

    /// Whether the release has worked for long enough to get the next better verdict.
    fn passes_probation(&self, probation: &Probation) -> bool {
        let Self { state, environment, release, now, .. } = *self;
        let is_doubtful = self.analysis.is_doubtful(now);
        let proof_at = probation.until.saturating_sub(release.spec.rollback.watch).saturating_add(PROOF_TIME);
        let has_proof = now >= proof_at && self.analysis.has_enough_successes() && !is_doubtful;
        let has_ended = now >= probation.until && !is_doubtful
            || now >= probation.until.saturating_add(MAX_DOUBT_TIME) && !release.verdict.is_bad();
        let is_due = match release.verdict {
            Verdict::Good => has_proof || has_ended,
            Verdict::Unproven => has_ended,
            Verdict::Failing { .. } => {
                (has_proof || has_ended) && requests::failing_edges(state, environment).next().is_none()
            }
            Verdict::CannotStart => true,
            Verdict::Rejected => false,
        };
        is_due && self.is_complete()
    }

    /// Whether every process of the release is serving, so that the environment no longer depends on another
    /// release's instances.
    fn is_complete(&self) -> bool {
        let Self { state, environment, release, .. } = *self;
        let phase = state.active_deployment(environment.id).map(|d| d.phase);
        // During a rollback, require all instances to serve before the probation ends. If some instances cannot
        // start, the probation is still needed to switch to another release.
        let needs_all = phase == Some(Phase::Reverting) && !release.verdict.is_bad();
        let needed = |process| if needs_all { environment.instance_count(&release.spec, process) } else { 1 };
        let mut others = state.instances_in(environment.id).filter(|i| i.release != release.id);
        self.wanted_processes().all(|name| self.serving_count(name) >= needed(name) as usize)
            && (phase.is_some_and(|phase| phase != Phase::Reverting) || !others.any(Instance::is_serving))
    }

    fn wanted_processes(&self) -> impl Iterator<Item = &str> {
        let names = self.release.spec.processes.keys().map(String::as_str);
        names.filter(|name| self.environment.instance_count(&self.release.spec, name) > 0)
    }

    fn serving_count(&self, process: &str) -> usize {
        let instances = self.state.instances_of(self.environment.id, process);
        instances.filter(|i| i.release == self.release.id && i.is_serving()).count()
    }
}
