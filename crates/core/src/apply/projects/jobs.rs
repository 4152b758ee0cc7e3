//! Queues, starts and ends the runs of jobs.
//!
//! A due time starts at most once: it must be later than the job's `handled_until`, it becomes one run, and a run gets
//! one instance.

mod history;

use std::collections::BTreeSet;

use crate::apply::{ApplyContext, ApplyResult, done, not_found, unchanged};
use crate::command::{JobCommand, JobOperation, Outcome, Rejection, Resource};
use crate::model::{
    ClusterState, DesiredState, Environment, EnvironmentId, EventKind, Exit, Instance, InstanceDecisions,
    InstanceId, Job, JobProblem, JobRun, Millis, NodeId, ObservedState, Phase, Reason, ReleaseId, RunEnd,
    RunOutcome, RunStart, job_process,
};

/// A due time that is handled later than this counts as missed.
const MAX_DELAY: Millis = 60_000;
/// Minimum time between the reports of a job that keeps failing, or keeps missing runs.
const REPORT_INTERVAL: Millis = 30 * 60_000;
/// If `handled_until` is further ahead than this, a leader's clock was wrong.
pub const MAX_CLOCK_SKEW: Millis = 60 * 60_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_jobs(&mut self, command: &JobCommand) -> ApplyResult {
        match command {
            JobCommand::Due { environment, job, after, due_at, skipped_count } => {
                let is_next =
                    |job: &Job| job.schedule.is_some() && job.handled_until == *after && due_at > after;
                if !self.job(*environment, job).is_some_and(is_next) {
                    return unchanged();
                }
                self.queue_scheduled_run(*environment, job, *due_at, *skipped_count);
                done()
            }
            JobCommand::Rewind { environment, job } => {
                let now = self.wall_time;
                let Some(job) = self.job_mut(*environment, job).filter(|job| job.has_skipped(now)) else {
                    return unchanged();
                };
                (job.handled_until, job.skipped_span) = (now, None);
                done()
            }
            JobCommand::Control { project, environment, job: name, operation } => {
                let env = self.require_environment(project, environment)?;
                let is_live = is_live_job(self.state, env, name);
                // A run may outlast the release that defines its job.
                if !env.jobs.get(name).is_some_and(|job| {
                    is_live || *operation == JobOperation::Cancel && job.running().is_some()
                }) {
                    return Err(not_found(format!(
                        "job {name:?} in the live release of {project} ({environment})"
                    )));
                }
                if *operation == JobOperation::Run && !env.status.is_active() {
                    let reason =
                        format!("{project} ({environment}) is not running; start it with `temps start`");
                    return Err(Rejection::Conflict { reason });
                }
                self.control_job(env.id, name, *operation)
            }
        }
    }

    fn queue_scheduled_run(&mut self, id: EnvironmentId, name: &str, due_at: Millis, skipped_count: u64) {
        let can_rewind = self.format.rewinds_schedules();
        let Some(job) = self.job_mut(id, name) else { return };
        if can_rewind && skipped_count > 0 && due_at > job.handled_until.saturating_add(MAX_CLOCK_SKEW) {
            job.skipped_span = Some((job.handled_until, due_at));
        }
        job.handled_until = due_at;
        // Do not queue a second run for the same scheduled time. A scheduled time can come up twice, because
        // `JobCommand::Rewind` moves the schedule back after a clock error.
        if can_rewind && job.runs.iter().any(|run| run.due_at == due_at && run.requested_by.is_none()) {
            return;
        }
        let replaced_run = job.runs.iter().find(|run| run.is_waiting() && run.requested_by.is_none());
        if let Some(run) = replaced_run.map(|run| run.number) {
            self.end_runs(id, name, &RunOutcome::Missed, |other| other.number == run);
            self.report_problem(id, name, JobProblem::Skipped { run });
        }
        let delay = self.wall_time.saturating_sub(due_at);
        if delay > MAX_DELAY || skipped_count > 0 {
            self.report_problem(id, name, JobProblem::Late { delay, skipped_count });
        }
        self.queue_run(id, name, due_at, None);
    }

    fn control_job(&mut self, id: EnvironmentId, name: &str, operation: JobOperation) -> ApplyResult {
        let actor = self.actor.to_owned();
        let now = self.wall_time;
        let Some(job) = self.job_mut(id, name) else { return unchanged() };
        let is_changed = match operation {
            JobOperation::Run => {
                if let Some(run) = job.open_run() {
                    let number = run.number;
                    let state = run.state().as_str();
                    let reason = format!(
                        "run {number} of job {name} is still {state}; wait for it, or use `temps jobs cancel {name}`"
                    );
                    return Err(Rejection::Conflict { reason });
                }
                return Ok(Outcome::Done(Resource::JobRun(self.queue_run(id, name, now, Some(actor)))));
            }
            JobOperation::Cancel => self.end_runs(id, name, &RunOutcome::Cancelled, |_| true),
            JobOperation::Pause => {
                let was_paused = job.paused_by.is_some();
                job.paused_by.get_or_insert(actor);
                !was_paused
            }
            JobOperation::Resume => {
                let is_ahead = job.handled_until > now.saturating_add(MAX_CLOCK_SKEW);
                if is_ahead {
                    (job.handled_until, job.skipped_span) = (now, None);
                }
                job.paused_by.take().is_some() || is_ahead
            }
        };
        if is_changed { done() } else { unchanged() }
    }

    /// Returns the new run's number.
    fn queue_run(
        &mut self,
        id: EnvironmentId,
        name: &str,
        due_at: Millis,
        requested_by: Option<String>,
    ) -> u64 {
        let Some(job) = self.job_mut(id, name) else { return 0 };
        let number = job.runs.last().map_or(1, |run| run.number + 1);
        job.runs.push(JobRun { number, due_at, requested_by, start: None, end: None, is_reported: false });
        let now = self.wall_time;
        while let Some(job) = self.job_mut(id, name)
            && let Some(run) = history::remove_excess_run(&mut job.runs, now)
        {
            self.delete_run_instance(&run);
        }
        number
    }

    /// An instance that is not removed yet is pruned later, like any other.
    fn delete_run_instance(&mut self, run: &JobRun) {
        let instance = run.start.and_then(|start| self.state.instances.get(&start.instance));
        if let Some(id) = instance.filter(|i| i.desired == DesiredState::Gone).map(|i| i.id) {
            self.state.instances.remove(&id);
        }
    }

    pub(in crate::apply) fn start_job(
        &mut self,
        id: EnvironmentId,
        name: &str,
        release: ReleaseId,
        node: NodeId,
    ) {
        let spec = self.state.releases.get(&release).filter(|r| r.environment == id).map(|r| &r.spec);
        // Until the command runs, the node may need as long as for a deployment to fetch the image.
        let timeout = spec.filter(|spec| spec.jobs.contains_key(name)).map(|spec| spec.deploy.deadline);
        let idle_job = self.job(id, name).filter(|job| job.running().is_none());
        let (Some(timeout), Some(number)) =
            (timeout, idle_job.and_then(Job::waiting_run).map(|run| run.number))
        else {
            return;
        };
        if !self.state.nodes.contains_key(&node) || !self.pin_volumes(id, release, node) {
            return;
        }
        self.state.last_ids.instance += 1;
        let instance = InstanceId(self.state.last_ids.instance);
        let clock = self.state.clock;
        let started = self.decision(&Some(Reason::JobRun { number }));
        let record = Instance {
            created_at: clock,
            decisions: InstanceDecisions { started, ..InstanceDecisions::default() },
            ..Instance::new(instance, id, release, &job_process(name), node)
        };
        self.state.instances.insert(instance, record);
        let start = RunStart {
            instance,
            node,
            release,
            wall_time: self.wall_time,
            deadline: clock.saturating_add(timeout),
        };
        let runs = self.job_mut(id, name).into_iter().flat_map(|job| &mut job.runs);
        runs.filter(|run| run.number == number).for_each(|run| run.start = Some(start));
    }

    /// Starts a run's timeout when its command is first observed running.
    pub(in crate::apply) fn observe_job_run(&mut self, before: &Instance, observed: ObservedState) {
        self.extend_contraction_deadline(before.environment, before.release);
        let name = before.job().unwrap_or_default();
        let spec = self.state.releases.get(&before.release).and_then(|release| release.spec.jobs.get(name));
        let has_started = before.observed == ObservedState::Pending && observed == ObservedState::Starting;
        let Some(timeout) = spec.map(|spec| spec.timeout).filter(|_| has_started) else { return };
        let deadline = self.state.clock.saturating_add(timeout);
        let runs = self.job_mut(before.environment, name).into_iter().flat_map(|job| &mut job.runs);
        let starts = runs.filter_map(|run| run.start.as_mut());
        starts.filter(|start| start.instance == before.id).for_each(|start| start.deadline = deadline);
    }

    /// A release command that runs last waits for the runs of the previous release, however long they take.
    fn extend_contraction_deadline(&mut self, id: EnvironmentId, run_release: ReleaseId) {
        let waiting_deployment = self
            .state
            .active_deployment(id)
            .filter(|d| d.phase == Phase::Watching && d.contracts_schema && d.command_instance.is_none());
        let Some(release) = waiting_deployment.map(|d| d.to).filter(|to| *to != run_release) else { return };
        let deadline = self.state.clock.saturating_add(self.phase_timeout(release, Phase::Watching));
        if let Some(deployment) = self.state.active_deployment_mut(id) {
            deployment.deadline = deployment.deadline.max(Some(deadline));
        }
    }

    /// Updates the jobs of the environments that the current log entry changed.
    pub(in crate::apply) fn update_jobs(&mut self) {
        for id in self.state.changed_environments() {
            let Some(environment) = self.state.environments.get(&id) else { continue };
            let live_names =
                self.state.live_release(environment).into_iter().flat_map(|r| r.spec.jobs.keys());
            let names: BTreeSet<String> = environment.jobs.keys().chain(live_names).cloned().collect();
            for name in names {
                self.record_outcome(id, &name);
                self.update_schedule(id, &name);
                self.delete_unused_job(id, &name);
            }
        }
    }

    fn record_outcome(&mut self, id: EnvironmentId, name: &str) -> Option<()> {
        let job = self.job(id, name)?;
        let RunStart { instance, node, release, .. } = job.running()?;
        let run = job.run_of(instance)?.number;
        let outcome = self.state.instances.get(&instance).map_or(Some(RunOutcome::Unknown), outcome_of)?;
        self.end_runs(id, name, &outcome, |other| other.number == run);
        self.extend_contraction_deadline(id, release);
        // A reboot waits for the run, and that time does not make it overdue.
        if self.state.nodes.get(&node).is_some_and(|node| node.rebooting.is_some()) {
            self.state.nodes.get_mut(&node)?.rebooting.as_mut()?.since = self.state.clock;
        }
        if outcome == RunOutcome::Succeeded {
            self.job_mut(id, name)?.failure_reported_at = None;
        } else if outcome.failure().is_some() {
            self.report_problem(id, name, JobProblem::Failed { run, outcome });
        }
        Some(())
    }

    /// Puts the live release's schedule into effect, from now on, and cancels the runs that are no longer wanted.
    fn update_schedule(&mut self, id: EnvironmentId, name: &str) -> Option<()> {
        let environment = self.state.environments.get(&id)?;
        let job = environment.jobs.get(name);
        let spec = self.state.live_release(environment).and_then(|release| release.spec.jobs.get(name));
        let is_active = environment.status.is_active();
        let is_live = spec.is_some();
        let is_scheduled =
            is_active && environment.preview.is_none() && job.is_none_or(|job| job.paused_by.is_none());
        let schedule = spec.filter(|_| is_scheduled).map(|spec| &spec.schedule);
        if job.is_none_or(|job| job.schedule.as_ref() != schedule) {
            let schedule = schedule.cloned();
            let now = self.wall_time;
            let job = self.state.environments.get_mut(&id)?.jobs.entry(name.to_owned()).or_default();
            job.schedule = schedule;
            job.handled_until = job.handled_until.max(now);
        }
        let is_unwanted = |run: &JobRun| {
            !is_active || run.is_waiting() && (!is_live || !is_scheduled && run.requested_by.is_none())
        };
        self.end_runs(id, name, &RunOutcome::Cancelled, is_unwanted);
        Some(())
    }

    /// Deletes a job's record once no retained release defines the job. The record is kept until then, so
    /// that a paused job is still paused after a rollback.
    fn delete_unused_job(&mut self, id: EnvironmentId, name: &str) -> Option<()> {
        let state = &*self.state;
        let has_job =
            |release: &ReleaseId| state.releases.get(release).is_some_and(|r| r.spec.jobs.contains_key(name));
        if is_live_job(state, state.environments.get(&id)?, name)
            || state.retained_releases_of(id).iter().any(has_job)
        {
            return None;
        }
        let job = self.state.environments.get_mut(&id)?.jobs.remove(name)?;
        job.runs.iter().for_each(|run| self.delete_run_instance(run));
        Some(())
    }

    /// Skips the job runs that were due before the cluster was recovered from a backup. They must not run
    /// twice, and the original cluster may have started them after that backup.
    pub(in crate::apply) fn restart_schedules(&mut self) {
        let now = self.wall_time;
        for (id, name) in all_jobs(self.state) {
            self.end_runs(id, &name, &RunOutcome::Cancelled, JobRun::is_waiting);
            if let Some(job) = self.job_mut(id, &name) {
                job.handled_until = job.handled_until.max(now);
            }
        }
        self.update_jobs();
    }

    /// Keeps a trial recovery from repeating the runs of the real cluster.
    pub(in crate::apply) fn pause_all_jobs(&mut self) {
        for (id, name) in all_jobs(self.state) {
            // Pausing never fails.
            let _ = self.control_job(id, &name, JobOperation::Pause);
        }
        self.update_jobs();
    }

    /// Ends the selected runs that have not ended yet. Returns whether there were any.
    fn end_runs(
        &mut self,
        id: EnvironmentId,
        name: &str,
        outcome: &RunOutcome,
        is_selected: impl Fn(&JobRun) -> bool,
    ) -> bool {
        let should_end = |run: &JobRun| run.end.is_none() && is_selected(run);
        let has_any = self.job(id, name).is_some_and(|job| job.runs.iter().any(should_end));
        if has_any {
            let end = RunEnd { outcome: outcome.clone(), wall_time: self.wall_time };
            let runs = self.job_mut(id, name).into_iter().flat_map(|job| &mut job.runs);
            runs.filter(|run| should_end(run)).for_each(|run| run.end = Some(end.clone()));
        }
        has_any
    }

    fn report_problem(&mut self, id: EnvironmentId, name: &str, problem: JobProblem) {
        let clock = self.state.clock;
        let keeps_failures = self.format.keeps_reported_runs();
        let Some(job) = self.job_mut(id, name) else { return };
        let reported_at = match problem {
            JobProblem::Failed { .. } => &mut job.failure_reported_at,
            JobProblem::Late { .. } | JobProblem::Skipped { .. } => &mut job.miss_reported_at,
        };
        if reported_at.is_none_or(|at| clock >= at.saturating_add(REPORT_INTERVAL)) {
            *reported_at = Some(clock);
            if let JobProblem::Failed { run: number, .. } = problem
                && let Some(run) = job.runs.iter_mut().find(|run| run.number == number)
            {
                run.is_reported = keeps_failures;
            }
            self.emit(
                None,
                Some(id),
                EventKind::JobProblem { job: name.to_owned(), problem: Box::new(problem) },
            );
        }
    }

    fn job(&self, id: EnvironmentId, name: &str) -> Option<&Job> {
        self.state.environments.get(&id)?.jobs.get(name)
    }

    fn job_mut(&mut self, id: EnvironmentId, name: &str) -> Option<&mut Job> {
        self.state.environments.get_mut(&id)?.jobs.get_mut(name)
    }
}

fn is_live_job(state: &ClusterState, environment: &Environment, name: &str) -> bool {
    state.live_release(environment).is_some_and(|release| release.spec.jobs.contains_key(name))
}

fn all_jobs(state: &ClusterState) -> Vec<(EnvironmentId, String)> {
    state.environments.values().flat_map(|e| e.jobs.keys().map(|name| (e.id, name.clone()))).collect()
}

/// Returns the outcome of a run, or `None` while its instance is running.
fn outcome_of(instance: &Instance) -> Option<RunOutcome> {
    let stop_reason = instance.decisions.stopped.as_ref().map(|decision| &decision.reason);
    match &instance.exit {
        Some(exit) if exit.is_success() => Some(RunOutcome::Succeeded),
        Some(exit) => Some(RunOutcome::Failed(Box::new(Exit { log_tail: Vec::new(), ..exit.clone() }))),
        None if stop_reason == Some(&Reason::JobTimedOut) => Some(RunOutcome::TimedOut),
        None if instance.desired != DesiredState::Run => Some(RunOutcome::Unknown),
        None => None,
    }
}
