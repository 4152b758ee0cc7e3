//! Handlers that list and control an environment's scheduled jobs.

use temps_core::apply::MAX_CLOCK_SKEW;
use temps_core::command::{Command, JobCommand, JobOperation, Resource};
use temps_core::model::{ClusterState, Environment, Job, JobRun, Millis, Role, RunOutcome};
use temps_core::plan::place_job;
use temps_schedule::Schedule;
use temps_wire::proto::{self, JobChanged, JobRequest, ListJobsRequest, ListJobsResponse, RunJobResponse};
use tonic::Status;

use super::environments;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

pub(crate) async fn list(
    context: &ApiContext,
    caller: Caller,
    request: ListJobsRequest,
) -> ApiResult<ListJobsResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    let state = context.read_best_effort().await.state;
    let environment = environments::find(&state, &request.project, &request.environment)?;
    let view = JobView {
        state: &state,
        environment,
        now: context.ledger.now(),
        wall_now: temps_ledger::wall_clock(),
    };
    let mut jobs: Vec<_> = environment.jobs.iter().filter_map(|(name, job)| view.job(name, job)).collect();
    // A command may contain a password, and viewers may not read the values of variables either.
    if caller.grant.project_role(&request.project) < Some(Role::Deployer) {
        jobs.iter_mut().for_each(|job| job.command.clear());
    }
    Ok(ListJobsResponse { jobs })
}

pub(crate) async fn run(
    context: &ApiContext,
    caller: Caller,
    request: JobRequest,
) -> ApiResult<RunJobResponse> {
    match context.propose(&caller, to_command(request, JobOperation::Run)?).await?.result() {
        Ok(Resource::JobRun(run)) => Ok(RunJobResponse { run }),
        _ => Err(Status::internal("the cluster queued no run")),
    }
}

pub(crate) async fn cancel(
    context: &ApiContext,
    caller: Caller,
    request: JobRequest,
) -> ApiResult<JobChanged> {
    change(context, &caller, to_command(request, JobOperation::Cancel)?).await
}

pub(crate) async fn pause(
    context: &ApiContext,
    caller: Caller,
    request: JobRequest,
) -> ApiResult<JobChanged> {
    change(context, &caller, to_command(request, JobOperation::Pause)?).await
}

pub(crate) async fn resume(
    context: &ApiContext,
    caller: Caller,
    request: JobRequest,
) -> ApiResult<JobChanged> {
    change(context, &caller, to_command(request, JobOperation::Resume)?).await
}

async fn change(context: &ApiContext, caller: &Caller, command: Command) -> ApiResult<JobChanged> {
    Ok(JobChanged { no_change: context.propose_change(caller, command).await? })
}

fn to_command(
    JobRequest { project, environment, job }: JobRequest,
    operation: JobOperation,
) -> ApiResult<Command> {
    limits::check_environment(&project, &environment)?;
    limits::check_text_length("the job's name", &job)?;
    Ok(Command::Jobs(JobCommand::Control { project, environment, job, operation }))
}

struct JobView<'a> {
    state: &'a ClusterState,
    environment: &'a Environment,
    /// The cluster clock.
    now: Millis,
    wall_now: Millis,
}

impl JobView<'_> {
    /// Returns `None` for a job that is neither live nor running.
    fn job(&self, name: &str, job: &Job) -> Option<proto::Job> {
        let live_spec =
            self.state.live_release(self.environment).and_then(|release| release.spec.jobs.get(name));
        let spec =
            live_spec.or_else(|| self.state.releases.get(&job.running()?.release)?.spec.jobs.get(name))?;
        let schedule =
            job.schedule.as_ref().map(|source| Schedule::parse(&source.expression, &source.timezone));
        let note = match (&schedule, &job.paused_by) {
            (Some(Err(error)), _) => error.to_string(),
            (Some(Ok(_)), _) if job.handled_until > self.wall_now.saturating_add(MAX_CLOCK_SKEW) => {
                format!("a leader's clock was ahead; correct it, and run `temps jobs resume {name}`")
            }
            (Some(Ok(_)), _) => String::new(),
            (None, _) if live_spec.is_none() => "the live release no longer has this job".to_owned(),
            (None, Some(actor)) => format!("paused by {actor}"),
            (None, None) if self.environment.preview.is_some() => {
                "previews run jobs only on request".to_owned()
            }
            (None, None) => "the application is stopped".to_owned(),
        };
        Some(proto::Job {
            name: name.to_owned(),
            command: spec.command.clone(),
            schedule: spec.schedule.expression.clone(),
            timezone: spec.schedule.timezone.clone(),
            timeout_ms: spec.timeout,
            paused_by: job.paused_by.clone().unwrap_or_default(),
            next_ms: schedule.and_then(|schedule| schedule.ok()?.times_after(job.handled_until).next()),
            note,
            runs: job.runs.iter().rev().map(|run| self.run(name, run)).collect(),
        })
    }

    fn run(&self, name: &str, run: &JobRun) -> proto::JobRun {
        let outcome = run.end.as_ref().map(|end| &end.outcome);
        let detail = match run.is_waiting() {
            true => place_job(self.state, self.environment, name, self.now)
                .err()
                .map(|wait| wait.describe().to_owned()),
            false => outcome.and_then(RunOutcome::failure),
        };
        proto::JobRun {
            number: run.number,
            state: run.state().into(),
            detail: detail.unwrap_or_default(),
            due_ms: run.due_at,
            requested_by: run.requested_by.clone().unwrap_or_default(),
            started_ms: run.start.map(|start| start.wall_time),
            ended_ms: run.end.as_ref().map(|end| end.wall_time),
            instance: run.start.map(|start| start.instance.0),
            node: run.start.map(|start| self.state.node_name(start.node)).unwrap_or_default(),
            release: run.start.map(|start| start.release.0),
            exit_code: match outcome {
                Some(RunOutcome::Succeeded) => Some(0),
                Some(RunOutcome::Failed(exit)) => exit.code.filter(|code| *code != 0),
                _ => None,
            },
        }
    }
}
