//! Sets up what an application requires in the cluster: creates databases, generates keys, and asks for
//! values.
//!
//! Existing values are never replaced, so the command can be repeated after an interruption.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use temps_deploy::connection::or_empty;
use temps_deploy::runtimes;
use temps_project::Directory;
use temps_project::build_plan::AvailableRuntimes;
use temps_project::needs::{KeyFormat, Remedy};
use temps_wire::client::{Api, Client};
use temps_wire::proto::{
    CreateDatabaseRequest, DatabaseLink, DatabaseOptions, NewSecret, SetSecretsRequest, StatusRequest,
};

use crate::commands::needs::{Application, CAUTION};
use crate::commands::projects::declared;
use crate::commands::{Console, databases};
use crate::exit::{Code, Failure};
use crate::screen::{ConfirmMode, escape};

/// Returns whether this setup step changes the cluster, by creating a database or setting a variable.
pub(super) fn is_in_cluster(remedy: &Remedy) -> bool {
    remedy.creates_value() || matches!(remedy, Remedy::Value { .. })
}

/// Performs the setup steps that change the cluster. Returns the names of the variables that have a value
/// afterwards.
pub(super) async fn run(
    console: &mut Console,
    directory: &Directory,
    application: Application<'_>,
    setup: &super::Setup,
    mode: ConfirmMode,
) -> Result<BTreeSet<String>, Failure> {
    let client = console.client()?;
    if setup.needs_containers && matches!(runtimes::detect(&client).await, Ok(AvailableRuntimes::Processes)) {
        return Err(Failure::new(
            Code::Conflict,
            "temps.toml builds an image, but no node runs containers, so nothing was changed in the cluster",
        )
        .help("check the nodes with  temps nodes list")
        .help(
            "or run the application as a local process:  temps init --force --builder bundle --command '…'",
        ));
    }
    let mut names = application.variable_names(&client).await?;
    let mut remedies: Vec<_> = setup.unmet.iter().flat_map(|need| &need.remedies).collect();
    remedies.retain(|remedy| {
        is_in_cluster(remedy) && remedy.variable().is_some_and(|name| !names.contains(name))
    });
    if remedies.iter().copied().any(Remedy::creates_value) {
        check_is_new(&client, application).await?;
    }
    // Ask all questions first, because creating a database takes a long time.
    let (mut secrets, mut requests) = (Vec::new(), Vec::new());
    for remedy in remedies {
        match remedy {
            Remedy::Database { engine, variable, extensions } => {
                let database = application.database_name(*engine);
                if console
                    .screen
                    .ask_yes_or_no(&format!("Create the database {database}, and set {variable}?"), mode)?
                {
                    let (project, environment) =
                        (application.project.to_owned(), application.environment.to_owned());
                    let link = DatabaseLink {
                        project,
                        environment,
                        variable: variable.clone(),
                        ..DatabaseLink::default()
                    };
                    let extensions = extensions.iter().map(|name| (*name).to_owned()).collect();
                    let options = DatabaseOptions { extensions, ..DatabaseOptions::default() };
                    requests.push(CreateDatabaseRequest {
                        database,
                        engine: engine.name().to_owned(),
                        link: Some(link),
                        options: Some(options),
                        ..Default::default()
                    });
                } else {
                    secrets.extend(ask_for_value(console, variable, mode)?);
                }
            }
            Remedy::RandomKey { variable, format }
                if console.screen.ask_yes_or_no(&format!("Generate a random {variable}?"), mode)? =>
            {
                secrets.push(NewSecret {
                    name: variable.clone(),
                    value: random_key(*format),
                    ..NewSecret::default()
                });
            }
            Remedy::RandomKey { variable, .. } | Remedy::Value { variable } => {
                secrets.extend(ask_for_value(console, variable, mode)?)
            }
            Remedy::Setting(_) | Remedy::Advice(_) => {}
        }
    }
    // Fetch the variable names again, to avoid overwriting a value that somebody else set while the user was
    // answering the prompts.
    names = application.variable_names(&client).await?;
    secrets.retain(|secret| names.insert(secret.name.clone()));
    let target = (application.project, application.environment);
    declared::create(&client, target, declared::names_in(directory)).await?;
    if !secrets.is_empty() {
        let list = Vec::from_iter(secrets.iter().map(|secret| secret.name.as_str())).join(", ");
        let (project, environment) = (application.project.to_owned(), application.environment.to_owned());
        client
            .send(
                &SetSecretsRequest { project, environment, set: secrets, ..Default::default() },
                Api::set_secrets,
            )
            .await?;
        console.screen.note(&format!("Set {list}."));
    }
    for request in requests {
        console.screen.note(&format!("Creating {}.", request.database));
        databases::create_and_wait(console, &request).await?;
        names.extend(request.link.map(|link| link.variable));
    }
    Ok(names)
}

/// Fails if the application is already deployed. Such an application already stores its data somewhere, and
/// may have encrypted it with a default key, so a new database or key could break it.
async fn check_is_new(client: &Client, application: Application<'_>) -> Result<(), Failure> {
    let Application { project, environment } = application;
    let request = StatusRequest { project: project.to_owned(), environment: environment.to_owned() };
    let environments = or_empty(client.send(&request, Api::status).await)?.environments;
    if environments.iter().all(|status| status.release.is_none()) {
        return Ok(());
    }
    let message =
        format!("{project} ({environment}) is already deployed, so nothing was changed in the cluster");
    Err(Failure::new(Code::Conflict, escape(&message))
        .help(CAUTION)
        .help("run the listed commands that you want"))
}

fn ask_for_value(console: &mut Console, name: &str, mode: ConfirmMode) -> Result<Option<NewSecret>, Failure> {
    if mode == ConfirmMode::AssumeYes {
        return Ok(None);
    }
    let value = console.screen.prompt_for_secret(&format!("{name} (not shown; Enter skips it):"))?;
    Ok((!value.is_empty()).then(|| NewSecret { name: name.to_owned(), value, ..NewSecret::default() }))
}

fn random_key(format: KeyFormat) -> String {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("the operating system provides random bytes");
    match format {
        KeyFormat::Hex => hex::encode(bytes),
        KeyFormat::ShortHex => hex::encode(&bytes[..16]),
        KeyFormat::Base64 => STANDARD.encode(bytes),
        KeyFormat::Fernet => URL_SAFE.encode(bytes),
        KeyFormat::Laravel => format!("base64:{}", STANDARD.encode(bytes)),
    }
}
