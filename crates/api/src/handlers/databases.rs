//! Handlers for managed databases.

mod access;
pub(crate) mod activity;
mod following;
pub(super) mod relay;
mod removed;
mod view;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use sha2::{Digest, Sha256};
use temps_core::command::{
    Command, DatabaseChanges, DatabaseRequest, NewDatabase, NewLink, Outcome, Resource,
};
use temps_core::databases::{self, DatabaseView, PROGRAM};
use temps_core::model::{
    Artifact, ClusterState, CopyId, DatabaseEngine, DatabaseLink, DatabasePart, Redacted, Role,
};
use temps_wire::codes::ErrorCode;
use temps_wire::proto::{
    self, CreateDatabaseRequest, DatabaseChanged, DatabaseCopyRequest, DatabaseName, DatabaseOptions,
    LinkDatabaseRequest, ListDatabasesRequest, ListDatabasesResponse, RemoveDatabaseRequest, StartCommand,
    UnlinkDatabaseRequest, UpdateDatabaseRequest,
};
use tonic::Status;

use super::deployments::bundles;
use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::projects::{lifecycle, names};
use crate::limits;
use crate::result::ApiResult;
use crate::transfer::IncomingArtifact;

pub(crate) use access::{rotate, show_url};

const MAX_EXTENSIONS: usize = 50;
const OPERATIONS: [&str; 4] = ["connect", "import", "export", "export-sql"];
/// Operations that the database image of Temps 0.15 does not support.
const IMPORT_OPERATIONS: [&str; 6] =
    ["import-file", "import-overwrite", "import-url", "import-status", "import-abandon", "cutover"];

pub(crate) async fn list(
    context: &ApiContext,
    caller: Caller,
    _: ListDatabasesRequest,
) -> ApiResult<ListDatabasesResponse> {
    let state = context.read_best_effort().await.state;
    let is_visible = |view: &DatabaseView<'_>| {
        Scope::LinkedProject(&view.database.name).role(&state, &caller.grant).is_some()
    };
    let visible = databases::all(&state).filter(is_visible);
    let problems = crate::problems::of_databases(&state, context.ledger.now());
    let mut databases: Vec<_> =
        visible.map(|view| view::to_proto(view, &caller, context.ledger.now(), &problems)).collect();
    databases.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(ListDatabasesResponse { databases, removed: removed::list(&state, &caller) })
}

pub(crate) async fn get(
    context: &ApiContext,
    caller: Caller,
    request: DatabaseName,
) -> ApiResult<proto::Database> {
    let state = context.read_best_effort().await.state;
    let problems = crate::problems::of_databases(&state, context.ledger.now());
    Ok(view::to_proto(find(&state, &request.database)?, &caller, context.ledger.now(), &problems))
}

pub(crate) async fn create(
    context: &ApiContext,
    caller: Caller,
    request: CreateDatabaseRequest,
) -> ApiResult<DatabaseChanged> {
    let CreateDatabaseRequest {
        database,
        options,
        link,
        replace,
        mut restore_from,
        restore_to_ms,
        engine,
        cache,
        declared,
    } = request;
    limits::check_text_length("the database to restore", &restore_from)?;
    if !restore_from.is_empty() {
        restore_from = removed::resolve_source(context, &caller, restore_from).await?;
    } else if restore_to_ms.is_some() {
        return Err(Status::invalid_argument("`restore_to_ms` needs `restore_from`"));
    }
    let engine = match engine.as_str() {
        "" => engine_of(context, &restore_from).await?,
        name => DatabaseEngine::parse(name)
            .ok_or_else(|| Status::invalid_argument("the engine must be `postgres` or `valkey`"))?,
    };
    let link = link.map(|link| to_link(context, &caller, link, engine, replace)).transpose()?;
    if let Some(NewLink { project, environment, .. }) = &link {
        names::check_new(context, &caller, (project, environment), declared.unwrap_or_default()).await?;
    }
    let new = NewDatabase {
        engine,
        is_cache: cache,
        changes: to_changes(options.unwrap_or_default())?,
        link,
        origin: (!restore_from.is_empty()).then_some((restore_from, restore_to_ms)),
        secret: Redacted(hex::encode(rand::random::<[u8; 32]>())),
        context: store_build_context(context, &caller, engine).await?,
    };
    propose(context, &caller, database, DatabaseRequest::Create(Box::new(new))).await
}

pub(crate) async fn update(
    context: &ApiContext,
    caller: Caller,
    request: UpdateDatabaseRequest,
) -> ApiResult<DatabaseChanged> {
    let changes = to_changes(request.options.unwrap_or_default())?;
    let state = context.read_fresh().await?;
    let settings = &find(&state, &request.database)?.database.settings;
    let gives_up_data = changes.keep_days.is_some_and(|days| days < settings.keep_days)
        || changes.copies.is_some_and(|copies| copies < settings.copies)
        || changes.destination.is_some();
    if gives_up_data {
        context.authorize(
            &caller,
            Role::Admin,
            Scope::Project(&request.database),
            "giving up backups or copies",
        )?;
    }
    let rebuilds = request.rebuild || !changes.extensions.is_empty();
    let build_context =
        if rebuilds { Some(store_build_context(context, &caller, settings.engine).await?) } else { None };
    propose(context, &caller, request.database, DatabaseRequest::Update { changes, context: build_context })
        .await
}

pub(crate) async fn link(
    context: &ApiContext,
    caller: Caller,
    request: LinkDatabaseRequest,
) -> ApiResult<DatabaseChanged> {
    let link =
        request.link.ok_or_else(|| Status::invalid_argument("`link` must name the application's project"))?;
    let has_role = link.read_only || !link.role.is_empty();
    let mut link =
        to_link(context, &caller, link, engine_of(context, &request.database).await?, request.replace)?;
    if let Some(stored) =
        access::stored_link(&context.ledger.state(), &request.database, &link).filter(|_| !link.replace)
    {
        link.link.is_pooled |= stored.is_pooled;
        if !has_role {
            link.link.role = stored.role.clone();
        }
    }
    propose(context, &caller, request.database, DatabaseRequest::Link(link)).await
}

pub(crate) async fn unlink(
    context: &ApiContext,
    caller: Caller,
    request: UnlinkDatabaseRequest,
) -> ApiResult<DatabaseChanged> {
    let UnlinkDatabaseRequest { database, project, environment } = request;
    limits::check_environment(&project, &environment)?;
    context.authorize(&caller, Role::Deployer, Scope::Project(&project), "unlinking a database")?;
    if has_unfinished_move(&*context.read_fresh().await?, &database, &project, &environment) {
        return Err(Status::already_exists(format!(
            "{project} ({environment}) has a new URL in place of {database}, but its running instances still use {database}; \
             apply the new URL with `temps restart -p {project} -e {environment}`, and then unlink"
        )));
    }
    propose(context, &caller, database, DatabaseRequest::Unlink { project, environment }).await
}

/// Whether an application is still switching from this database to another: its secret has the new URL, but
/// running instances still use this database's URL.
///
/// Returns false if the secret still has this database's URL. No switch has begun in that case, so a user who
/// unlinks the database means to disconnect the application.
fn has_unfinished_move(state: &ClusterState, database: &str, project: &str, environment: &str) -> bool {
    let Some((view, environment)) =
        databases::find(state, database).zip(state.environment(project, environment))
    else {
        return false;
    };
    let is_replaced =
        |name| environment.secrets.get(name).is_some_and(|secret| !view.database.has_url(&secret.value));
    let running = state.instances_in(environment.id).filter(|i| i.is_active());
    let mut variables =
        running.filter_map(|i| state.releases.get(&i.release)).flat_map(|release| &release.variables);
    variables.any(|(name, value)| is_replaced(name) && view.database.has_url(value))
}

pub(crate) async fn switch(
    context: &ApiContext,
    caller: Caller,
    request: DatabaseCopyRequest,
) -> ApiResult<DatabaseChanged> {
    let to = if request.copy.is_empty() { None } else { Some(find_copy(context, &request).await?) };
    propose(context, &caller, request.database, DatabaseRequest::Switch { to }).await
}

pub(crate) async fn promote(
    context: &ApiContext,
    caller: Caller,
    request: DatabaseCopyRequest,
) -> ApiResult<DatabaseChanged> {
    let copy = find_copy(context, &request).await?;
    propose(context, &caller, request.database, DatabaseRequest::Promote { copy }).await
}

pub(crate) async fn back_up(
    context: &ApiContext,
    caller: Caller,
    request: DatabaseName,
) -> ApiResult<DatabaseChanged> {
    propose(context, &caller, request.database, DatabaseRequest::Backup).await
}

pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemoveDatabaseRequest,
) -> ApiResult<DatabaseChanged> {
    let state = context.read_fresh().await?;
    following::refuse_removal(context, &state, &request).await?;
    let kept = databases::find(&state, &request.database).filter(|view| view.outlives_removal());
    let removed_id = kept.map(|view| view.database.reference()).unwrap_or_default();
    let revoked = lifecycle::describe_revoked(&state, &caller, &request.database);
    let changed = propose(context, &caller, request.database, DatabaseRequest::Remove).await?;
    Ok(DatabaseChanged { revoked, removed_id, ..changed })
}

/// Translates a request for a database operation, such as `export`, into the command that performs it in the
/// container of the database's primary.
pub(super) fn operation_command(state: &ClusterState, start: &StartCommand) -> ApiResult<StartCommand> {
    let name = &start.project;
    let operation = start.database_operation.as_str();
    let known = [OPERATIONS.as_slice(), &IMPORT_OPERATIONS].concat();
    if !known.contains(&operation) {
        return Err(Status::invalid_argument(format!("the operation must be one of {}", known.join(", "))));
    }
    let view = find(state, name)?;
    if !["connect", "import-file", "export"].contains(&operation) {
        let feature = if OPERATIONS.contains(&operation) {
            "a dump in that format"
        } else {
            "importing from a running server"
        };
        view.database.settings.engine.require_postgres(feature).map_err(|reason| {
            Status::invalid_argument(format!("{reason}; use an RDB file, such as `valkey-cli --rdb` saves"))
        })?;
    }
    if operation == "import-overwrite" && view.serves_production() {
        return Err(Status::already_exists(format!(
            "{name} is used by a production environment, so its data is never replaced"
        )));
    }
    let primary = view.database.primary().and_then(|copy| view.instance(DatabasePart::Copy(copy)));
    let primary = primary.ok_or_else(|| {
        Status::failed_precondition(format!("{name} has no primary; see `temps databases show {name}`"))
    })?;
    if IMPORT_OPERATIONS.contains(&operation)
        && !view.database.primary().is_some_and(|copy| view.speaks_protocol(DatabasePart::Copy(copy)))
    {
        let status = Status::failed_precondition(format!(
            "the image of {name} is too old for this; run `temps databases update {name}`"
        ));
        return Err(ErrorCode::DatabaseOperationUnsupported.attach(status));
    }
    let words = vec![PROGRAM.to_owned(), operation.to_owned()];
    Ok(StartCommand { instance: Some(primary.id.0), words, ..StartCommand::default() })
}

fn find<'a>(state: &'a ClusterState, name: &str) -> ApiResult<DatabaseView<'a>> {
    limits::check_text_length("the database's name", name)?;
    databases::find(state, name).ok_or_else(|| Status::not_found(format!("there is no database {name:?}")))
}

/// Returns the database's engine. For an unknown database, returns the default engine. The state machine
/// reports the missing database later, when it applies the command.
async fn engine_of(context: &ApiContext, name: &str) -> ApiResult<DatabaseEngine> {
    let state = context.read_fresh().await?;
    let view =
        databases::find(&state, name).or_else(|| Some(databases::removed::find(&state, name)?.view(&state)));
    Ok(view.map(|view| view.database.settings.engine).unwrap_or_default())
}

async fn find_copy(
    context: &ApiContext,
    DatabaseCopyRequest { database, copy: name }: &DatabaseCopyRequest,
) -> ApiResult<CopyId> {
    limits::check_text_length("the copy's name", name)?;
    let state = context.read_fresh().await?;
    let mut copies = find(&state, database)?.database.copies.iter();
    let found = copies.find(|(id, copy)| id.to_string() == *name || state.node_name(copy.node) == *name);
    found.map(|(id, _)| *id).ok_or_else(|| {
        Status::not_found(format!("{database} has no copy {name:?}; see `temps databases show {database}`"))
    })
}

async fn propose(
    context: &ApiContext,
    caller: &Caller,
    name: String,
    request: DatabaseRequest,
) -> ApiResult<DatabaseChanged> {
    limits::check_text_length("the database's name", &name)?;
    let outcome = context.propose(caller, Command::Database { name, request }).await?.outcome;
    let deployment = if let Outcome::Done(Resource::Deployment(id)) = outcome { Some(id.0) } else { None };
    Ok(DatabaseChanged {
        no_change: matches!(outcome, Outcome::NoChange(_)),
        deployment,
        ..DatabaseChanged::default()
    })
}

async fn store_build_context(
    context: &ApiContext,
    caller: &Caller,
    engine: DatabaseEngine,
) -> ApiResult<Artifact> {
    let content = Bytes::from((context.database_image)(engine));
    let digest = hex::encode(Sha256::digest(&content));
    let bytes = content.len() as u64;
    let upload =
        IncomingArtifact { digest: digest.clone(), bytes, content: stream::iter([Ok(content)]).boxed() };
    bundles::store(context, caller, upload).await?;
    Ok(Artifact::bundle(digest, bytes))
}

fn to_changes(options: DatabaseOptions) -> ApiResult<DatabaseChanges> {
    let DatabaseOptions { copies, memory_bytes, extensions, backups_to, keep_days, settings } = options;
    let max_settings = databases::parameters::names().count();
    if settings.len() > max_settings {
        return Err(Status::invalid_argument(format!("a request may name at most {max_settings} settings")));
    }
    settings
        .keys()
        .chain(settings.values())
        .try_for_each(|text| limits::check_text_length("a setting", text))?;
    if extensions.len() > MAX_EXTENSIONS {
        return Err(Status::invalid_argument(format!(
            "a request may name at most {MAX_EXTENSIONS} extensions"
        )));
    }
    extensions.iter().try_for_each(|name| limits::check_text_length("an extension's name", name))?;
    limits::check_text_length("the destination's name", &backups_to)?;
    Ok(DatabaseChanges {
        copies: copies.map(|count| count as usize),
        memory: memory_bytes,
        // The project pgvector calls its extension `vector`.
        extensions: extensions
            .into_iter()
            .map(|name| if name == "pgvector" { "vector".to_owned() } else { name })
            .collect(),
        destination: Some(backups_to).filter(|name| !name.is_empty()),
        keep_days,
        parameters: settings
            .into_iter()
            .map(|(name, value)| (name, Some(value).filter(|value| !value.is_empty())))
            .collect(),
    })
}

/// Converts a requested link between a database and an application into a `NewLink`, filling in defaults. The
/// caller must also be a deployer in the application's project, because linking sets one of the application's
/// secrets.
fn to_link(
    context: &ApiContext,
    caller: &Caller,
    link: proto::DatabaseLink,
    engine: DatabaseEngine,
    replace: bool,
) -> ApiResult<NewLink> {
    let role = access::role_of(&link)?;
    let or = |text: String, default: &str| if text.is_empty() { default.to_owned() } else { text };
    let project = link.project;
    let environment = or(link.environment, "production");
    let variable = or(link.variable, engine.default_variable());
    limits::check_environment(&project, &environment)?;
    limits::check_text_length("the variable's name", &variable)?;
    context.authorize(caller, Role::Deployer, Scope::Project(&project), "linking a database")?;
    let link = DatabaseLink { variable, is_pooled: link.pool, role, ..DatabaseLink::default() };
    Ok(NewLink { project, environment, link, replace })
}
