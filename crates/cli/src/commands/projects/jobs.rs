//! `temps jobs`: lists and controls the scheduled jobs of an application.

mod follow;
mod view;

use serde_json::json;
use temps_core::model::RunState;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{Job, JobRequest, ListJobsRequest};
use temps_wire::wording;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::Target;
use crate::watch::wait_for_interrupt;
use follow::RunLog;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum JobsCommand {
    /// List the jobs, with their last and next runs
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        target: Target,
    },
    /// Show a job with its last 20 runs, and any older runs that failed
    Show(JobArgs),
    /// Run a job now, print its output, and exit with its exit code
    Run {
        #[command(flatten)]
        job: JobArgs,
        /// Return as soon as the run is queued
        #[arg(long)]
        detach: bool,
    },
    /// Print the output of a run
    Logs {
        #[command(flatten)]
        job: JobArgs,
        /// The run's number [default: the last run that started]
        #[arg(long, value_name = "NUMBER")]
        run: Option<u64>,
        /// Keep printing new lines until the run ends
        #[arg(short, long)]
        follow: bool,
    },
    /// Stop the current run of a job
    Cancel(JobArgs),
    /// Suspend a job's schedule; a run that has started continues
    Pause(JobArgs),
    /// Resume a job's schedule, starting with the next scheduled run
    Resume(JobArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub struct JobArgs {
    /// The job's name, as in [jobs.NAME] of temps.toml
    #[arg(value_name = "JOB")]
    job: String,
    #[command(flatten)]
    target: Target,
}

pub(in crate::commands) async fn run(console: &mut Console, command: JobsCommand) -> Result<Code, Failure> {
    match command {
        JobsCommand::List { target } => list(console, &target).await,
        JobsCommand::Show(args) => show(console, args).await,
        JobsCommand::Run { job, detach } => {
            let request = job.into_request(console)?;
            let number = console.client()?.send(&request, Api::run_job).await?.run;
            if detach {
                print_queued(console, &request, number)
            } else {
                await_run(console, &request, number).await
            }
        }
        JobsCommand::Logs { job, run, follow } => {
            let request = job.into_request(console)?;
            let client = console.client()?;
            let mut log = RunLog::open(&client, &request, run).await?;
            tokio::select! {
                () = wait_for_interrupt() => return Ok(Code::Interrupted),
                result = async {
                    if follow { log.follow(&mut console.screen).await.map(drop) } else { log.print(&mut console.screen).await }
                } => result?,
            }
            Ok(Code::Success)
        }
        JobsCommand::Cancel(args) => {
            let request = args.into_request(console)?;
            let no_change = console.client()?.send(&request, Api::cancel_job).await?.no_change;
            print_change(console, &request, no_change, ["is cancelled", "is not running"])
        }
        JobsCommand::Pause(args) => {
            let request = args.into_request(console)?;
            let no_change = console.client()?.send(&request, Api::pause_job).await?.no_change;
            print_change(console, &request, no_change, ["is paused", "was already paused"])
        }
        JobsCommand::Resume(args) => {
            let request = args.into_request(console)?;
            let no_change = console.client()?.send(&request, Api::resume_job).await?.no_change;
            print_change(console, &request, no_change, ["is resumed", "was not paused"])
        }
    }
}

impl JobArgs {
    fn into_request(self, console: &mut Console) -> Result<JobRequest, Failure> {
        let (project, environment) = console.announce(&self.target)?;
        Ok(JobRequest { project, environment, job: self.job })
    }
}

async fn list(console: &mut Console, target: &Target) -> Result<Code, Failure> {
    let (project, environment) = console.announce(target)?;
    let request = ListJobsRequest { project, environment };
    let jobs = console.client()?.send(&request, Api::list_jobs).await?.jobs;
    let ListJobsRequest { project, environment } = request;
    let text = if jobs.is_empty() {
        format!("{project} ({environment}) has no jobs. Add [jobs.NAME] to temps.toml, and deploy.")
    } else {
        view::jobs_table(&jobs, &console.screen.options.zone)
    };
    let jobs: Vec<_> = jobs.iter().map(view::job_json).collect();
    console.print_result(&json!({ "project": project, "environment": environment, "jobs": jobs }), &text)
}

async fn show(console: &mut Console, args: JobArgs) -> Result<Code, Failure> {
    let request = args.into_request(console)?;
    let job = fetch_job(&console.client()?, &request).await?;
    console.print_result(&view::job_json(&job), &view::describe_job(&job, &console.screen.options.zone))
}

fn print_queued(console: &mut Console, request: &JobRequest, number: u64) -> Result<Code, Failure> {
    let JobRequest { project, environment, job } = request;
    console.print_with_hint(
        &json!({ "project": project, "environment": environment, "job": job, "run": number }),
        &format!("Run {number} of job {job} of {project} ({environment}) is queued."),
        &format!("Follow it with  temps jobs logs {job} --run {number} -f -p {project} -e {environment}"),
    )
}

async fn await_run(console: &mut Console, request: &JobRequest, number: u64) -> Result<Code, Failure> {
    let JobRequest { project, environment, job } = request;
    let client = console.client()?;
    let mut log = RunLog::open(&client, request, Some(number)).await?;
    let run = tokio::select! {
        () = wait_for_interrupt() => {
            console.screen.note(&format!("The run continues. Stop it with  temps jobs cancel {job} -p {project} -e {environment}"));
            return Ok(Code::Interrupted);
        }
        run = log.follow(&mut console.screen) => run?,
    };
    if console.screen.is_json() {
        console.screen.print_json_line(&json!({ "run": view::run_json(&run) }))?;
    }
    if run.state() == Some(RunState::Succeeded) {
        let duration = wording::jobs::duration(&run).unwrap_or_default();
        console.screen.note(&format!("Run {number} of job {job} succeeded after {duration}."));
        return Ok(Code::Success);
    }
    let code = run.exit_code.and_then(|code| u8::try_from(code).ok()).map_or(Code::Other, Code::Command);
    let result =
        if run.detail.is_empty() { format!("was {}", run.state) } else { format!("failed: {}", run.detail) };
    Err(Failure::new(code, escape(&format!("run {number} of job {job} {result}"))))
}

/// Prints the result of a request to change a job. `texts[0]` is used if the job changed, and `texts[1]` if
/// it did not.
fn print_change(
    console: &mut Console,
    request: &JobRequest,
    no_change: bool,
    texts: [&str; 2],
) -> Result<Code, Failure> {
    let JobRequest { project, environment, job } = request;
    console.print_result(
        &json!({ "project": project, "environment": environment, "job": job, "no_change": no_change }),
        &format!("Job {job} of {project} ({environment}) {}.", texts[usize::from(no_change)]),
    )
}

async fn fetch_job(client: &Client, request: &JobRequest) -> Result<Job, Failure> {
    let JobRequest { project, environment, job } = request;
    let list_request = ListJobsRequest { project: project.clone(), environment: environment.clone() };
    let jobs = client.send(&list_request, Api::list_jobs).await?.jobs;
    jobs.into_iter().find(|known| known.name == *job).ok_or_else(|| {
        Failure::other(format!(
            "there is no job {job:?} in the live release of {project} ({environment}); see `temps jobs list`"
        ))
    })
}
