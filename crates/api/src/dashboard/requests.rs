//! The page of an environment's paths with the most failed requests and the most time.

use askama::Template;
use axum::extract::{Path, Query};
use serde::Deserialize;
use temps_wire::proto::{GetPathsRequest, GetPathsResponse, HistoryMissing, PathMetrics};
use tonic::Code;

use super::environment::load_environment;
use super::layout::Layout;
use super::period::Period;
use super::session::Session;
use super::tabs::Tabs;
use super::{PageResult, format, render};
use crate::operations::Operations;

/// The page opens with as long a period as the logs cover by default.
const DEFAULT_SINCE: &str = "7d";

#[derive(Deserialize)]
pub(super) struct Filter {
    #[serde(default)]
    release: String,
}

#[derive(Template)]
#[template(path = "requests.html")]
struct RequestsPage {
    layout: Layout,
    tabs: Tabs,
    period: Period,
    release: String,
    /// Why the filter was refused.
    error: String,
    paths: GetPathsResponse,
    missing_nodes: Vec<HistoryMissing>,
}

impl RequestsPage {
    /// Returns the URL of a path's lines in the logs.
    fn logs_url(&self, row: &PathMetrics, level: &str) -> String {
        let Tabs { project, environment, .. } = &self.tabs;
        format!(
            "/projects/{project}/{environment}/logs{}",
            self.period.query_with(&[("q", &row.search), ("level", level)])
        )
    }
}

pub(super) async fn page(
    Path((project, environment)): Path<(String, String)>,
    Query(mut period): Query<Period>,
    Query(Filter { release }): Query<Filter>,
    session: Session,
) -> PageResult {
    let tabs = Tabs::new(&project, &environment, "requests");
    let (_, exists) = load_environment(&session, &tabs).await?;
    if period.since.is_empty() && period.until.is_empty() {
        DEFAULT_SINCE.clone_into(&mut period.since);
    }
    let request = period.resolve().and_then(|(since, until)| {
        let number = (!release.trim().is_empty()).then(|| release.trim().trim_start_matches('r'));
        let release = number.map(str::parse).transpose().map_err(|_| "write a release like r7")?;
        Ok(GetPathsRequest { project, environment, since, until, release })
    });
    let result = match request {
        Ok(request) if exists => match session.call(Operations::get_paths, request).await {
            Err(status) if status.code() == Code::NotFound => Err(status.message().to_owned()),
            result => Ok(result?),
        },
        request => request.map(|_| GetPathsResponse::default()),
    };
    let (error, mut paths) = (result.as_ref().err().cloned().unwrap_or_default(), result.unwrap_or_default());
    let (layout, missing_nodes) = (Layout::new(&session, "/").await, std::mem::take(&mut paths.missing));
    render(&RequestsPage { layout, tabs, period, release, error, paths, missing_nodes })
}
