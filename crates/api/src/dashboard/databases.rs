//! The list of managed databases, the page of one, and their forms.

use std::str::FromStr;

use askama::Template;
use axum::extract::{Path, Query, State};
use jiff::civil::DateTime;
use jiff::tz::Offset;
use temps_wire::proto::{
    CreateDatabaseRequest, Database, DatabaseActivity, DatabaseBackups, DatabaseCopyRequest, DatabaseLink,
    DatabaseName, DatabaseOptions, LinkDatabaseRequest, ListDatabasesRequest, ListDatabasesResponse,
    RemoveDatabaseRequest, RemovedDatabase, RotateDatabaseRequest, UnlinkDatabaseRequest,
    UpdateDatabaseRequest,
};
use temps_wire::states::{CopyRole, DatabaseState};
use temps_wire::wording::databases as wording;
use tonic::Status;

use super::form::FormFields;
use super::layout::Layout;
use super::outcome::{FormOutcome, OUTCOME_UNCHANGED, redirect_with_outcome};
use super::session::{PostedForm, Session};
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;

const LIST_PATH: &str = "/databases";

#[derive(Template)]
#[template(path = "databases.html")]
struct ListPage {
    layout: Layout,
    databases: Vec<Database>,
    removed: Vec<RemovedDatabase>,
}

#[derive(Template)]
#[template(path = "database.html")]
struct DatabasePage {
    layout: Layout,
    notice: &'static str,
    database: Database,
    options: DatabaseOptions,
    backups: DatabaseBackups,
    activity: DatabaseActivity,
}

pub(super) async fn list_page(session: Session) -> PageResult {
    let ListDatabasesResponse { databases, removed } =
        Operations::list_databases(&session.context, session.caller.clone(), ListDatabasesRequest {}).await?;
    render(&ListPage { layout: Layout::new(&session, LIST_PATH).await, databases, removed })
}

pub(super) async fn database_page(
    Path(database): Path<String>,
    Query(outcome): Query<FormOutcome>,
    session: Session,
) -> PageResult {
    let context = &session.context;
    let caller = &session.caller;
    let name = DatabaseName { database };
    let activity = Operations::get_database_activity(context, caller.clone(), name.clone()).await?;
    let database = Operations::get_database(context, caller.clone(), name).await?;
    let options = database.options.clone().unwrap_or_default();
    let backups = database.backups.clone().unwrap_or_default();
    render(&DatabasePage {
        layout: Layout::new(&session, LIST_PATH).await,
        notice: outcome.notice(),
        database,
        options,
        backups,
        activity,
    })
}

/// Creates or restores a database.
pub(super) async fn create(
    State(context): State<ApiContext>,
    PostedForm { session, fields }: PostedForm,
) -> PageResult {
    let to_millis = |time: DateTime| {
        let millis =
            Offset::UTC.to_timestamp(time).ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
        millis.ok_or_else(|| Status::invalid_argument("the time is out of range"))
    };
    let request = CreateDatabaseRequest {
        database: fields.get("name").to_owned(),
        options: Some(read_options(&fields)?),
        link: Some(read_link(&fields)).filter(|link| !link.project.is_empty()),
        replace: fields.is_set("replace"),
        engine: fields.get("engine").to_owned(),
        cache: fields.is_set("cache"),
        declared: None,
        restore_from: fields.get("origin").to_owned(),
        restore_to_ms: parse_field(&fields, "time")?.map(to_millis).transpose()?,
    };
    Operations::create_database(&context, session.caller, request).await?;
    redirect_with_outcome(&format!("{LIST_PATH}/{}", fields.get("name")), "", "")
}

pub(super) async fn handle_action(
    State(context): State<ApiContext>,
    Path((database, action)): Path<(String, String)>,
    PostedForm { session, fields }: PostedForm,
) -> PageResult {
    let path = if action == "remove" { LIST_PATH.to_owned() } else { format!("{LIST_PATH}/{database}") };
    let context = &context;
    let caller = session.caller;
    let copy = fields.get("copy").to_owned();
    let link = read_link(&fields);
    let changed = match action.as_str() {
        "switch" => {
            Operations::switch_database(context, caller, DatabaseCopyRequest { database, copy }).await
        }
        "promote" => {
            Operations::promote_database(context, caller, DatabaseCopyRequest { database, copy }).await
        }
        "backup" => Operations::back_up_database(context, caller, DatabaseName { database }).await,
        "remove" => {
            Operations::remove_database(context, caller, RemoveDatabaseRequest { database, force: false })
                .await
        }
        "update" => {
            let request = UpdateDatabaseRequest {
                database,
                options: Some(read_options(&fields)?),
                rebuild: fields.is_set("rebuild"),
            };
            Operations::update_database(context, caller, request).await
        }
        "rotate" => {
            let request = RotateDatabaseRequest { database, now: fields.is_set("now") };
            Operations::rotate_database(context, caller, request).await
        }
        "link" => {
            let request =
                LinkDatabaseRequest { database, link: Some(link), replace: fields.is_set("replace") };
            Operations::link_database(context, caller, request).await
        }
        "unlink" => {
            let request =
                UnlinkDatabaseRequest { database, project: link.project, environment: link.environment };
            Operations::unlink_database(context, caller, request).await
        }
        other => Err(Status::not_found(format!("unknown action {other:?}"))),
    };
    redirect_with_outcome(&path, if changed?.no_change { OUTCOME_UNCHANGED } else { "" }, "")
}

fn parse_field<T: FromStr>(fields: &FormFields, name: &str) -> Result<Option<T>, Status> {
    let text = Some(fields.get(name)).filter(|text| !text.is_empty());
    text.map(|text| {
        text.parse()
            .map_err(|_| Status::invalid_argument(format!("{text:?} is not a valid value for {name}")))
    })
    .transpose()
}

fn read_options(fields: &FormFields) -> Result<DatabaseOptions, Status> {
    let set: Result<_, _> = fields.list("set").map(|text| wording::parse_setting(&text)).collect();
    let settings = set.and_then(|set| wording::setting_changes(set, fields.list("unset").collect()));
    Ok(DatabaseOptions {
        settings: settings.map_err(Status::invalid_argument)?,
        copies: parse_field(fields, "copies")?,
        memory_bytes: parse_field::<u32>(fields, "memory")?.map(|megabytes| u64::from(megabytes) << 20),
        extensions: fields.list("extensions").collect(),
        backups_to: fields.get("destination").to_owned(),
        keep_days: parse_field(fields, "days")?,
    })
}

fn read_link(fields: &FormFields) -> DatabaseLink {
    let [project, environment, variable, role] =
        ["project", "environment", "variable", "role"].map(|name| fields.get(name).to_owned());
    let [pool, read_only] = ["pool", "read_only"].map(|name| fields.is_set(name));
    DatabaseLink { project, environment, variable, pool, role, read_only, ..DatabaseLink::default() }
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
