//! The deployment list, the live deployment page and the instance page.

mod releasing;

use askama::Template;
use axum::Router;
use axum::extract::{Path, Query, State};
use futures_util::TryStreamExt;
use serde::Deserialize;
use temps_core::model::{EventType, Phase};
use temps_core::text;
use temps_core::text::summary::Stage;
use temps_wire::proto::{
    Accepted, CancelRequest, Deployment, DeploymentDetail, DeploymentMetrics, Event, ExplainInstanceRequest,
    GetDeploymentRequest, GetHistoryRequest, GetMetricsRequest, HistoryMissing, Instance, InstanceStory,
    ListDeploymentsRequest, LogLine, LogsRequest, PauseRequest, PromoteRequest, RedeployRequest,
    ReleaseMetrics, ResumeRequest, RollbackRequest, StatusRequest,
};
use temps_wire::wording::failure::Failure;
use temps_wire::wording::timings;
use tonic::Status;

use super::canvas::Canvas;
use super::environment::load_environment;
use super::error_page::PageError;
use super::forms::FormRoutes;
use super::layout::Layout;
use super::outcome::{FormOutcome, OUTCOME_UNCHANGED, redirect_with_outcome};
use super::phases::{PhaseProgress, phase_progress};
use super::release::ReleaseForm;
use super::rollout::{Progress, Rollout, TimelineEntry};
use super::session::{PostedForm, Session};
use super::tabs::Tabs;
use super::track_record::DeploymentHistory;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;
pub(super) use releasing::{Restart, RollBack};

const MAX_CHART_POINTS: u64 = 120;

pub(super) fn actions() -> Router<ApiContext> {
    Router::new().form::<RollBack>().form::<Restart>()
}

#[derive(Template)]
#[template(path = "deployments.html")]
struct ListPage {
    layout: Layout,
    deployments: Vec<Deployment>,
    record: Option<DeploymentHistory>,
    query: ListQuery,
    limit: u32,
    /// Set if the list is shown as a tab of an environment.
    tabs: Option<Tabs>,
    now: u64,
}

/// Default and maximum number of deployments listed.
const DEFAULT_LIMIT: u32 = 100;
const MAX_LIMIT: u32 = 500;

/// Filters for the deployment list. An empty string means unset.
#[derive(Deserialize)]
pub(super) struct ListQuery {
    #[serde(default)]
    project: String,
    #[serde(default)]
    environment: String,
    #[serde(default)]
    limit: String,
    /// `failed` to list only failed, rolled-back and cancelled deployments; empty for all.
    #[serde(default)]
    outcome: String,
}

impl ListPage {
    /// Returns the query string of the "show more" link, or `None` if there are no more deployments to show.
    fn show_more_query(&self) -> Option<String> {
        let shows_all_results = self.deployments.len() < self.limit as usize || self.limit >= MAX_LIMIT;
        let shows_all_results = shows_all_results || !self.query.outcome.is_empty();
        let limit = MAX_LIMIT.to_string();
        let ListQuery { project, environment, .. } = &self.query;
        let params = [("project", project), ("environment", environment), ("limit", &limit)];
        if shows_all_results { None } else { serde_urlencoded::to_string(params).ok() }
    }
}

#[derive(Template)]
#[template(path = "deployment.html")]
struct DeploymentPage {
    layout: Layout,
    deployment: Deployment,
    detail: DeploymentDetail,
    metrics: DeploymentMetrics,
    canvas: Canvas,
    progress: Progress,
    phases: Vec<PhaseProgress>,
    /// The timeline, newest first.
    timeline: Vec<TimelineEntry>,
    current_release: Option<u64>,
    /// Nodes whose data is missing from the charts.
    missing_nodes: Vec<HistoryMissing>,
    failure: Option<Failure>,
    notice: &'static str,
    now: u64,
}

#[derive(Template)]
#[template(path = "instance.html")]
struct InstancePage {
    layout: Layout,
    instance: Instance,
    explanation: InstanceStory,
}

impl DeploymentPage {
    /// Summarizes the deployment's status for the page heading.
    fn heading(&self) -> String {
        let release = format!("r{}", self.deployment.release);
        let previous_release =
            self.deployment.from_release.map_or_else(|| "nothing".to_owned(), |from| format!("r{from}"));
        match self.deployment.phase() {
            Some(Phase::Succeeded) if self.current_release == Some(self.deployment.release) => {
                format!("{release} is live")
            }
            Some(Phase::Succeeded) => format!("{release} was live"),
            Some(Phase::RolledBack) if self.deployment.serves_again => {
                format!("{release} was rolled back, and serves again")
            }
            Some(Phase::RolledBack) => format!("{release} was rolled back"),
            Some(Phase::Failed) => format!("{release} failed to deploy"),
            Some(Phase::Cancelled) => format!("{release} was cancelled"),
            Some(Phase::Superseded) => format!("{release} was skipped"),
            Some(Phase::Queued) => format!("{release} is queued"),
            Some(Phase::Reverting) => format!("Rolling back to {previous_release}"),
            _ => {
                format::deployment_status(&Deployment { paused: String::new(), ..self.deployment.clone() })
                    .text
            }
        }
    }

    /// Describes the non-default way to handle rotated secrets in a rollback. If the environment keeps the
    /// new values by default, this is "restoring the earlier NAMES". If not, it is "keeping the new NAMES".
    fn other_secrets_choice(&self) -> String {
        let verb = if self.detail.keeps_secrets { "restoring the earlier" } else { "keeping the new" };
        format!("{verb} {}", self.detail.rotated_secrets.join(", "))
    }

    /// Returns the milliseconds until the release was live, unless the deployment has failed since.
    fn live_after_ms(&self) -> Option<u64> {
        let is_good = matches!(self.deployment.phase(), Some(Phase::Watching | Phase::Succeeded));
        timings::live_after_ms(&self.detail).filter(|_| is_good)
    }

    /// Returns the labelled metrics from before, during and after the deployment.
    fn periods(&self) -> [(String, &[ReleaseMetrics]); 3] {
        let DeploymentMetrics { before, during, after, .. } = &self.metrics;
        let before_label = match self.metrics.before_span_ms {
            0 => "before".to_owned(),
            span_ms => format!("{} before", text::duration(span_ms)),
        };
        [(before_label, before), ("during".to_owned(), during), ("after".to_owned(), after)]
    }

    /// Whether the deployment shifts traffic in steps, which the user may want to skip.
    fn has_traffic_steps(&self) -> bool {
        self.detail.events.iter().any(|event| event.kind() == Some(EventType::TrafficShifted))
    }

    /// Returns the number of requests that failed for any reason, including requests for missing assets and
    /// pages. Returns `None` if there is no traffic data.
    fn failed_requests(&self) -> Option<u64> {
        self.metrics.receipt.as_ref().map(|receipt| receipt.errors)
    }

    fn traffic_step_message(&self) -> Option<&str> {
        let latest_step =
            self.detail.events.iter().rev().find(|event| event.kind() == Some(EventType::TrafficShifted));
        latest_step.map(|event| event.text.as_str())
    }

    /// Returns the URL and link text of the page that explains a failure in `stage`.
    fn failure_details_link(&self, stage: &Stage) -> (String, &'static str) {
        let logs_url = format!("/projects/{}/{}/logs", self.deployment.project, self.deployment.environment);
        match stage {
            Stage::Building => (format!("/deployments/{}/log", self.deployment.number), "build log"),
            Stage::Releasing | Stage::Finalizing => {
                (format!("{logs_url}?process={}", temps_core::model::RELEASE_PROCESS), "release command log")
            }
            Stage::Replacing | Stage::Kept => {
                let instance =
                    self.failure.as_ref().and_then(|failure| failure.log_request.as_ref()?.instance);
                (
                    format!("{logs_url}{}", instance.map(|id| format!("?instance={id}")).unwrap_or_default()),
                    "logs",
                )
            }
            Stage::Serving => ("/doctor".to_owned(), "cluster checks"),
        }
    }
}

pub(super) async fn list_page(Query(query): Query<ListQuery>, session: Session) -> PageResult {
    render_list(&session, query, None).await
}

/// Renders the deployments tab of an environment.
pub(super) async fn list_for_environment(
    Path((project, environment)): Path<(String, String)>,
    Query(query): Query<ListQuery>,
    session: Session,
) -> PageResult {
    let tabs = Tabs::new(&project, &environment, "deployments");
    load_environment(&session, &tabs).await?;
    render_list(&session, ListQuery { project, environment, ..query }, Some(tabs)).await
}

async fn render_list(session: &Session, query: ListQuery, tabs: Option<Tabs>) -> PageResult {
    let context = &session.context;
    let limit = query.limit.parse().unwrap_or(DEFAULT_LIMIT).clamp(1, MAX_LIMIT);
    let (project, environment) = (query.project.clone(), query.environment.clone());
    let fetch_limit = if query.outcome.is_empty() { limit } else { MAX_LIMIT };
    let request = ListDeploymentsRequest { project, environment, limit: fetch_limit };
    let mut deployments =
        Operations::list_deployments(context, session.caller.clone(), request).await?.deployments;
    let record = DeploymentHistory::from_deployments(&deployments);
    if !query.outcome.is_empty() {
        deployments
            .retain(|d| matches!(d.phase(), Some(Phase::RolledBack | Phase::Failed | Phase::Cancelled)));
        deployments.truncate(limit as usize);
    }
    let layout = Layout::new(session, if tabs.is_some() { "/" } else { "/deployments" }).await;
    render(&ListPage { layout, deployments, record, query, limit, tabs, now: temps_ledger::wall_clock() })
}

/// Renders the page that explains why an instance was created and what happened to it.
pub(super) async fn instance_page(Path(instance_id): Path<u64>, session: Session) -> PageResult {
    let request = ExplainInstanceRequest { instance: instance_id };
    let explanation = Operations::explain_instance(&session.context, session.caller.clone(), request).await?;
    let instance =
        explanation.instance.clone().ok_or_else(|| Status::internal("the response contains no instance"))?;
    render(&InstancePage { layout: Layout::new(&session, "/").await, instance, explanation })
}

pub(super) async fn detail_page(
    Path(number): Path<u64>,
    Query(outcome): Query<FormOutcome>,
    session: Session,
) -> PageResult {
    let context = &session.context;
    let caller = || session.caller.clone();
    let detail = Operations::get_deployment(context, caller(), GetDeploymentRequest { number }).await?;
    let metrics = Operations::get_metrics(context, caller(), GetMetricsRequest { number }).await?;
    let deployment =
        detail.deployment.clone().ok_or_else(|| Status::internal("the response contains no deployment"))?;
    let now = temps_ledger::wall_clock();
    let (project, environment) = (deployment.project.clone(), deployment.environment.clone());
    let request = StatusRequest { project: project.clone(), environment: environment.clone() };
    // A deployment record can outlive its environment.
    let status = Operations::status(context, caller(), request).await.unwrap_or_default();
    let env = status.environments.into_iter().next().unwrap_or_default();
    let is_previous_release = |i: &&Instance| !deployment.ended && Some(i.release) == deployment.from_release;
    let old_instances: Vec<_> = env.instances.iter().filter(is_previous_release).cloned().collect();
    let rollout = Rollout {
        deployment: &deployment,
        events: &detail.events,
        instances: &detail.instances,
        old_instances: &old_instances,
        desired: if deployment.ended { 0 } else { env.processes.iter().map(|p| u64::from(p.wanted)).sum() },
        now,
    };
    let (span, _) = rollout.time_range();
    let request = GetHistoryRequest {
        project,
        environment,
        from_ms: Some(span.from),
        to_ms: Some(span.now),
        step_ms: (span.now.saturating_sub(span.from)).div_ceil(MAX_CHART_POINTS * 1_000).max(1) * 1_000,
        by_node: true,
        ..GetHistoryRequest::default()
    };
    // If the metrics history is unavailable, render the page without charts.
    let history = Operations::get_history(context, caller(), request).await.unwrap_or_default();
    let canvas = rollout.canvas(&history);
    let progress = rollout.progress();
    let timeline = rollout.timeline_entries();
    let phases = phase_progress(&deployment, &detail.events, now);
    let missing_nodes = history.missing;
    let mut failure = Failure::from_detail(&detail);
    if let Some(failure) = &mut failure
        && let Some(request) = failure.log_request.clone()
    {
        failure.add_log(read_log(&session, request).await.map_err(|status| status.message().to_owned()));
    }
    let notice = outcome.notice();
    let layout = Layout::new(&session, "/deployments").await;
    let current_release = env.release;
    render(&DeploymentPage {
        layout,
        deployment,
        detail,
        metrics,
        canvas,
        progress,
        phases,
        timeline,
        current_release,
        missing_nodes,
        failure,
        notice,
        now,
    })
}

async fn read_log(session: &Session, request: LogsRequest) -> Result<Vec<LogLine>, Status> {
    Operations::logs(&session.context, session.caller.clone(), request).await?.try_collect().await
}

/// Returns a sort key that orders events by their position in the replicated log.
fn event_sort_key(event: &Event) -> String {
    let id = event.id.unwrap_or_default();
    format!("{}.{:06}", id.index, id.place)
}

/// Handles the action buttons on the deployment page.
pub(super) async fn handle_action(
    State(context): State<ApiContext>,
    Path((deployment, action)): Path<(u64, String)>,
    form: PostedForm,
) -> PageResult {
    let (caller, path) = (form.session.caller, format!("/deployments/{deployment}/{action}"));
    let response = match action.as_str() {
        "cancel" => Operations::cancel(&context, caller, CancelRequest { deployment, seen: None }).await?,
        "pause" => Operations::pause(&context, caller, PauseRequest { deployment, seen: None }).await?,
        "resume" => Operations::resume(&context, caller, ResumeRequest { deployment, seen: None }).await?,
        "redeploy" => {
            let [rebuild, no_rollback] = ["rebuild", "no_rollback"].map(|name| form.fields.is_set(name));
            let request = RedeployRequest { deployment, rebuild, no_rollback, ..RedeployRequest::default() };
            return ReleaseForm::Redeploy(request).handle(&context, caller, &path, &form.fields).await;
        }
        "promote" => {
            let all = form.fields.is_set("all");
            Operations::promote(&context, caller, PromoteRequest { deployment, all, seen: None }).await?
        }
        "rollback" => {
            let get_request = GetDeploymentRequest { number: deployment };
            let target = Operations::get_deployment(&context, caller.clone(), get_request).await?.deployment;
            let target = target.ok_or_else(|| Status::internal("the response contains no deployment"))?;
            let request = RollbackRequest {
                project: target.project,
                environment: target.environment,
                to: Some(deployment),
                keep_secrets: form.fields.get("keep_secrets").parse().ok(),
                ..RollbackRequest::default()
            };
            return ReleaseForm::Rollback(request).handle(&context, caller, &path, &form.fields).await;
        }
        other => return Err(PageError(Status::not_found(format!("unknown action {other:?}")))),
    };
    redirect_to_deployment(&response)
}

/// Redirects to the page of the accepted deployment. Adds a notice if the request changed nothing.
pub(super) fn redirect_to_deployment(accepted: &Accepted) -> PageResult {
    let path = format!("/deployments/{}", accepted.deployment);
    redirect_with_outcome(&path, if accepted.no_change { OUTCOME_UNCHANGED } else { "" }, "")
}
