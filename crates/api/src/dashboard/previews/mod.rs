//! The previews page: branch and pull request previews, and connected repositories.

mod actions;
mod repository;

use askama::Template;
use axum::Router;
use temps_core::access::format_time_left;
use temps_core::model::short_hash;
use temps_wire::proto::{
    ListPreviewsRequest, ListPreviewsResponse, ListRepositoriesRequest, Preview, Repository,
};
use temps_wire::wording::responses;

use super::choices::{self, Options};
use super::forms::{FormRoutes, FormView};
use super::layout::Layout;
use super::session::Session;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;
use crate::result::ApiResult;
use actions::{ApprovePreview, DisconnectRepository, RemovePreview, RenewPreviewPassword, SyncRepository};
use repository::{Connection, SaveRepository};

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<ApprovePreview>()
        .form::<RemovePreview>()
        .form::<RenewPreviewPassword>()
        .form::<SaveRepository>()
        .form::<SyncRepository>()
        .form::<DisconnectRepository>()
}

#[derive(Template)]
#[template(path = "previews.html")]
struct PreviewsPage {
    layout: Layout,
    preview_list: ListPreviewsResponse,
    connections: Vec<Connection>,
    /// The applications to which the user may connect a repository.
    unconnected: Options,
}

impl PreviewsPage {
    fn repository_form(&self, stored: Option<&Connection>) -> FormView {
        SaveRepository::show(&self.layout, stored, &self.unconnected, self.layout.is_admin())
    }

    /// Returns the projects whose preview password the user may see. Omits projects without
    /// password-protected previews.
    fn protected_projects(&self) -> Vec<&str> {
        let protected_previews =
            self.preview_list.previews.iter().filter(|preview| !preview.password.is_empty());
        let mut projects: Vec<_> = protected_previews.map(|preview| preview.project.as_str()).collect();
        projects.dedup();
        projects
    }
}

pub(super) async fn previews_page(session: Session) -> PageResult {
    let preview_list = list_previews(&session).await?;
    let repositories = list_repositories(&session).await?;
    let mut unconnected = choices::projects(&session).await?;
    let state = session.context.ledger.state();
    unconnected.retain(|(project, _)| {
        !repositories.iter().any(|repository| repository.project == *project)
            && !state.databases.values().any(|database| database.name == *project)
    });
    let connections =
        repositories.into_iter().map(|repository| Connection::new(&state, repository)).collect();
    let layout = Layout::new(&session, "/previews").await;
    render(&PreviewsPage { layout, preview_list, connections, unconnected })
}

async fn list_previews(session: &Session) -> ApiResult<ListPreviewsResponse> {
    session.call(Operations::list_previews, ListPreviewsRequest::default()).await
}

async fn list_repositories(session: &Session) -> ApiResult<Vec<Repository>> {
    Ok(session.call(Operations::list_repositories, ListRepositoriesRequest {}).await?.repositories)
}

async fn find_repository(session: &Session, project: &str) -> ApiResult<Option<Repository>> {
    Ok(list_repositories(session).await?.into_iter().find(|repository| repository.project == project))
}

/// Formats the time left until a preview expires. Redeploying the preview resets that time.
fn format_expiry(preview: &Preview) -> String {
    preview
        .removed_in_ms
        .map_or_else(|| "never expires".to_owned(), |ms| format!("expires in {}", format_time_left(ms)))
}
