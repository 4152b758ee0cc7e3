//! Manages the external destinations of scheduled backups.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use temps_core::text;
use temps_wire::client::Api;
use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, ListBackupPlacesRequest, RemoveBackupPlaceRequest, RunBackupRequest,
};

use crate::commands::secrets::read_secret;
use crate::commands::{Console, parse_duration};
use crate::exit::{Code, Failure};
use crate::json::{self, time};
use crate::screen::{Table, escape};
use crate::timeline;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "The first backup is saved immediately. Files are named by timestamp, such as temps-2026-03-01T021500Z.age.\n\
    A directory keeps the 30 newest backups. Nothing is deleted from a bucket (use its lifecycle rules), so a\nwrite-only access key is enough.\n\n\
    Examples:\n  temps backups add offsite --to s3://my-bucket/temps --region eu-central-1 --access-key ID --secret-key-file key.txt\n  \
    temps backups add nas --to /mnt/backups --every 6h"
)]
pub struct AddArgs {
    /// A name for the destination
    name: String,
    /// s3://BUCKET/PREFIX, or a directory that is mounted on every machine
    #[arg(long, value_name = "DESTINATION")]
    to: String,
    /// Interval between backups
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = parse_duration)]
    every: Duration,
    /// S3 endpoint URL, for providers other than AWS
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// S3 region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// S3 access key ID
    #[arg(long, value_name = "ID")]
    access_key: Option<String>,
    /// File containing the S3 secret access key; - for stdin
    #[arg(long, value_name = "FILE", requires = "access_key")]
    secret_key_file: Option<PathBuf>,
}

pub(super) async fn add(console: &mut Console, args: AddArgs) -> Result<Code, Failure> {
    let secret_key = match &args.secret_key_file {
        Some(file) => read_secret(console, Some(file))?.trim().to_owned(),
        None => String::new(),
    };
    let request = AddBackupPlaceRequest {
        name: args.name,
        to: args.to,
        every_ms: u64::try_from(args.every.as_millis()).map_err(Failure::usage)?,
        endpoint: args.s3_endpoint.unwrap_or_default(),
        region: args.region.unwrap_or_default(),
        access_key: args.access_key.unwrap_or_default(),
        secret_key,
    };
    console.client()?.send(&request, Api::add_backup_place).await?;
    if console.screen.is_json() {
        console
            .screen
            .print_json(&json!({ "name": request.name, "to": request.to, "every_ms": request.every_ms }))?;
    } else {
        let (destination, interval) = (escape(&request.to), text::duration(request.every_ms));
        console
            .screen
            .print(&format!("A backup will be saved to {destination} now, and then every {interval}."))?;
        console.screen.note("Check the backup status with  temps backups list");
    }
    Ok(Code::Success)
}

pub(super) async fn list(console: &mut Console) -> Result<Code, Failure> {
    let call = |mut api: Api| async move { api.list_backup_places(ListBackupPlacesRequest {}).await };
    let destinations = console.client()?.call(call).await?.places;
    if console.screen.is_json() {
        console
            .screen
            .print_json(&json!({ "places": destinations.iter().map(to_json).collect::<Vec<_>>() }))?;
        return Ok(Code::Success);
    }
    if destinations.is_empty() {
        console.screen.print("No backups are scheduled.")?;
        console.screen.note("Add a destination with  temps backups add NAME --to s3://BUCKET/PREFIX");
        return Ok(Code::Success);
    }
    let mut table = Table::new(["NAME", "TO", "EVERY", "LAST", "STATE"]);
    for dest in &destinations {
        let zone = &console.screen.options.zone;
        let last_backup = dest.last.as_ref().map_or_else(
            || "none yet".to_owned(),
            |backup| {
                format!("{} ({})", timeline::format_date(backup.taken_ms, zone), text::bytes(backup.bytes))
            },
        );
        let state = if dest.failure.is_empty() {
            "ok".to_owned()
        } else {
            format!(
                "failing since {}: {}",
                timeline::format_date(dest.failing_since_ms, zone),
                escape(&dest.failure)
            )
        };
        table.add_row([
            escape(&dest.name),
            escape(&dest.to),
            text::duration(dest.every_ms),
            last_backup,
            state,
        ]);
    }
    console.screen.print(&table.render())?;
    Ok(Code::Success)
}

fn to_json(dest: &BackupPlace) -> serde_json::Value {
    let last_backup = dest.last.as_ref();
    json!({
        "name": dest.name,
        "to": dest.to,
        "endpoint": json::text_or_null(&dest.endpoint),
        "every_ms": dest.every_ms,
        "by": dest.by,
        "last": last_backup.map(|backup| json!({
            "file": backup.file, "bytes": backup.bytes, "taken_at": time(Some(backup.taken_ms)),
        })),
        "failure": json::text_or_null(&dest.failure),
        "failing_since": time(Some(dest.failing_since_ms).filter(|at| *at > 0)),
    })
}

pub(super) async fn run(console: &mut Console, name: String) -> Result<Code, Failure> {
    let request = RunBackupRequest { name };
    console.client()?.send(&request, Api::run_backup).await?;
    print_result(console, &request.name, "saves", "Saving a backup to")
}

pub(super) async fn remove(console: &mut Console, name: String) -> Result<Code, Failure> {
    let request = RemoveBackupPlaceRequest { name };
    console.client()?.send(&request, Api::remove_backup_place).await?;
    print_result(
        console,
        &request.name,
        "removed",
        "Existing backups are kept, but no new ones will be saved to",
    )
}

fn print_result(console: &mut Console, name: &str, key: &str, message: &str) -> Result<Code, Failure> {
    console.print_result(&json!({ "name": name, key: true }), &format!("{message} {}.", escape(name)))
}
