//! An environment's jobs tab and its forms.

use askama::Template;
use axum::Router;
use axum::extract::Path;
use temps_wire::proto::{EnvironmentStatus, Job, JobRequest, ListJobsRequest};
use temps_wire::wording::jobs as wording;

use super::choices::Target;
use super::environment::load_environment;
use super::forms::{Action, Answer, Button, Done, Field, FormRoutes, Question, Refusal, form};
use super::layout::Layout;
use super::session::Session;
use super::tabs::Tabs;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;
use crate::result::ApiResult;

pub(super) fn actions() -> Router<ApiContext> {
    Router::new().form::<RunJob>().form::<CancelJob>().form::<PauseJob>().form::<ResumeJob>()
}

#[derive(Template)]
#[template(path = "jobs.html")]
struct JobsPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    target: Target,
    jobs: Vec<Job>,
}

pub(super) async fn list_page(Path(target): Path<Target>, session: Session) -> PageResult {
    let tabs = target.tabs("jobs");
    let (env, exists) = load_environment(&session, &tabs).await?;
    let jobs = if exists { list(&session, &target).await? } else { Vec::new() };
    render(&JobsPage { layout: Layout::new(&session, "/").await, env, tabs, target, jobs })
}

form! {
    struct RunJob(target: &Target, job: &Job) {
        target: Target = Field::hidden(target.clone()),
        job: String = Field::hidden(job.name.clone()),
    } => Button::new("Run now").named(format!("Run now: {}", job.name))
}

impl Action for RunJob {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let job = find(session, &self.target, &self.job).await?;
        if let Some(run) = open_runs(&job) {
            return Err(Refusal::outdated(format!("run {run} of {} has not ended yet", job.name)));
        }
        let question = Question::new(format!("Run the job {} of {} now", job.name, self.target));
        Ok(Some(question.detail(format!("Its command is: {}", job.command))))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = request(&self.target, &self.job);
        let run = session.call(Operations::run_job, request).await?.run;
        Ok(Done::new(format!("Run {run} of the job {} of {} is queued.", self.job, self.target)))
    }
}

form! {
    struct CancelJob(target: &Target, job: &Job) {
        target: Target = Field::hidden(target.clone()),
        job: String = Field::hidden(job.name.clone()),
        runs: Option<String> = Field::hidden(open_runs(job)),
    } => Button::danger("Cancel run").named(format!("Cancel run of {}", job.name))
}

impl Action for CancelJob {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        if open_runs(&find(session, &self.target, &self.job).await?) != self.runs {
            return Err(Refusal::outdated(format!("a run of {} has ended or become due", self.job)));
        }
        let question = Question::new(format!("Cancel run {}", self.subject()));
        Ok(Some(question.detail("Its command is stopped. What it has already done is not undone.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = request(&self.target, &self.job);
        let changed = session.call(Operations::cancel_job, request).await?;
        Ok(Done::unless(changed.no_change, format!("Cancelled run {}.", self.subject())))
    }
}

impl CancelJob {
    fn subject(&self) -> String {
        format!("{} of the job {} of {}", self.runs.as_deref().unwrap_or_default(), self.job, self.target)
    }
}

form! {
    struct PauseJob(target: &Target, job: &Job) {
        target: Target = Field::hidden(target.clone()),
        job: String = Field::hidden(job.name.clone()),
    } => Button::new("Pause").named(format!("Pause {}", job.name))
}

impl Action for PauseJob {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = request(&self.target, &self.job);
        let changed = session.call(Operations::pause_job, request).await?;
        Ok(Done::unless(changed.no_change, format!("The job {} of {} is paused.", self.job, self.target)))
    }
}

form! {
    struct ResumeJob(target: &Target, job: &Job) {
        target: Target = Field::hidden(target.clone()),
        job: String = Field::hidden(job.name.clone()),
    } => Button::new("Resume").named(format!("Resume {}", job.name))
}

impl Action for ResumeJob {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = request(&self.target, &self.job);
        let changed = session.call(Operations::resume_job, request).await?;
        Ok(Done::unless(changed.no_change, format!("The job {} of {} is resumed.", self.job, self.target)))
    }
}

/// Returns the numbers of the runs that are waiting or running, such as `8 and 7`. Cancelling ends all.
fn open_runs(job: &Job) -> Option<String> {
    let open = job.runs.iter().filter(|run| run.ended_ms.is_none());
    open.map(|run| run.number.to_string()).reduce(|list, number| format!("{list} and {number}"))
}

fn request(target: &Target, job: &str) -> JobRequest {
    let Target { project, environment } = target.clone();
    JobRequest { project, environment, job: job.to_owned() }
}

async fn list(session: &Session, target: &Target) -> ApiResult<Vec<Job>> {
    let Target { project, environment } = target.clone();
    let request = ListJobsRequest { project, environment };
    Ok(session.call(Operations::list_jobs, request).await?.jobs)
}

async fn find(session: &Session, target: &Target, name: &str) -> Result<Job, Refusal> {
    let job = list(session, target).await?.into_iter().find(|job| job.name == name);
    job.ok_or_else(|| Refusal::outdated(format!("{target} no longer has the job {name}")))
}
