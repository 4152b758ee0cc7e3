//! The list of managed databases, the page of one, and their forms.

mod actions;
mod create;
mod links;
mod options;
mod restore;

use askama::Template;
use axum::Router;
use axum::extract::Path;
use temps_wire::proto::{
    Database, DatabaseActivity, DatabaseBackups, DatabaseName, DatabaseOptions, ListDatabasesRequest,
    ListDatabasesResponse, RemovedDatabase,
};
use temps_wire::states::{CopyRole, DatabaseState};
use temps_wire::wording::databases as wording;

use super::choices::Options;
use super::forms::FormRoutes;
use super::layout::Layout;
use super::session::Session;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;
use crate::result::ApiResult;
use actions::{BackUpDatabase, PromoteCopy, RemoveDatabase, SwitchDatabase};
use create::CreateDatabase;
use links::{LinkDatabase, RotateDatabase, UnlinkDatabase};
use options::UpdateDatabase;
use restore::RestoreDatabase;

const LIST_PATH: &str = "/databases";

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<CreateDatabase>()
        .form::<RestoreDatabase>()
        .form::<UpdateDatabase>()
        .form::<LinkDatabase>()
        .form::<UnlinkDatabase>()
        .form::<RotateDatabase>()
        .form::<SwitchDatabase>()
        .form::<PromoteCopy>()
        .form::<BackUpDatabase>()
        .form::<RemoveDatabase>()
}

#[derive(Template)]
#[template(path = "databases.html")]
struct ListPage {
    layout: Layout,
    databases: Vec<Database>,
    removed: Vec<RemovedDatabase>,
    applications: Options,
    destinations: Options,
}

#[derive(Template)]
#[template(path = "database.html")]
struct DatabasePage {
    layout: Layout,
    database: Database,
    options: DatabaseOptions,
    backups: DatabaseBackups,
    activity: DatabaseActivity,
    applications: Options,
    destinations: Options,
}

pub(super) async fn list_page(session: Session) -> PageResult {
    let ListDatabasesResponse { databases, removed } =
        session.call(Operations::list_databases, ListDatabasesRequest {}).await?;
    render(&ListPage {
        layout: Layout::new(&session, LIST_PATH).await,
        databases,
        removed,
        applications: links::applications(&session).await?,
        destinations: options::destinations(&session).await?,
    })
}

pub(super) async fn database_page(Path(name): Path<String>, session: Session) -> PageResult {
    let request = DatabaseName { database: name.clone() };
    let activity = session.call(Operations::get_database_activity, request).await?;
    let database = get(&session, &name).await?;
    render(&DatabasePage {
        layout: Layout::new(&session, LIST_PATH).await,
        options: database.options.clone().unwrap_or_default(),
        backups: database.backups.clone().unwrap_or_default(),
        database,
        activity,
        applications: links::applications(&session).await?,
        destinations: options::destinations(&session).await?,
    })
}

async fn get(session: &Session, name: &str) -> ApiResult<Database> {
    let request = DatabaseName { database: name.to_owned() };
    session.call(Operations::get_database, request).await
}

fn page_path(name: &str) -> String {
    format!("{LIST_PATH}/{name}")
}

fn mebibytes(bytes: &u64) -> String {
    wording::memory(&Some(*bytes))
}

fn state_tone(database: &Database) -> &'static str {
    match database.state() {
        Some(DatabaseState::Creating | DatabaseState::Restoring | DatabaseState::Changing) => "run",
        Some(DatabaseState::Degraded) => "warn",
        Some(DatabaseState::Down | DatabaseState::Failed) => "bad",
        _ => "",
    }
}
