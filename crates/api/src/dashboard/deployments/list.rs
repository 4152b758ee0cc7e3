//! The list of deployments: a page for the cluster, and a tab of each environment.

use std::collections::BTreeSet;

use askama::Template;
use axum::extract::{Path, Query};
use serde::Deserialize;
use temps_core::model::Phase;
use temps_wire::proto::{Deployment, ListDeploymentsRequest, ListProjectsRequest, StatusRequest};
use tonic::Code;

use crate::dashboard::environment::load_environment;
use crate::dashboard::layout::Layout;
use crate::dashboard::session::Session;
use crate::dashboard::tabs::Tabs;
use crate::dashboard::track_record::DeploymentHistory;
use crate::dashboard::{PageResult, format, render};
use crate::operations::Operations;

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
    /// The options of the filters.
    projects: BTreeSet<String>,
    environments: BTreeSet<String>,
    now: u64,
}

/// Default and maximum number of deployments listed.
const DEFAULT_LIMIT: u32 = 100;
const MAX_LIMIT: u32 = 500;

/// Filters for the deployment list. An empty string means unset.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::dashboard) struct ListQuery {
    project: String,
    environment: String,
    limit: String,
    /// `failed` to list only failed, rolled-back and cancelled deployments; empty for all.
    outcome: String,
}

impl ListPage {
    fn is_filtered(&self) -> bool {
        let ListQuery { project, environment, .. } = &self.query;
        self.record.is_some() || self.tabs.is_none() && !(project.is_empty() && environment.is_empty())
    }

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

pub(in crate::dashboard) async fn list_page(Query(query): Query<ListQuery>, session: Session) -> PageResult {
    render_list(&session, query, None).await
}

pub(in crate::dashboard) async fn list_for_environment(
    Path((project, environment)): Path<(String, String)>,
    Query(query): Query<ListQuery>,
    session: Session,
) -> PageResult {
    let tabs = Tabs::new(&project, &environment, "deployments");
    load_environment(&session, &tabs).await?;
    render_list(&session, ListQuery { project, environment, ..query }, Some(tabs)).await
}

async fn render_list(session: &Session, query: ListQuery, tabs: Option<Tabs>) -> PageResult {
    let limit = query.limit.parse().unwrap_or(DEFAULT_LIMIT).clamp(1, MAX_LIMIT);
    let (project, environment) = (query.project.clone(), query.environment.clone());
    let fetch_limit = if query.outcome.is_empty() { limit } else { MAX_LIMIT };
    let request = ListDeploymentsRequest { project, environment, limit: fetch_limit };
    let mut deployments = match session.call(Operations::list_deployments, request).await {
        Ok(response) => response.deployments,
        // A new project has no environment yet, and the filters can name one that the project lacks.
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Vec::new(),
        Err(status) => return Err(status.into()),
    };
    let record = DeploymentHistory::from_deployments(&deployments);
    if !query.outcome.is_empty() {
        deployments
            .retain(|d| matches!(d.phase(), Some(Phase::RolledBack | Phase::Failed | Phase::Cancelled)));
        deployments.truncate(limit as usize);
    }
    // The options include the current filter, so that it is visible even if it matches nothing.
    let [mut projects, mut environments] = [&query.project, &query.environment]
        .map(|name| Some(name.clone()).filter(|name| !name.is_empty()).into_iter().collect::<BTreeSet<_>>());
    if tabs.is_none() {
        projects.extend(session.call(Operations::list_projects, ListProjectsRequest {}).await?.names);
        let status = session.call(Operations::status, StatusRequest::default()).await?;
        environments.extend(status.environments.into_iter().map(|env| env.environment));
    }
    let layout = Layout::new(session, if tabs.is_some() { "/" } else { "/deployments" }).await;
    let now = temps_ledger::wall_clock();
    render(&ListPage { layout, deployments, record, query, limit, tabs, projects, environments, now })
}
