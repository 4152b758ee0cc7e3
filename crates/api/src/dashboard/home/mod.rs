//! The home page: the status of every environment and the results of recent deployments.

mod headline;
mod row;

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::Query;
use serde::Deserialize;
use temps_wire::proto::{
    EnvironmentStatus, GetTrafficRequest, ListDeploymentsRequest, ListProjectsRequest, StatusRequest,
};

use super::layout::Layout;
use super::session::Session;
use super::track_record::{DeploymentHistory, MAX_SUMMARIZED_DEPLOYMENTS};
use super::{PageResult, format, render};
use crate::operations::Operations;
use row::EnvironmentRow;
pub(super) use row::{instance_counts, recent_failure};

/// Maximum number of environments listed by default.
const MAX_ROWS: usize = 60;
const SEARCH_MIN_ROWS: usize = 12;

#[derive(Template)]
#[template(path = "home.html")]
struct HomePage {
    layout: Layout,
    heading: String,
    subheading: String,
    rows: Vec<EnvironmentRow>,
    /// Projects without any deployment yet.
    empty_projects: Vec<String>,
    record: Option<DeploymentHistory>,
    search: String,
    /// Total number of rows, including hidden rows.
    total: usize,
    hidden_count: usize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct HomeQuery {
    q: String,
    all: String,
}

pub(super) async fn home_page(Query(query): Query<HomeQuery>, session: Session) -> PageResult {
    let status = session.call(Operations::status, StatusRequest::default()).await?;
    let traffic = session.call(Operations::get_traffic, GetTrafficRequest {}).await?;
    let limit = u32::try_from(MAX_SUMMARIZED_DEPLOYMENTS).unwrap_or(u32::MAX);
    let request = ListDeploymentsRequest { limit, ..ListDeploymentsRequest::default() };
    let record = DeploymentHistory::from_deployments(
        &session.call(Operations::list_deployments, request).await?.deployments,
    );
    let mut empty_projects = session.call(Operations::list_projects, ListProjectsRequest {}).await?.names;
    empty_projects.retain(|name| status.environments.iter().all(|e| e.project != *name));
    empty_projects
        .retain(|name| temps_core::databases::find(&session.context.ledger.state(), name).is_none());

    let traffic_by_env: BTreeMap<_, _> =
        traffic.environments.iter().map(|t| ((t.project.as_str(), t.environment.as_str()), t)).collect();
    let (now, span) = (temps_ledger::wall_clock(), (traffic.from_ms, traffic.to_ms));
    let mut problems = BTreeMap::<_, Vec<_>>::new();
    for problem in status.conditions.iter().filter(|condition| condition.is_problem()) {
        problems.entry((problem.project.clone(), problem.environment.clone())).or_default().push(problem);
    }
    let layout = Layout::new(&session, "/").await;
    let to_row = |e: EnvironmentStatus| {
        let traffic = traffic_by_env.get(&(e.project.as_str(), e.environment.as_str())).copied();
        let problems = problems.remove(&(e.project.clone(), e.environment.clone())).unwrap_or_default();
        let row = EnvironmentRow::new(e, &problems, traffic, span, now);
        if layout.staleness().is_some() { row.without_verdict() } else { row }
    };
    let mut rows: Vec<_> = status.environments.into_iter().map(to_row).collect();
    rows.sort_by_key(|row| (row.condition, row.env.project.clone(), row.env.environment.clone()));
    let other_problems: Vec<_> = problems.into_values().flatten().collect();
    let (heading, subheading) = match layout.staleness() {
        Some(problem) => headline::of_stale_state(problem),
        None => headline::of_environments(&rows, &other_problems),
    };
    let total = rows.len() + empty_projects.len();
    let search = query.q.trim().to_lowercase();
    if !search.is_empty() {
        rows.retain(|row| format!("{} / {}", row.env.project, row.env.environment).contains(&search));
        empty_projects.retain(|name| name.contains(&search));
    }
    let max_rows = if query.all.is_empty() { MAX_ROWS } else { usize::MAX };
    let hidden_count = (rows.len() + empty_projects.len()).saturating_sub(max_rows);
    rows.truncate(max_rows);
    empty_projects.truncate(max_rows - rows.len());
    render(&HomePage {
        layout,
        heading,
        subheading,
        rows,
        empty_projects,
        record,
        search,
        total,
        hidden_count,
    })
}
