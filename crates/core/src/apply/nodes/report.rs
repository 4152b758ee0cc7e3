//! Applies the observations that nodes report. Reports can be late, duplicated or obsolete.

use std::sync::Arc;

use crate::apply::{ApplyContext, ApplyResult, done, not_found, unchanged};
use crate::command::Observation;
use crate::databases::failover;
use crate::model::{
    Cause, DesiredState, Endpoint, EnvironmentId, EventKind, Exit, Index, InstanceId, NodeId, ObservedState,
    Phase, RELEASE_PROCESS, TrafficStats,
};
use crate::rollout::analysis::{self, Analysis};
use crate::routing::acknowledged::withdrawn_everywhere;

/// Borrowed fields of [`Observation::Instance`].
struct InstanceReport<'a> {
    observed: ObservedState,
    endpoint: &'a Option<Endpoint>,
    attempts: u32,
    last_check: &'a Option<String>,
    log_tail: &'a [String],
    exit: &'a Option<Exit>,
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_report(
        &mut self,
        node: NodeId,
        boot: u64,
        seq: u64,
        observations: &[Observation],
    ) -> ApplyResult {
        let reporter = self.state.nodes.get_mut(&node).ok_or_else(|| not_found(format!("node {node}")))?;
        if (boot, seq) <= (reporter.boot, reporter.seq) {
            return unchanged();
        }
        (reporter.boot, reporter.seq) = (boot, seq);
        let mut changed = false;
        for observation in observations {
            changed |= self.apply_observation(node, observation);
        }
        if changed { done() } else { unchanged() }
    }

    fn apply_observation(&mut self, node: NodeId, observation: &Observation) -> bool {
        match observation {
            Observation::Instance { instance, observed, endpoint, attempts, last_check, log_tail, exit } => {
                let report = InstanceReport {
                    observed: *observed,
                    endpoint,
                    attempts: *attempts,
                    last_check,
                    log_tail,
                    exit,
                };
                self.observe_instance(node, *instance, &report)
            }
            Observation::Draining { instance, in_flight } => {
                let Some(environment) = self.environment_if_draining(node, *instance) else { return false };
                match self.state.instances.get_mut(instance) {
                    Some(record) if record.in_flight_at_drain.is_none() => {
                        record.in_flight_at_drain = Some(*in_flight)
                    }
                    Some(_) | None => return false,
                }
                let is_new_release = self.is_rolling_back(*instance);
                let event = EventKind::Draining {
                    instance: *instance,
                    node,
                    in_flight: *in_flight,
                    is_new: is_new_release,
                };
                self.emit_to_deployment(environment, event);
                true
            }
            Observation::Drained { instance } => {
                let Some(environment) = self.environment_if_draining(node, *instance) else { return false };
                // If a lost node has rejoined in the meantime, its edge may still route to the instance.
                let is_withdrawn =
                    self.state.instances.get(instance).is_some_and(|i| withdrawn_everywhere(self.state, i));
                let record = self.state.instances.get_mut(instance).filter(|i| is_withdrawn && !i.drained);
                let Some(record) = record else { return false };
                record.drained = true;
                self.emit_to_deployment(environment, EventKind::Drained { instance: *instance, node });
                true
            }
            Observation::DrainTimedOut { instance, in_flight } => {
                let Some(record) = self.state.instances.get_mut(instance) else { return false };
                if record.node != node
                    || record.desired != DesiredState::Stop
                    || record.aborted_requests > 0
                    || *in_flight == 0
                {
                    return false;
                }
                record.aborted_requests = *in_flight;
                let environment = record.environment;
                let event = EventKind::DrainTimedOut { instance: *instance, node, aborted: *in_flight };
                self.emit_to_deployment(environment, event);
                true
            }
            Observation::Applied { index } => self.record_applied_index(node, *index),
            Observation::Artifact { digest, stored } => {
                let Some(reporter) = self.state.nodes.get_mut(&node) else { return false };
                let artifacts = Arc::make_mut(&mut reporter.artifacts);
                if *stored { artifacts.insert(digest.clone()) } else { artifacts.remove(digest) }
            }
            Observation::Storing { deployment, image } => {
                self.record_unstored_image(node, *deployment, image)
            }
            Observation::Built { deployment, image } => self.record_build(node, *deployment, image),
            Observation::Archived { instance, result } => self.record_archive(node, *instance, result),
            Observation::BuildFailed { deployment, reason, log_tail, out_of_memory } => {
                let (reason, log_tail) = (reason.clone(), log_tail.clone());
                let cause = Cause::Build { node, reason, log_tail, out_of_memory: *out_of_memory };
                self.record_build_failure(node, *deployment, cause)
            }
            Observation::Facts(facts) => self.update_facts(node, facts),
            Observation::FailingRequests { environment, failures } => {
                self.set_failing_requests(node, *environment, *failures)
            }
            Observation::ErrorLines { deployment, instance, lines } => {
                self.record_error_lines(node, *deployment, *instance, *lines).is_some()
            }
            Observation::SmokeTested { instance, result } => {
                self.record_smoke_test(node, *instance, result).is_some()
            }
            Observation::Hung { instance, hung } => self.set_hung(node, *instance, *hung),
            Observation::PreviewRequested { environment, .. } => self.touch_preview(*environment),
            Observation::Traffic { environment, stats } => self.record_traffic(node, *environment, stats),
            Observation::Baseline { deployment, baseline } => {
                let record = self.state.deployments.get_mut(deployment).filter(|d| d.phase.is_active());
                let Some(record) = record.filter(|d| !d.traffic.baseline.contains_key(&node)) else {
                    return false;
                };
                record.traffic.baseline.insert(node, baseline.clone());
                true
            }
        }
    }

    fn set_hung(&mut self, node: NodeId, id: InstanceId, hung: bool) -> bool {
        let instance = self.state.instances.get_mut(&id);
        let Some(instance) =
            instance.filter(|i| i.node == node && i.desired == DesiredState::Run && i.hung != hung)
        else {
            return false;
        };
        instance.hung = hung;
        true
    }

    fn record_applied_index(&mut self, node: NodeId, index: Index) -> bool {
        // Clamp the index: a malicious or faulty report must not acknowledge routing tables that do not exist
        // yet.
        let index = index.min(self.index);
        match self.state.nodes.get_mut(&node) {
            Some(reporter) if reporter.applied_index < index => {
                reporter.applied_index = index;
                self.start_drain_timers();
                true
            }
            Some(_) | None => false,
        }
    }

    /// Returns whether the instance belongs to the release that is being rolled back.
    fn is_rolling_back(&self, instance: InstanceId) -> bool {
        let Some(instance) = self.state.instances.get(&instance) else { return false };
        let rollback =
            self.state.active_deployment(instance.environment).filter(|d| d.phase == Phase::Reverting);
        rollback.is_some_and(|d| d.to == instance.release && d.from != Some(instance.release))
    }

    fn environment_if_draining(&self, node: NodeId, instance: InstanceId) -> Option<EnvironmentId> {
        let record = self.state.instances.get(&instance)?;
        (record.node == node && record.desired == DesiredState::Drain).then_some(record.environment)
    }

    fn observe_instance(&mut self, node: NodeId, id: InstanceId, report: &InstanceReport<'_>) -> bool {
        let Some(instance) = self.state.instances.get_mut(&id) else { return false };
        if instance.node != node
            || instance.observed == ObservedState::Gone
            || instance.desired == DesiredState::Gone
        {
            return false;
        }
        // Ignore a late report: an exited instance cannot run again.
        if instance.observed == ObservedState::Exited && report.observed < ObservedState::Exited {
            return false;
        }
        let old_instance = instance.clone();
        instance.observed = report.observed;
        instance.attempts = instance.attempts.max(report.attempts);
        if report.endpoint.is_some() {
            instance.endpoint.clone_from(report.endpoint);
        }
        if report.last_check.is_some() {
            instance.last_check.clone_from(report.last_check);
            instance.log_tail = report.log_tail.to_vec();
        }
        if instance.exit.is_none() {
            instance.exit.clone_from(report.exit);
        }
        if report.observed == ObservedState::Ready {
            instance.was_ready = true;
        }
        if report.observed == ObservedState::Gone {
            instance.desired = DesiredState::Gone;
        }
        if *instance == old_instance {
            return false;
        }
        let environment = instance.environment;
        let attempts = instance.attempts;
        let exit = instance.exit.clone();
        if instance.job().is_some() {
            self.observe_job_run(&old_instance, report.observed);
            return true;
        }
        if instance.process == RELEASE_PROCESS {
            self.observe_release_command(&old_instance, report.observed);
            return true;
        }
        match report.observed {
            ObservedState::Pending | ObservedState::Starting => {}
            ObservedState::Ready => self.on_instance_ready(id, node, old_instance.was_ready, attempts),
            ObservedState::Unready => {
                if old_instance.observed != ObservedState::Unready {
                    let last_check = report.last_check.clone().unwrap_or_else(|| "no answer".to_owned());
                    self.emit_to_deployment(
                        environment,
                        EventKind::Unhealthy { instance: id, node, last_check },
                    );
                    self.back_off(id);
                    self.on_instance_failure(environment);
                }
            }
            ObservedState::Exited | ObservedState::Gone => {
                let was_requested = exit.as_ref().is_some_and(|e| e.requested);
                if old_instance.exit.is_none() && !was_requested && old_instance.desired < DesiredState::Stop
                {
                    self.record_crash(id, node, exit.as_ref());
                }
                if old_instance.exit.is_none() && exit.as_ref().is_some_and(|e| e.killed_after_grace) {
                    self.record_kill(&old_instance);
                }
                // A crash already has its own timeline event.
                if report.observed == ObservedState::Gone && exit.as_ref().is_none_or(|e| e.requested) {
                    let was_killed = exit.as_ref().is_some_and(|e| e.killed_after_grace);
                    let is_new_release = self.is_rolling_back(id);
                    self.emit_to_deployment(
                        environment,
                        EventKind::Removed { instance: id, node, killed: was_killed, is_new: is_new_release },
                    );
                }
            }
        }
        true
    }

    fn on_instance_ready(&mut self, id: InstanceId, node: NodeId, was_ready: bool, attempts: u32) {
        if was_ready {
            return;
        }
        let Some(instance) = self.state.instances.get(&id) else { return };
        let (environment, release) = (instance.environment, instance.release);
        self.emit_to_deployment(environment, EventKind::Healthy { instance: id, node, attempts });
        self.request_archive(id);
        self.record_successful_start(id);
        let timeout = self.state.releases.get(&release).map_or(0, |r| r.spec.deploy.deadline);
        let deadline = self.state.clock.saturating_add(timeout);
        let deployment = self.state.active_deployment_mut(environment);
        // Do not extend the deployment's deadline when an instance of the old release restarts after a crash,
        // because such a restart is not progress.
        let deployment = deployment.filter(|d| {
            !self.format.ignores_old_restarts() || d.to == release || d.phase == Phase::Reverting
        });
        if let Some(deployment) = deployment.filter(|d| d.deadline.is_some()) {
            deployment.deadline = deployment.deadline.max(Some(deadline));
        }
    }

    fn record_traffic(&mut self, node: NodeId, id: EnvironmentId, report: &TrafficStats) -> bool {
        let results = [
            self.record_deployment_traffic(node, id, report),
            self.record_probation_traffic(node, id, report),
        ];
        let is_changed = results.contains(&Some(true));
        if is_changed && !self.format.postpones_verdicts() {
            self.discard_excused_evidence(id);
        }
        is_changed
    }

    fn record_deployment_traffic(
        &mut self,
        node: NodeId,
        id: EnvironmentId,
        report: &TrafficStats,
    ) -> Option<bool> {
        let deployment = self.state.active_deployment(id)?.id;
        let is_evidence = !self.skips_evidence(id);
        let deployment = self.state.deployments.get_mut(&deployment)?;
        let rules = &self.state.releases.get(&deployment.to)?.spec.rollback;
        let had_reports = deployment.traffic.has_reports();
        let elapsed = self.state.clock.saturating_sub(deployment.started_at.unwrap_or_default());
        if self.format.has_final_reports() && deployment.traffic.has_gap_before(node, report, elapsed) {
            deployment.uncounted_nodes.insert(node);
        }
        let delta = deployment.traffic.report(node, report);
        if is_evidence {
            analysis::record(deployment, rules, &delta, self.state.clock);
            if self.format.records_sample_times() {
                deployment.evidence.record_last_sample_time();
            }
        }
        Some(!had_reports || delta != TrafficStats::default())
    }

    fn record_probation_traffic(
        &mut self,
        node: NodeId,
        id: EnvironmentId,
        report: &TrafficStats,
    ) -> Option<bool> {
        let current = self.state.environments.get(&id).filter(|e| e.probation.is_some())?.current?;
        let is_evidence = !self.skips_evidence(id);
        let release = self.state.releases.get(&current)?;
        let probation = self.state.environments.get_mut(&id)?.probation.as_mut()?;
        let delta = probation.traffic.report(node, report);
        if is_evidence {
            probation.evidence =
                Analysis::of_probation(probation, release).evidence_with(&delta, self.state.clock);
            if self.format.records_sample_times() {
                probation.evidence.record_last_sample_time();
            }
        }
        Some(delta != TrafficStats::default())
    }

    /// Whether an environment's requests say nothing about its release now, because a linked database is failing.
    fn skips_evidence(&self, id: EnvironmentId) -> bool {
        self.format.postpones_verdicts() && failover::affects_requests(self.state, id, self.state.clock)
    }
}
