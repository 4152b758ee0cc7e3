//! An environment's overview page and its variables, domains and settings tabs.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use axum::extract::{Path, Query};
use axum::response::{IntoResponse, Redirect};
use serde::Deserialize;
use temps_core::model::Phase;
use temps_core::names::BUILT_IN_ENVIRONMENTS;
use temps_wire::proto::{
    Deployment, EnvironmentStatus, GetHistoryRequest, GetHistoryResponse, GetSettingsRequest,
    GetSettingsResponse, GetUsageRequest, HistoryMissing, HistoryTraffic, ListAssetsRequest,
    ListAssetsResponse, ListDeploymentsRequest, ListProjectsRequest, ListSecretsRequest,
    ListVariablesRequest, Secret, Setting, StatusRequest, UsageHistory,
};
use temps_wire::states::{ArchiveState, Standing};
use temps_wire::wording::responses::{host_with_ports, total_failed};
use tonic::{Code, Status};

use super::canvas::{self, Canvas};
use super::layout::Layout;
use super::outcome::FormOutcome;
use super::plot::{Span, VALUE_SCALE};
use super::session::Session;
use super::tabs::Tabs;
use super::{PageResult, format, render, traffic_lanes, usage_lanes};
use crate::handlers::projects::settings;
use crate::operations::Operations;

/// Number of recent deployments shown on the overview page.
const MAX_RECENT_DEPLOYMENTS: u32 = 6;
/// The selectable chart ranges, as `(length in ms, label, ms per point)`.
const CHART_RANGES: [(u64, &str, u64); 4] = [
    (900_000, "15 min", 10_000),
    (3_600_000, "1 hour", 30_000),
    (86_400_000, "24 hours", 900_000),
    (2_592_000_000, "30 days", 21_600_000),
];
/// How long a failed or rolled-back deployment stays at the top of the page, in milliseconds.
const RECENT_FAILURE_WINDOW_MS: u64 = 86_400_000;

#[derive(Deserialize)]
pub(super) struct OverviewQuery {
    since: Option<u64>,
}

#[derive(Template)]
#[template(path = "environment.html")]
struct OverviewPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    notice: &'static str,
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

#[derive(Template)]
#[template(path = "variables.html")]
struct VariablesPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    notice: &'static str,
    variables: Vec<String>,
    secrets: Vec<Secret>,
}

#[derive(Template)]
#[template(path = "settings.html")]
struct SettingsPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    notice: &'static str,
    settings: GetSettingsResponse,
    /// The settings, grouped by the part of the key before the dot.
    groups: Vec<SettingsGroup>,
}

struct SettingsGroup {
    key: String,
    name: String,
    description: &'static str,
    settings: Vec<Setting>,
}

/// The page that reveals the values of environment variables. It can be reached only by submitting a form, so
/// a link or a reload never reveals the values.
#[derive(Template)]
#[template(path = "values.html")]
struct VariableValuesPage {
    layout: Layout,
    project: String,
    environment: String,
    values: BTreeMap<String, String>,
}

/// Returns the environment's status and whether the environment exists. Every project has the built-in
/// environments, but they are not created until something is first set in them.
pub(super) async fn load_environment(
    session: &Session,
    tabs: &Tabs,
) -> Result<(EnvironmentStatus, bool), Status> {
    let (context, caller) = (&session.context, || session.caller.clone());
    let (project, environment) = (tabs.project.clone(), tabs.environment.clone());
    let request = StatusRequest { project: project.clone(), environment: environment.clone() };
    let existing_env = match Operations::status(context, caller(), request).await {
        Ok(status) => status.environments.into_iter().next(),
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => return Err(status),
    };
    if let Some(existing_env) = existing_env {
        return Ok((existing_env, true));
    }
    let project_names = Operations::list_projects(context, caller(), ListProjectsRequest {}).await?.names;
    if !project_names.contains(&project) {
        return Err(Status::not_found(format!("there is no project {project:?}")));
    }
    if !BUILT_IN_ENVIRONMENTS.contains(&environment.as_str()) {
        return Err(Status::not_found(format!(
            "there is no environment {environment:?} in project {project:?}"
        )));
    }
    Ok((EnvironmentStatus { project, environment, ..EnvironmentStatus::default() }, false))
}

impl OverviewPage {
    fn chart_ranges(&self) -> impl Iterator<Item = (u64, &'static str, bool)> {
        CHART_RANGES.into_iter().map(|(range_ms, name, _)| (range_ms, name, range_ms == self.range_ms))
    }

    /// Whether any process was scaled to an instance count that overrides `temps.toml`.
    fn has_scale_override(&self) -> bool {
        self.env.processes.iter().any(|process| process.file.is_some())
    }

    fn can_roll_back(&self) -> bool {
        self.deployments.iter().any(|d| d.rollback_target)
    }

    /// Returns the last deployment if it recently failed or was rolled back. Returns `None` while another
    /// deployment is in progress.
    fn recent_failure(&self) -> Option<&Deployment> {
        let last_deployment = self.env.last.as_ref().filter(|_| self.env.live.is_none())?;
        let is_recent = last_deployment
            .ended_ms
            .is_some_and(|ended_ms| self.now.saturating_sub(ended_ms) < RECENT_FAILURE_WINDOW_MS);
        (is_recent && matches!(last_deployment.phase(), Some(Phase::RolledBack | Phase::Failed)))
            .then_some(last_deployment)
    }

    /// Returns the deployment that rolled out the current release.
    fn current_deployment(&self) -> Option<&Deployment> {
        let release = self.env.release?;
        self.deployments.iter().find(|d| d.release == release && d.phase() == Some(Phase::Succeeded))
    }

    /// Returns the numbers of serving and desired instances.
    fn instance_counts(&self) -> (u32, u32) {
        self.env.processes.iter().fold((0, 0), |(a, b), p| (a + p.serving.min(p.wanted), b + p.wanted))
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

impl SettingsPage {
    fn override_count(&self) -> usize {
        self.settings.settings.iter().filter(|s| s.value.is_some()).count()
    }
}

/// Redirects from a project's URL to its production environment, or to its first environment if there is no
/// production.
pub(super) async fn redirect_to_default_environment(
    Path(project): Path<String>,
    session: Session,
) -> PageResult {
    let request = StatusRequest { project: project.clone(), environment: String::new() };
    let environments =
        Operations::status(&session.context, session.caller.clone(), request).await?.environments;
    let names = || environments.iter().map(|e| e.environment.as_str());
    let name = names().find(|name| *name == "production").or_else(|| names().next()).unwrap_or("production");
    Ok(Redirect::to(&format!("/projects/{project}/{name}")).into_response())
}

pub(super) async fn overview_page(
    Path((project, environment)): Path<(String, String)>,
    Query(query): Query<OverviewQuery>,
    Query(outcome): Query<FormOutcome>,
    session: Session,
) -> PageResult {
    let (context, caller) = (&session.context, || session.caller.clone());
    let (tabs, notice) = (Tabs::new(&project, &environment, ""), outcome.notice());
    let (env, exists) = load_environment(&session, &tabs).await?;
    let now = temps_ledger::wall_clock();
    let mut deployments = Vec::new();
    let mut history = GetHistoryResponse::default();
    let project_and_env = || (project.clone(), environment.clone());
    if exists {
        let (project, environment) = project_and_env();
        let request = ListDeploymentsRequest { project, environment, limit: MAX_RECENT_DEPLOYMENTS };
        deployments = Operations::list_deployments(context, caller(), request).await?.deployments;
    }
    // For a new environment, a one-hour chart would be mostly empty.
    let is_new_environment = deployments.iter().all(|d| now.saturating_sub(d.created_ms) < CHART_RANGES[0].0);
    let default_range = if is_new_environment { CHART_RANGES[0] } else { CHART_RANGES[1] };
    let (range_ms, _, step_ms) = CHART_RANGES
        .into_iter()
        .find(|(range_ms, ..)| query.since == Some(*range_ms))
        .unwrap_or(default_range);
    if exists {
        let (project, environment) = project_and_env();
        let request = GetHistoryRequest {
            project,
            environment,
            since_ms: range_ms,
            step_ms,
            ..GetHistoryRequest::default()
        };
        history = Operations::get_history(context, caller(), request).await?;
    }
    let mut usage = UsageHistory::default();
    let mut assets = ListAssetsResponse::default();
    if exists {
        let (project, environment) = project_and_env();
        let request = GetUsageRequest { project, environment, since_ms: range_ms, step_ms };
        usage = Operations::get_usage(context, caller(), request).await?;
        let (project, environment) = project_and_env();
        assets =
            Operations::list_assets(context, caller(), ListAssetsRequest { project, environment }).await?;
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
    let latest_traffic = history.points.iter().rev().find_map(|p| {
        let traffic = p.traffic.as_ref()?;
        Some((traffic.requests * VALUE_SCALE / p.seconds.max(1), total_failed(traffic)))
    });
    let (total_traffic, missing_nodes) = (history.total.unwrap_or_default(), history.missing);
    let layout = Layout::new(&session, "/").await;
    render(&OverviewPage {
        layout,
        env,
        tabs,
        notice,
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

/// Renders the variables, domains or settings tab.
pub(super) async fn tab_page(
    Path((project, environment, tab)): Path<(String, String, String)>,
    Query(outcome): Query<FormOutcome>,
    session: Session,
) -> PageResult {
    let (context, caller) = (&session.context, || session.caller.clone());
    let name = match tab.as_str() {
        "variables" => "variables",
        "settings" => "settings",
        other => {
            return Err(Status::not_found(format!("there is no environment tab {other:?}")).into());
        }
    };
    let (tabs, notice) = (Tabs::new(&project, &environment, name), outcome.notice());
    let (env, exists) = load_environment(&session, &tabs).await?;
    let layout = Layout::new(&session, "/").await;
    let project_and_env = || (project.clone(), environment.clone());
    match name {
        "variables" => {
            let mut variables = Vec::new();
            let mut secrets = Vec::new();
            if exists {
                let (project, environment) = project_and_env();
                let request = ListVariablesRequest { project, environment, values: false };
                let values_by_name = Operations::list_variables(context, caller(), request).await?.variables;
                variables = values_by_name.into_keys().collect();
                variables.sort();
                let (project, environment) = project_and_env();
                let request = ListSecretsRequest { project, environment };
                secrets = Operations::list_secrets(context, caller(), request).await?.secrets;
            }
            render(&VariablesPage { layout, env, tabs, notice, variables, secrets })
        }
        _ => {
            let (project, environment) = project_and_env();
            let settings = match exists {
                true => {
                    let request = GetSettingsRequest { project, environment };
                    Operations::get_settings(context, caller(), request).await?
                }
                false => settings::defaults(),
            };
            let groups = group_settings(&settings.settings);
            render(&SettingsPage { layout, env, tabs, notice, settings, groups })
        }
    }
}

/// Groups settings by section, preserving their order.
fn group_settings(settings: &[Setting]) -> Vec<SettingsGroup> {
    let mut groups = Vec::<SettingsGroup>::new();
    for setting in settings {
        let key = setting.key.split('.').next().unwrap_or_default();
        if groups.iter().all(|group| group.key != key) {
            let (name, description) = match key {
                "health" => ("Health checks", "When an instance is ready to receive requests"),
                "deploy" => ("Rollout", "How a new release replaces the old one"),
                "rollback" => ("Automatic rollback", "When Temps rolls back to the previous release"),
                "assets" => (
                    "Assets",
                    "Old scripts and styles, kept so that open pages still work after a deployment",
                ),
                other => (other, ""),
            };
            groups.push(SettingsGroup {
                key: key.to_owned(),
                name: name.to_owned(),
                description,
                settings: Vec::new(),
            });
        }
        if let Some(group) = groups.iter_mut().find(|group| group.key == key) {
            group.settings.push(setting.clone());
        }
    }
    groups
}

fn setting_description(key: &str) -> &'static str {
    temps_core::model::Setting::from_key(key).map_or("", temps_core::model::Setting::description)
}

/// Turns a setting's key into a label, such as `Drain timeout`.
fn setting_label(key: &str) -> String {
    let name = key.rsplit('.').next().unwrap_or_default().replace('_', " ");
    let mut chars = name.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// Renders the page that reveals the values of environment variables.
pub(super) async fn reveal_values(session: &Session, project: String, environment: String) -> PageResult {
    let request =
        ListVariablesRequest { project: project.clone(), environment: environment.clone(), values: true };
    let response = Operations::list_variables(&session.context, session.caller.clone(), request).await?;
    let values = response.variables.into_iter().collect();
    render(&VariableValuesPage { layout: Layout::new(session, "/").await, project, environment, values })
}
