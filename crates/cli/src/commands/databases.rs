//! `temps databases`: creates, links, changes and restores managed databases.

mod access;
mod activity;
mod args;
mod connect;
mod dumps;
mod import;
mod refresh;
mod removal;
mod view;
mod wait;

use serde_json::json;
use temps_project::Directory;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    CreateDatabaseRequest, Database, DatabaseCopyRequest, DatabaseLink, DatabaseName, DatabaseOptions,
    DatabaseUrlRequest, LinkDatabaseRequest, ListDatabasesResponse, RemoveDatabaseRequest,
    RotateDatabaseRequest, StatusRequest, UnlinkDatabaseRequest, UpdateDatabaseRequest,
};
use temps_wire::wording::databases as wording;

use self::access::{describe_link, to_link};
use self::args::{LinkArgs, WaitArgs, parse_time};
use self::wait::{Goal, follow};
use super::Console;
use super::projects::declared;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Target};

pub(super) use args::DatabasesCommand;

pub(super) async fn run(console: &mut Console, command: DatabasesCommand) -> Result<Code, Failure> {
    let client = console.client()?;
    match command {
        DatabasesCommand::List => {
            let ListDatabasesResponse { databases, removed } = removal::list(&client).await?;
            let value = json!({
                "databases": databases.iter().map(view::to_json).collect::<Vec<_>>(),
                "removed": removed.iter().map(removal::to_json).collect::<Vec<_>>(),
            });
            let removed = removal::section(&removed, &console.screen.options.zone);
            console.print_result(&value, &(view::table(&databases) + &removed))
        }
        DatabasesCommand::Show { database } => activity::show(console, database).await,
        DatabasesCommand::Create { database, engine, cache, link, options, wait } => {
            let request = CreateDatabaseRequest {
                engine,
                cache,
                database,
                options: Some(options.resolve()?),
                ..CreateDatabaseRequest::default()
            };
            create(console, request, &link, wait).await
        }
        DatabasesCommand::Restore { database, to, new_name, link, options, wait } => {
            let request = CreateDatabaseRequest {
                database: new_name,
                options: Some(options.resolve()?),
                restore_from: database,
                restore_to_ms: to.map(|text| parse_time(&text, &console.screen.options.zone)).transpose()?,
                ..CreateDatabaseRequest::default()
            };
            create(console, request, &link, wait).await
        }
        DatabasesCommand::Update { database, options, wait, consent } => {
            let options = options.resolve()?;
            update(console, database, options, wait, consent).await
        }
        DatabasesCommand::Link { database, link: mut args } => {
            args.project = console.selected_project(args.project.as_deref())?.map(|project| project.value);
            let link = to_link(console, &args)
                .await?
                .ok_or_else(|| Failure::usage("name the application with --for PROJECT"))?;
            let request = LinkDatabaseRequest { database, link: Some(link.clone()), replace: args.replace };
            let application = (link.project.as_str(), link.environment.as_str());
            let no_change =
                console.send_to_declared(application, &request, Api::link_database).await?.no_change;
            console.print_result(
                &json!({ "database": request.database, "no_change": no_change }),
                &describe_link(&fetch(&client, &request.database).await?, &link),
            )
        }
        DatabasesCommand::Unlink { database, project, environment, consent } => {
            let target = Target { project, environment };
            let (project, environment) = console.target(&target)?;
            let links = fetch(&client, &database).await?.links;
            if !links.iter().any(|link| link.project == project && link.environment == environment) {
                let reason = format!("there is no link from {project} ({environment}) to {database}");
                return Err(Failure::other(escape(&reason)).help("`temps databases show` lists the links"));
            }
            let question = wording::unlink_question(&database, &project, &environment);
            console.confirm(&format!("{question}?"), consent)?;
            let request = UnlinkDatabaseRequest { database, project, environment };
            client.send(&request, Api::unlink_database).await?;
            let UnlinkDatabaseRequest { database, project, environment } = request;
            let text = escape(&format!("Unlinked {project} ({environment}) from {database}."));
            console.print_result(&json!({ "database": database, "no_change": false }), &text)
        }
        DatabasesCommand::Rotate { database, now, wait, consent } => {
            access::rotate(console, RotateDatabaseRequest { database, now }, wait, consent).await
        }
        DatabasesCommand::Url { database, read_only } => {
            let request = DatabaseUrlRequest { database, read_only, operator: false };
            let url = client.send(&request, Api::show_database_url).await?.url;
            console.print_result(&json!({ "url": url }), &escape(&url))
        }
        DatabasesCommand::Connect { database, port, read_only, client_args } => {
            let request = DatabaseUrlRequest { database, read_only, operator: true };
            let login = client.send(&request, Api::show_database_url).await?;
            connect::run(console, &fetch(&client, &request.database).await?, &login, port, &client_args).await
        }
        DatabasesCommand::Import(args) => import::run(console, args).await,
        DatabasesCommand::Refresh(args) => refresh::run(console, args).await,
        DatabasesCommand::Cutover(args) => import::cut_over(console, args).await,
        DatabasesCommand::Export { database, file, sql } => {
            dumps::export(console, &database, &file, sql).await
        }
        DatabasesCommand::Backup { database, wait } => {
            let changed =
                client.send(&DatabaseName { database: database.clone() }, Api::back_up_database).await?;
            follow(console, &database, changed, Goal::Tested, wait).await
        }
        DatabasesCommand::Switch { database, to, wait, consent } => {
            confirm_risks(console, wording::switch_risk(&fetch(&client, &database).await?), consent)?;
            let request = DatabaseCopyRequest { database, copy: to.unwrap_or_default() };
            let changed = client.send(&request, Api::switch_database).await?;
            follow(console, &request.database, changed, Goal::Switched, wait).await
        }
        DatabasesCommand::Promote { database, copy, wait, consent } => {
            let question = escape(&format!("Promote {copy}? {}", wording::PROMOTION_LOSS));
            let mode = console.settings.confirm_mode(consent);
            console.screen.confirm_by_name(&question, &database, mode)?;
            let request = DatabaseCopyRequest { database, copy };
            let changed = client.send(&request, Api::promote_database).await?;
            follow(console, &request.database, changed, Goal::HasPrimary, wait).await
        }
        DatabasesCommand::Rm { database, force, consent } => {
            removal::run(console, RemoveDatabaseRequest { database, force }, consent).await
        }
    }
}

async fn create(
    console: &mut Console,
    request: CreateDatabaseRequest,
    args: &LinkArgs,
    wait: WaitArgs,
) -> Result<Code, Failure> {
    let client = console.client()?;
    let link = to_link(console, args).await?;
    // With `--replace`, link the application only after the new database is ready, so that it keeps using its
    // old URL until then. With `--detach` the command does not wait, so it links at once.
    let links_later = match link.as_ref().filter(|_| args.replace && !wait.detach) {
        Some(link) => has_application(&client, link).await?,
        None => false,
    };
    let request = CreateDatabaseRequest {
        link: link.clone().filter(|_| !links_later),
        replace: args.replace,
        declared: Some(declared::names_in(&Directory::local(&console.cwd))),
        ..request
    };
    let changed = client.send(&request, Api::create_database).await?;
    let outcome = wait::complete(console, &request.database, changed, Goal::Settled, wait).await;
    outcome.map_err(
        |failure| if links_later { failure.help("the application was not linked") } else { failure },
    )?;
    if links_later {
        let request =
            LinkDatabaseRequest { database: request.database.clone(), link: link.clone(), replace: true };
        client.send(&request, Api::link_database).await?;
    }
    let database = fetch(&client, &request.database).await?;
    let code = print_database(console, &database)?;
    if let Some(link) = &link {
        console.screen.note(&describe_link(&database, link));
    }
    Ok(code)
}

async fn has_application(client: &Client, link: &DatabaseLink) -> Result<bool, Failure> {
    let request = StatusRequest { project: link.project.clone(), environment: link.environment.clone() };
    match client.send(&request, Api::status).await {
        Ok(_) => Ok(true),
        Err(ClientError::NotFound { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Creates a database and waits until it is ready. Does not print the database's details.
pub(super) async fn create_and_wait(
    console: &mut Console,
    request: &CreateDatabaseRequest,
) -> Result<(), Failure> {
    let changed = console.client()?.send(request, Api::create_database).await?;
    let wait = WaitArgs { detach: false, timeout: std::time::Duration::from_secs(60 * 60) };
    wait::complete(console, &request.database, changed, Goal::Settled, wait).await.map(drop)
}

async fn update(
    console: &mut Console,
    name: String,
    options: DatabaseOptions,
    wait: WaitArgs,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let client = console.client()?;
    let database = fetch(&client, &name).await?;
    let rebuild = options == DatabaseOptions::default();
    confirm_risks(console, wording::update_risks(&database, &options, rebuild), consent)?;
    let request = UpdateDatabaseRequest { database: name, options: Some(options), rebuild };
    let changed = client.send(&request, Api::update_database).await?;
    follow(console, &request.database, changed, Goal::Settled, wait).await
}

fn confirm_risks(
    console: &mut Console,
    risks: impl IntoIterator<Item = String>,
    consent: ConfirmArgs,
) -> Result<(), Failure> {
    risks.into_iter().try_for_each(|risk| console.confirm(&format!("{risk} Continue?"), consent))
}

async fn fetch(client: &Client, name: &str) -> Result<Database, Failure> {
    Ok(client.send(&DatabaseName { database: name.to_owned() }, Api::get_database).await?)
}

fn print_database(console: &mut Console, database: &Database) -> Result<Code, Failure> {
    let text = view::describe(database, Vec::new(), &console.screen.options.zone);
    console.print_result(&view::to_json(database), &text)
}
