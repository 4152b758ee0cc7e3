//! The live page of a deployment, and the page of an instance.

mod control;
mod list;
mod releasing;

use askama::Template;
use axum::Router;
use axum::extract::Path;
use futures_util::TryStreamExt;
use temps_core::model::{EventType, Phase};
use temps_core::text;
use temps_core::text::summary::Stage;
use temps_wire::proto::{
    Deployment, DeploymentDetail, DeploymentMetrics, Event, ExplainInstanceRequest, GetDeploymentRequest,
    GetHistoryRequest, GetMetricsRequest, HistoryMissing, Instance, InstanceStory, LogLine, LogsRequest,
    ReleaseMetrics, StatusRequest,
};
use temps_wire::wording::failure::Failure;
use temps_wire::wording::receipt::{difference, handled};
use temps_wire::wording::{releases, timings};
use tonic::Status;

use super::canvas::Canvas;
use super::choices::Target;
use super::forms::FormRoutes;
use super::image::DeployImage;
use super::layout::Layout;
use super::phases::{PhaseProgress, phase_progress};
use super::rollout::{Progress, Rollout, TimelineEntry};
use super::session::Session;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;
use control::{CancelDeployment, KeepRelease, PauseDeployment, ResumeDeployment, SkipAllWaits, SkipWait};
pub(super) use list::{list_for_environment, list_page};
use releasing::{DeployToProduction, Redeploy, Repeat, RollBackTo};
pub(super) use releasing::{Restart, RollBack, started};

const MAX_CHART_POINTS: u64 = 120;

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<DeployImage>()
        .form::<DeployToProduction>()
        .form::<Redeploy>()
        .form::<Restart>()
        .form::<RollBack>()
        .form::<RollBackTo>()
        .form::<PauseDeployment>()
        .form::<ResumeDeployment>()
        .form::<SkipWait>()
        .form::<SkipAllWaits>()
        .form::<KeepRelease>()
        .form::<CancelDeployment>()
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
        let release = releases::name(&self.deployment);
        let previous_release =
            self.deployment.from_release.map_or_else(|| "nothing".to_owned(), |from| format!("r{from}"));
        match self.deployment.phase() {
            Some(Phase::Succeeded) if self.current_release == Some(self.deployment.release) => {
                let state = if self.layout.has_quorum { "is live" } else { "was last known to be live" };
                format!("{release} {state}")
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

    /// Says what has become of the previous release, if there is one.
    fn replacement(&self) -> Option<String> {
        let previous = self.deployment.from_release.filter(|from| *from != self.deployment.release)?;
        let verb = match self.deployment.phase()? {
            Phase::Queued | Phase::Building | Phase::Releasing | Phase::Stepping => "Replaces",
            Phase::Watching | Phase::Succeeded => "Replaced",
            // A failed release stays if a rollback is impossible, or would not help.
            Phase::Failed | Phase::Cancelled if self.current_release == Some(self.deployment.release) => {
                "Replaced"
            }
            Phase::Reverting | Phase::RolledBack | Phase::Failed | Phase::Cancelled | Phase::Superseded => {
                "Was meant to replace"
            }
        };
        Some(format!("{verb} r{previous}."))
    }

    fn can_pause(&self) -> bool {
        matches!(self.deployment.phase(), Some(Phase::Building | Phase::Releasing | Phase::Stepping))
    }

    fn has_timed_out_drain(&self) -> bool {
        self.detail.events.iter().any(|event| event.kind() == Some(EventType::DrainTimedOut))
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
                (instance.map(|id| format!("{logs_url}?instance={id}")).unwrap_or(logs_url), "logs")
            }
            Stage::Serving => ("/doctor".to_owned(), "cluster checks"),
        }
    }
}

/// Renders the page that explains why an instance was created and what happened to it.
pub(super) async fn instance_page(Path(instance_id): Path<u64>, session: Session) -> PageResult {
    let request = ExplainInstanceRequest { instance: instance_id };
    let explanation = session.call(Operations::explain_instance, request).await?;
    let instance =
        explanation.instance.clone().ok_or_else(|| Status::internal("the response contains no instance"))?;
    render(&InstancePage { layout: Layout::new(&session, "/").await, instance, explanation })
}

pub(super) async fn detail_page(Path(number): Path<u64>, session: Session) -> PageResult {
    let (deployment, detail) = find(&session, number).await?;
    let metrics = session.call(Operations::get_metrics, GetMetricsRequest { number }).await?;
    let now = temps_ledger::wall_clock();
    let (project, environment) = (deployment.project.clone(), deployment.environment.clone());
    let request = StatusRequest { project: project.clone(), environment: environment.clone() };
    // A deployment record can outlive its environment.
    let status = session.call(Operations::status, request).await.unwrap_or_default();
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
    let history = session.call(Operations::get_history, request).await.unwrap_or_default();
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
        now,
    })
}

async fn read_log(session: &Session, request: LogsRequest) -> Result<Vec<LogLine>, Status> {
    session.call(Operations::logs, request).await?.try_collect().await
}

/// Returns a sort key that orders events by their position in the replicated log.
fn event_sort_key(event: &Event) -> String {
    let id = event.id.unwrap_or_default();
    format!("{}.{:06}", id.index, id.place)
}

async fn find(session: &Session, number: u64) -> Result<(Deployment, DeploymentDetail), Status> {
    let request = GetDeploymentRequest { number };
    let detail = session.call(Operations::get_deployment, request).await?;
    let deployment =
        detail.deployment.clone().ok_or_else(|| Status::internal("the response contains no deployment"))?;
    Ok((deployment, detail))
}

fn target_of(deployment: &Deployment) -> Target {
    Target::new(&deployment.project, &deployment.environment)
}
