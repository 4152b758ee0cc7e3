//! `temps databases refresh`: replaces a database's data with that of another one's backups.
//!
//! The backups are restored into a scratch database that nothing is linked to, and are anonymised there. Only a dump
//! of the result reaches the target, so its own backups never have the original rows.

use std::io::{BufReader, Seek, Write};
use std::time::Duration;

use serde_json::json;
use temps_core::databases::IN_CLUSTER;
use temps_deploy::versions;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    CreateDatabaseRequest, Database, DatabaseChanged, DatabaseOptions, ListVolumesRequest,
    RemoveDatabaseRequest, RemoveVolumeRequest, WhoAmIRequest,
};
use temps_wire::wording::databases as wording;

use super::args::{WaitArgs, parse_time};
use super::wait::{self, Goal};
use super::{Console, connect, dumps, fetch, import, removal};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::ConfirmArgs;

const RESTORE: WaitArgs = WaitArgs { detach: false, timeout: Duration::from_secs(24 * 60 * 60) };

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "The database keeps its name, its passwords and its links. If any step fails, it keeps its data too. A database that a\n\
    production environment uses is never replaced. This needs an admin of the cluster.\n\n\
    The command runs on this computer, with DATABASE_URL and the PG* variables of a temporary copy that nothing else\n\
    can reach.\n\n\
    Example:\n  temps databases refresh shop-staging-db --from shop-db -- psql -v ON_ERROR_STOP=1 -f anonymise.sql"
)]
pub struct RefreshArgs {
    /// The PostgreSQL database whose data is replaced
    database: String,
    /// The database whose backups are read
    #[arg(long, value_name = "DATABASE")]
    from: String,
    /// The moment to restore, such as '2026-12-17 14:05' or '1h ago' [default: now]
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Whether row-level security policies apply to the role `app`, as for an import
    #[arg(long, value_name = "MODE", value_parser = ["enforce", "owner-bypasses"])]
    row_security: Option<String>,
    #[command(flatten)]
    consent: ConfirmArgs,
    /// A command that anonymises the data before the database gets it
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

pub(super) async fn run(console: &mut Console, args: RefreshArgs) -> Result<Code, Failure> {
    let (client, RefreshArgs { database: name, from, .. }) = (console.client()?, &args);
    let restore_to_ms =
        args.to.as_ref().map(|text| parse_time(text, &console.screen.options.zone)).transpose()?;
    versions::require(&client, "refreshing a database").await?;
    let target = fetch(&client, name).await?;
    check(&client, &target, &fetch(&client, from).await?).await?;
    let users: Vec<_> =
        target.links.iter().map(|link| format!("{} ({})", link.project, link.environment)).collect();
    let users = if users.is_empty() { "nothing".to_owned() } else { users.join(", ") };
    let data = if args.command.is_empty() { "the data, not anonymised," } else { "the anonymised data" };
    let question = format!("Replace all data of {name}, which is linked to {users}, with {data} of {from}?");
    console.screen.confirm_by_name(&escape(&question), name, console.settings.confirm_mode(args.consent))?;

    let scratch = format!("{name}-refresh");
    let earlier_volumes = volumes_of(&client, &scratch).await?;
    let options = DatabaseOptions {
        copies: Some(1),
        backups_to: IN_CLUSTER.to_owned(),
        keep_days: Some(1),
        ..Default::default()
    };
    let request = CreateDatabaseRequest {
        database: scratch.clone(),
        options: Some(options),
        restore_from: from.clone(),
        restore_to_ms,
        ..Default::default()
    };
    if fetch(&client, &scratch).await.is_ok() {
        return Err(Failure::new(
            Code::Conflict,
            escape(&format!("{scratch} exists, so another refresh is running or was cut off")),
        )
        .help(escape(&format!("wait for it, or run  temps databases rm {scratch}"))));
    }
    let created = client.send(&request, Api::create_database).await?;
    console.screen.note(&escape(&format!("Restoring {from} into {scratch}")));
    let result = fill(console, &args, &scratch, created).await;
    console.screen.note(&escape(&format!("Removing {scratch}")));
    let leftover = |failure: Failure| {
        escape(&format!(
            "{scratch} may still have the data of {from} ({}); see  temps databases list  and  temps volumes list -p {scratch}",
            failure.message
        ))
    };
    match (result, remove(&client, &scratch, &earlier_volumes).await.map_err(leftover)) {
        (Err(failure), removal) => return Err(removal.err().into_iter().fold(failure, Failure::help)),
        (Ok(()), Err(leftover)) => {
            return Err(Failure::other(escape(&format!("{name} was refreshed, but {leftover}"))));
        }
        (Ok(()), Ok(())) => {}
    }
    let value = json!({ "database": name, "from": from, "anonymised": !args.command.is_empty() });
    console.print_result(&value, &escape(&format!("{name} now has {data} of {from}.")))?;
    for link in &target.links {
        let hint = format!(
            "If its migrations are newer, apply them with  temps restart -p {} -e {}",
            link.project, link.environment
        );
        console.screen.note(&escape(&hint));
    }
    Ok(Code::Success)
}

/// Refuses what would fail only after the restore.
async fn check(client: &Client, target: &Database, source: &Database) -> Result<(), Failure> {
    let name = &target.name;
    let refuse =
        |reason: String, help: String| Err(Failure::new(Code::Conflict, escape(&reason)).help(escape(&help)));
    if client.send(&WhoAmIRequest {}, Api::who_am_i).await?.role != "admin" {
        return Err(Failure::new(
            Code::Forbidden,
            "refreshing a database needs an admin of the whole cluster",
        ));
    }
    if target.serves_production || *name == source.name {
        let reason = if target.serves_production {
            "is used by a production environment"
        } else {
            "is also the source"
        };
        return refuse(
            format!("{name} {reason}, so its data is never replaced"),
            "name the database to replace first, and the source after --from".to_owned(),
        );
    }
    if !wording::is_postgres(target) || !wording::is_postgres(source) {
        return refuse(
            "only PostgreSQL can be refreshed".to_owned(),
            "for Valkey, use  temps databases restore".to_owned(),
        );
    }
    if !target.supports_replace {
        return refuse(
            format!("{name} has no primary, or its image is from an earlier version"),
            format!("see  temps databases show {name}, and run  temps databases update {name}"),
        );
    }
    let extensions = |database: &Database| database.options.clone().unwrap_or_default().extensions;
    match extensions(source).into_iter().find(|extension| !extensions(target).contains(extension)) {
        Some(missing) => refuse(
            format!("{name} lacks the extension {missing}"),
            format!("run  temps databases update {name} --extension {missing}"),
        ),
        None => Ok(()),
    }
}

async fn fill(
    console: &mut Console,
    args: &RefreshArgs,
    scratch: &str,
    created: DatabaseChanged,
) -> Result<(), Failure> {
    let (client, name) = (console.client()?, &args.database);
    let unchanged =
        |failure: Failure| Failure { help: vec![escape(&format!("{name} was not changed"))], ..failure };
    let restored =
        wait::complete(console, scratch, created, Goal::Settled, RESTORE).await.map_err(unchanged)?;
    if let Some((program, arguments)) = args.command.split_first() {
        console.screen.note(&escape(&format!("Running {program}")));
        match connect::run_program(console, &restored, program, arguments).await.map_err(unchanged)? {
            Code::Command(0) => {}
            code => {
                return Err(unchanged(Failure::other(escape(&format!(
                    "{program} failed with exit code {}",
                    code.number()
                )))));
            }
        }
    }
    let mut dump = tempfile::tempfile()?;
    let (output, _input) = connect::open(&client, scratch, "export").await.map_err(unchanged)?;
    dumps::receive(&mut console.screen, output, |_, bytes| dump.write_all(bytes)).await.map_err(unchanged)?;
    dump.rewind()?;
    import::overwrite(console, name, args.row_security.clone(), Box::new(BufReader::new(dump))).await
}

/// Removes the scratch database with its keys and its volumes.
async fn remove(client: &Client, scratch: &str, earlier_volumes: &[u64]) -> Result<(), Failure> {
    let request = |database: &str| RemoveDatabaseRequest { database: database.to_owned(), force: false };
    let removed_id = client.send(&request(scratch), Api::remove_database).await?.removed_id;
    if removal::await_removal(client, scratch).await?.iter().any(|removed| removed.id == removed_id) {
        client.send(&request(&removed_id), Api::remove_database).await?;
    }
    for volume in volumes_of(client, scratch).await?.into_iter().filter(|id| !earlier_volumes.contains(id)) {
        client.send(&RemoveVolumeRequest { project: scratch.to_owned(), volume }, Api::remove_volume).await?;
    }
    Ok(())
}

async fn volumes_of(client: &Client, project: &str) -> Result<Vec<u64>, ClientError> {
    let all = client.send(&ListVolumesRequest::default(), Api::list_volumes).await?.environments;
    Ok(all
        .into_iter()
        .filter(|e| e.project == project)
        .flat_map(|e| e.volumes)
        .map(|volume| volume.id)
        .collect())
}
