//! An environment's overview page.

use std::collections::BTreeSet;

use askama::Template;
use axum::extract::{Path, Query};
use serde::Deserialize;
use temps_core::model::{ClusterState, Environment};
use temps_core::problems::{Owner, Problem};
use temps_core::rollout::rollback_target::goes_further_back;
use temps_wire::conditions::is_implied_by_status;
use temps_wire::proto::{
    Deployment, EnvironmentStatus, GetHistoryRequest, GetHistoryResponse, GetUsageRequest, HistoryMissing,
    HistoryTraffic, ListAssetsRequest, ListAssetsResponse, ListDeploymentsRequest, UsageHistory,
};
use temps_wire::states::{ArchiveState, Standing};
use temps_wire::wording::responses::{host_with_ports, total_failed};

use super::assets::{PurgeAllArchives, PurgeArchive};
use super::command::RunCommand;
use super::lifecycle::{EndMaintenance, StartEnvironment};
use super::load_environment;
use super::scaling::{ResetScale, Scale};
use crate::dashboard::canvas::{self, Canvas};
use crate::dashboard::choices::Target;
use crate::dashboard::deployments::{Restart, RollBack};
use crate::dashboard::home::{instance_counts, recent_failure};
use crate::dashboard::layout::Layout;
use crate::dashboard::plot::{Span, VALUE_SCALE};
use crate::dashboard::session::Session;
use crate::dashboard::tabs::Tabs;
use crate::dashboard::{PageResult, format, render, traffic_lanes, usage_lanes};
use crate::operations::Operations;
use crate::views::ViewBuilder;

/// Number of recent deployments shown on the overview page.
const MAX_RECENT_DEPLOYMENTS: usize = 6;
/// How many deployments the chart of live releases goes back.
const MAX_CHARTED_DEPLOYMENTS: u32 = 100;
/// The selectable chart ranges, as `(length in ms, label, ms per point)`.
const CHART_RANGES: [(u64, &str, u64); 4] = [
    (900_000, "15 min", 10_000),
    (3_600_000, "1 hour", 30_000),
    (86_400_000, "24 hours", 900_000),
    (2_592_000_000, "30 days", 21_600_000),
];

#[derive(Deserialize)]
pub(in crate::dashboard) struct OverviewQuery {
    since: Option<u64>,
}

#[derive(Template)]
#[template(path = "environment.html")]
struct OverviewPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    target: Target,
    facts: Facts,
    deployments: Vec<Deployment>,
    /// The selected chart range, one of [`CHART_RANGES`].
    range_ms: u64,
    canvas: Canvas,
    usage: UsageHistory,
    total_traffic: HistoryTraffic,
    /// The request rate (in thousandths of a request per second) and the number of failed requests at the
    /// latest data point.
    latest_traffic: Option<(u64, u64)>,
    /// Nodes whose data is missing from the charts.
    missing_nodes: Vec<HistoryMissing>,
    assets: ListAssetsResponse,
    now: u64,
}

/// What the page needs beyond the environment's status and its recent deployments.
#[derive(Default)]
struct Facts {
    can_roll_back: bool,
    /// The deployment that rolled out the live release, however many have followed it.
    live_deployment: Option<Deployment>,
    /// The process that serves HTTP.
    http_process: Option<String>,
    /// The problems that the status does not already report.
    problems: Vec<Problem>,
}

impl Facts {
    fn new(
        state: &ClusterState,
        environment: &Environment,
        env: &EnvironmentStatus,
        layout: &Layout,
    ) -> Self {
        let undoes_deployment = !goes_further_back(state, environment) && environment.current.is_some();
        let live = state.live_release(environment);
        let live_deployment = live.filter(|release| Some(release.id.0) == env.release);
        let live_deployment = live_deployment.and_then(|release| state.deployment_of(release));
        let http_process = live.and_then(|release| release.spec.processes.iter().find(|(_, p)| p.http));
        let is_unreported = |problem: &&Problem| {
            problem.owner == Owner::Environment(environment.id)
                && !problem.is_warning()
                && problem.note.is_none()
                && !is_implied_by_status(problem.kind)
                && !env.waiting.iter().flat_map(|wait| &wait.lines).any(|line| problem.text.contains(line))
        };
        Self {
            can_roll_back: env.back_to.is_some() || undoes_deployment,
            live_deployment: live_deployment.map(|d| ViewBuilder::new(state, state.clock).deployment(d)),
            http_process: http_process.map(|(name, _)| name.clone()),
            problems: layout.problems.iter().filter(is_unreported).cloned().collect(),
        }
    }
}

impl OverviewPage {
    fn chart_ranges(&self) -> impl Iterator<Item = (u64, &'static str, bool)> {
        CHART_RANGES.into_iter().map(|(range_ms, name, _)| (range_ms, name, range_ms == self.range_ms))
    }

    /// Whether any process was scaled to an instance count that overrides `temps.toml`.
    fn has_scale_override(&self) -> bool {
        self.env.processes.iter().any(|process| process.file.is_some())
    }

    fn is_open(&self) -> bool {
        self.env.standing() == Some(Standing::Open)
    }

    /// Returns the processes that are scaled to 0, and whether each is the one that serves HTTP.
    fn idle_processes(&self) -> impl Iterator<Item = (&str, bool)> {
        let idle = self.env.processes.iter().filter(|process| self.is_open() && process.wanted == 0);
        idle.map(|process| (process.name.as_str(), self.facts.http_process.as_ref() == Some(&process.name)))
    }

    /// Says why the release does not serve, if it does not.
    fn not_serving(&self) -> Option<&'static str> {
        let has_no_instances = self.idle_processes().any(|(_, is_http)| is_http)
            || (!self.env.processes.is_empty() && self.instance_counts().1 == 0);
        match self.env.standing()? {
            Standing::Stopped => Some("Stopped"),
            Standing::Asleep => Some("Asleep"),
            Standing::Removing => Some("Being removed"),
            Standing::Open if self.env.outage.is_some() => Some("Down"),
            Standing::Open if self.env.maintenance.is_some() => Some("In maintenance"),
            Standing::Open => has_no_instances.then_some("No instances"),
        }
    }

    /// Returns the last deployment if it recently failed or was rolled back. Returns `None` while another
    /// deployment is in progress.
    fn recent_failure(&self) -> Option<&Deployment> {
        recent_failure(&self.env, self.now)
    }

    /// Returns the numbers of serving and desired instances.
    fn instance_counts(&self) -> (u32, u32) {
        instance_counts(&self.env)
    }

    fn purgeable_count(&self) -> usize {
        self.assets.archives.iter().filter(|archive| archive.state() != Some(ArchiveState::Purged)).count()
    }

    /// Formats an instance's current CPU and memory usage.
    fn instance_usage(&self, instance: &str) -> String {
        usage_lanes::current_usage(&self.usage, |series| series.instance == instance).unwrap_or_default()
    }

    fn node_count(&self) -> usize {
        self.env.instances.iter().map(|i| i.node.as_str()).collect::<BTreeSet<_>>().len()
    }
}

pub(in crate::dashboard) async fn overview_page(
    Path(target): Path<Target>,
    Query(query): Query<OverviewQuery>,
    session: Session,
) -> PageResult {
    let tabs = target.tabs("");
    let (env, exists) = load_environment(&session, &tabs).await?;
    let now = temps_ledger::wall_clock();
    let mut deployments = Vec::new();
    let project_and_env = || (target.project.clone(), target.environment.clone());
    if exists {
        let (project, environment) = project_and_env();
        let request = ListDeploymentsRequest { project, environment, limit: MAX_CHARTED_DEPLOYMENTS };
        deployments = session.call(Operations::list_deployments, request).await?.deployments;
    }
    // For a new environment, a one-hour chart would be mostly empty.
    let is_new_environment = deployments.iter().all(|d| now.saturating_sub(d.created_ms) < CHART_RANGES[0].0);
    let default_range = if is_new_environment { CHART_RANGES[0] } else { CHART_RANGES[1] };
    let (range_ms, _, step_ms) = CHART_RANGES
        .into_iter()
        .find(|(range_ms, ..)| query.since == Some(*range_ms))
        .unwrap_or(default_range);
    let mut history = GetHistoryResponse::default();
    let mut usage = UsageHistory::default();
    let mut assets = ListAssetsResponse::default();
    if exists {
        let (project, environment) = project_and_env();
        let request = GetHistoryRequest {
            project,
            environment,
            since_ms: range_ms,
            step_ms,
            ..GetHistoryRequest::default()
        };
        history = session.call(Operations::get_history, request).await?;
        let (project, environment) = project_and_env();
        let request = GetUsageRequest { project, environment, since_ms: range_ms, step_ms };
        usage = session.call(Operations::get_usage, request).await?;
        let (project, environment) = project_and_env();
        assets = session.call(Operations::list_assets, ListAssetsRequest { project, environment }).await?;
        // Skip empty archives, so that the assets section is hidden for applications without assets.
        assets.archives.retain(|archive| archive.state() != Some(ArchiveState::Empty));
    }
    let axis = canvas::TimeAxis { span: Span { from: now - range_ms, to: now, now }, markers: Vec::new() };
    let mut canvas = Canvas::default();
    let resource_lanes = usage_lanes::lanes(&axis, &usage, |_| true);
    if !history.points.is_empty() || !resource_lanes.is_empty() {
        canvas.lanes.extend(traffic_lanes::live_releases_lane(&axis, &deployments));
        canvas.lanes.extend(traffic_lanes::environment_lanes(&axis, &history));
        canvas.lanes.extend(resource_lanes);
        let format_time = |at: u64| format::ago(at, now);
        canvas.lanes.push(axis.tick_label_lane(format::relative_time_ticks(range_ms, now)));
        canvas.tables.push(traffic_lanes::environment_table(&history, format_time));
        canvas.tables.extend(usage_lanes::table(&usage, |_| true, format_time));
    }
    deployments.truncate(MAX_RECENT_DEPLOYMENTS);
    let latest_traffic = history.points.iter().rev().find_map(|p| {
        let traffic = p.traffic.as_ref()?;
        Some((traffic.requests * VALUE_SCALE / p.seconds.max(1), total_failed(traffic)))
    });
    let (total_traffic, missing_nodes) = (history.total.unwrap_or_default(), history.missing);
    let layout = Layout::new(&session, "/").await;
    let state = session.context.ledger.state();
    let facts =
        state.environment(&target.project, &target.environment).map(|e| Facts::new(&state, e, &env, &layout));
    render(&OverviewPage {
        layout,
        env,
        tabs,
        target,
        facts: facts.unwrap_or_default(),
        deployments,
        range_ms,
        canvas,
        usage,
        total_traffic,
        latest_traffic,
        missing_nodes,
        assets,
        now,
    })
}
