//! The previews page: branch and pull request previews, and connected repositories.

use askama::Template;
use axum::extract::{Path, Query, State};
use temps_core::access::format_time_left;
use temps_core::model::{Forge, short_hash};
use temps_wire::proto::{
    ApprovePreviewRequest, ConnectRepositoryRequest, DisconnectRepositoryRequest, ListPreviewsRequest,
    ListPreviewsResponse, ListRepositoriesRequest, Preview, RemovePreviewRequest,
    RenewPreviewPasswordRequest, Repository, SyncRepositoryRequest,
};
use temps_wire::wording::responses;

use super::super::outcome::{FormOutcome, OUTCOME_UNCHANGED, redirect_with_outcome};
use super::super::{PageResult, render};
use super::{SecretPage, pem_field, unknown_action};
use crate::context::ApiContext;
use crate::dashboard::format;
use crate::dashboard::layout::Layout;
use crate::dashboard::session::{PostedForm, Session};
use crate::operations::Operations;

const PREVIEWS_PATH: &str = "/previews";
/// The notice to show for each form outcome.
const NOTICES: [(&str, &str); 6] = [
    ("removed", "The preview is being removed, along with its volumes."),
    ("approved", "The pull request is being built."),
    ("renewed", "The previews of this project have a new password."),
    ("looking", "The cluster is checking the repository for changes."),
    ("disconnected", "The repository was disconnected. Existing environments keep running."),
    (OUTCOME_UNCHANGED, "Nothing was changed: everything was already as requested."),
];

#[derive(Template)]
#[template(path = "previews.html")]
struct PreviewsPage {
    layout: Layout,
    /// Result of the last form submission.
    notice: &'static str,
    preview_list: ListPreviewsResponse,
    repositories: Vec<Repository>,
}

impl PreviewsPage {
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

pub(in crate::dashboard) async fn previews_page(
    session: Session,
    Query(outcome): Query<FormOutcome>,
) -> PageResult {
    let (context, caller) = (&session.context, || session.caller.clone());
    let preview_list = Operations::list_previews(context, caller(), ListPreviewsRequest::default()).await?;
    let repository_list =
        Operations::list_repositories(context, caller(), ListRepositoriesRequest {}).await?;
    let notice = NOTICES.iter().find(|(name, _)| *name == outcome.result).map_or("", |(_, text)| text);
    let layout = Layout::new(&session, PREVIEWS_PATH).await;
    render(&PreviewsPage { layout, notice, preview_list, repositories: repository_list.repositories })
}

pub(in crate::dashboard) async fn update_previews(
    State(context): State<ApiContext>,
    Path(action): Path<String>,
    form: PostedForm,
) -> PageResult {
    let PostedForm { session, fields } = form;
    let caller = session.caller.clone();
    let field = |name: &str| fields.get(name).to_owned();
    let project = field("project");
    let (outcome, no_change) = match action.as_str() {
        "remove" => {
            let request = RemovePreviewRequest { project, environment: field("environment") };
            ("removed", Operations::remove_preview(&context, caller, request).await?.no_change)
        }
        "approve" => {
            let pull_request = fields.get("number").parse().unwrap_or_default();
            let request = ApprovePreviewRequest { project, pull_request, commit: field("commit") };
            ("approved", Operations::approve_preview(&context, caller, request).await?.no_change)
        }
        "password" => {
            let request = RenewPreviewPasswordRequest { project };
            ("renewed", Operations::renew_preview_password(&context, caller, request).await?.no_change)
        }
        "sync" => {
            let request = SyncRepositoryRequest { project };
            ("looking", Operations::sync_repository(&context, caller, request).await?.no_change)
        }
        "disconnect" => {
            let request = DisconnectRepositoryRequest { project };
            ("disconnected", Operations::disconnect_repository(&context, caller, request).await?.no_change)
        }
        "connect" => {
            let request = ConnectRepositoryRequest {
                project,
                url: field("url"),
                forge: field("forge"),
                directory: field("directory"),
                token: field("token"),
                user: field("user"),
                root: pem_field(&fields, "root"),
                allow_private: fields.is_set("allow_private"),
                api: field("api"),
                app_id: field("app_id"),
                app_key: pem_field(&fields, "app_key"),
                unset: Vec::new(),
            };
            let connection = Operations::connect_repository(&context, caller, request).await?;
            let secret = format!("URL     {}\nSecret  {}", connection.webhook_url, connection.webhook_secret);
            let title = "Webhook for pushes and pull requests";
            return render(&SecretPage {
                layout: Layout::new(&session, PREVIEWS_PATH).await,
                title,
                secret: &secret,
                back_path: PREVIEWS_PATH,
            });
        }
        other => return unknown_action(other),
    };
    redirect_with_outcome(PREVIEWS_PATH, if no_change { OUTCOME_UNCHANGED } else { outcome }, "")
}

/// Formats the time left until a preview expires. Redeploying the preview resets that time.
fn format_expiry(preview: &Preview) -> String {
    preview.removed_in_ms.map_or_else(|| "never".to_owned(), |ms| format!("in {}", format_time_left(ms)))
}
