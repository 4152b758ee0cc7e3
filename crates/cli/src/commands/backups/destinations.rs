//! Manages the external destinations of scheduled backups.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::json;
use temps_bucket::{Location, without_bucket_in_endpoint};
use temps_core::backups::exposure::DataKind;
use temps_core::text;
use temps_core::version::FORMAT_0_17;
use temps_wire::client::Api;
use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, ListBackupPlacesRequest, ListBackupPlacesResponse,
    ProtectDataRequest, RemoveBackupPlaceRequest, RunBackupRequest,
};
use temps_wire::wording;

use super::{exposures, recovery};
use crate::commands::projects::secrets::read_secret;
use crate::commands::{Console, parse_duration, versions};
use crate::exit::{Code, Failure};
use crate::json::{self, time};
use crate::screen::{Table, escape};
use crate::settings::ConfirmArgs;
use crate::timeline;

const FIRST_BACKUP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "The first backup is saved immediately. Files are named by timestamp, such as temps-2026-03-01T021500Z.age.\n\
    A directory keeps the 30 newest backups and 30 daily ones. In a bucket, delete old ones with a lifecycle rule.\nEach backup is read back, as a recovery would read it.\n\n\
    Examples:\n  temps backups add offsite --to s3://my-bucket/temps --region eu-central-1 --access-key ID --secret-key-file key.txt\n  \
    temps backups add nas --to /mnt/backups --every 6h"
)]
pub(super) struct AddArgs {
    /// A name for the destination
    name: String,
    /// s3://BUCKET/PREFIX, or a directory that is mounted on every machine
    #[arg(long, value_name = "DESTINATION")]
    to: String,
    /// Interval between backups
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = parse_duration)]
    every: Duration,
    #[command(flatten)]
    bucket: BucketArgs,
    /// Declare that the access key can write but not read. You need another key for a recovery, and the
    /// destination cannot store volumes, databases or images
    #[arg(long)]
    write_only: bool,
}

// Flags for connecting to a bucket. Do not make this a doc comment, because clap would use it as the
// command's help text.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BucketArgs {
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

impl BucketArgs {
    /// Builds a request to add the backup destination `to`. Sets only its location and its access keys.
    pub(crate) fn into_request(
        self,
        console: &mut Console,
        to: String,
    ) -> Result<AddBackupPlaceRequest, Failure> {
        let secret_key = match &self.secret_key_file {
            Some(file) => read_secret(console, Some(file))?.trim().to_owned(),
            None => String::new(),
        };
        Ok(AddBackupPlaceRequest {
            to,
            endpoint: self.s3_endpoint.unwrap_or_default(),
            region: self.region.unwrap_or_default(),
            access_key: self.access_key.unwrap_or_default(),
            secret_key,
            ..AddBackupPlaceRequest::default()
        })
    }
}

pub(super) async fn add(console: &mut Console, args: AddArgs) -> Result<Code, Failure> {
    if args.write_only {
        versions::require(console, FORMAT_0_17, "--write-only").await?;
    }
    let request = AddBackupPlaceRequest {
        name: args.name,
        is_write_only: args.write_only,
        every_ms: u64::try_from(args.every.as_millis()).map_err(Failure::usage)?,
        ..args.bucket.into_request(console, args.to)?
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
        note_bucket_in_endpoint(console, &request);
        // Ignore errors from this listing, because the destination has already been added successfully.
        let places = fetch(console).await.map(|view| view.places).unwrap_or_default();
        let is_default = places.iter().any(|place| place.name == request.name && place.is_default);
        if !request.is_write_only && !is_default {
            let name = escape(&request.name);
            console
                .screen
                .note(&format!("For volumes, databases and images too, run  temps backups protect {name}"));
        }
    }
    Ok(Code::Success)
}

/// If the endpoint URL ends in the bucket's name, prints a note with the actual location of the backups.
pub(crate) fn note_bucket_in_endpoint(console: &mut Console, request: &AddBackupPlaceRequest) {
    let AddBackupPlaceRequest { to, endpoint, region, access_key, secret_key, .. } = request;
    let target = Location { to, endpoint, region, access_key, secret_key }.parse().ok();
    if let Some(place) = target.as_ref().and_then(without_bucket_in_endpoint) {
        console.screen.note(&format!(
            "The endpoint ends in the bucket's name, so the files are in {}. A recovery needs the same --s3-endpoint.",
            escape(&place.to_string())
        ));
    }
}

/// Makes a destination the default for all volumes, databases and images.
pub(crate) async fn make_default(
    console: &mut Console,
    name: &str,
    consent: ConfirmArgs,
) -> Result<(), Failure> {
    // Wait until the first backup to this destination has succeeded or failed. A destination that was just
    // added has no result yet.
    let is_untried =
        |place: &BackupPlace| place.name == name && place.last.is_none() && place.failure.is_empty();
    let (mut view, deadline) = (fetch(console).await?, Instant::now() + FIRST_BACKUP_TIMEOUT);
    while view.places.iter().any(is_untried) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        view = fetch(console).await?;
    }
    if view.exposures.iter().any(|e| e.kind() == Some(DataKind::Database) && !e.advice.is_empty()) {
        let question = format!(
            "Back up everything to {}? Databases with backups in the cluster can then no longer be restored to an earlier moment.",
            escape(name)
        );
        let mode = console.settings.confirm_mode(consent);
        console.screen.confirm(&question, mode)?;
    }
    console.client()?.send(&ProtectDataRequest { name: name.to_owned() }, Api::protect_data).await?;
    Ok(())
}

pub(super) async fn protect(
    console: &mut Console,
    name: String,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    make_default(console, &name, consent).await?;
    let code = print_result(
        console,
        &name,
        "is_default",
        "Volumes, databases and images are now backed up by default to",
    )?;
    if !console.screen.is_json() {
        let exposures = fetch(console).await?.exposures;
        exposures::print(console, &exposures)?;
    }
    Ok(code)
}

async fn fetch(console: &mut Console) -> Result<ListBackupPlacesResponse, Failure> {
    let call = |mut api: Api| async move { api.list_backup_places(ListBackupPlacesRequest {}).await };
    Ok(console.client()?.call(call).await?)
}

pub(super) async fn list(console: &mut Console) -> Result<Code, Failure> {
    let ListBackupPlacesResponse { places, exposures, recovery } = fetch(console).await?;
    if console.screen.is_json() {
        let places: Vec<_> = places.iter().map(to_json).collect();
        let (exposures, recovery) =
            (exposures::to_json(&exposures), recovery.as_ref().map(recovery::to_json));
        console
            .screen
            .print_json(&json!({ "places": places, "exposures": exposures, "recovery": recovery }))?;
        return Ok(Code::Success);
    }
    if let Some(report) = recovery.filter(|report| report.is_rehearsal || !recovery::is_complete(report)) {
        recovery::print(console, &report)?;
        if report.is_rehearsal {
            return Ok(Code::Success);
        }
        console.screen.print("")?;
    }
    if places.is_empty() {
        console.screen.print("No backups are scheduled for the cluster as a whole.")?;
        console.screen.note("Add a destination with  temps backups add NAME --to s3://BUCKET/PREFIX");
    } else {
        print_destinations(console, &places)?;
    }
    exposures::print(console, &exposures)?;
    Ok(Code::Success)
}

fn print_destinations(console: &mut Console, destinations: &[BackupPlace]) -> Result<(), Failure> {
    let mut table = Table::new(["NAME", "TO", "EVERY", "LAST", "STATE", "PACKAGE"]);
    for dest in destinations {
        let zone = &console.screen.options.zone;
        let last_backup = dest.last.as_ref().map_or_else(
            || "none yet".to_owned(),
            |backup| {
                format!("{} ({})", timeline::format_date(backup.taken_ms, zone), text::bytes(backup.bytes))
            },
        );
        let state = match dest {
            BackupPlace { failure, .. } if !failure.is_empty() => {
                format!(
                    "failing since {}: {}",
                    timeline::format_date(dest.failing_since_ms, zone),
                    escape(failure)
                )
            }
            BackupPlace { is_unreadable: true, .. } => "saved, but this key cannot read it".to_owned(),
            BackupPlace { is_write_only: true, .. } => "ok, write-only".to_owned(),
            BackupPlace { is_default: true, .. } => "ok, the default".to_owned(),
            _ => "ok".to_owned(),
        };
        table.add_row([
            escape(&dest.name),
            escape(&dest.to),
            text::duration(dest.every_ms),
            last_backup,
            state,
            escape(&wording::backups::package(dest)),
        ]);
    }
    console.screen.print(&table.render())?;
    if destinations.iter().any(|dest| dest.is_unreadable) {
        console.screen.note(
            "A recovery needs a key that may list and read. If you keep one elsewhere, repeat `temps backups add` with --write-only.",
        );
    }
    Ok(())
}

fn to_json(dest: &BackupPlace) -> serde_json::Value {
    let last_backup = dest.last.as_ref();
    json!({
        "name": dest.name,
        "to": dest.to,
        "endpoint": json::text_or_null(&dest.endpoint),
        "every_ms": dest.every_ms,
        "by": dest.by,
        "is_default": dest.is_default,
        "is_write_only": dest.is_write_only,
        "is_unreadable": dest.is_unreadable,
        "last": last_backup.map(|backup| json!({
            "file": backup.file, "bytes": backup.bytes, "taken_at": time(Some(backup.taken_ms)),
        })),
        "package": dest.package.as_ref().map(|package| json!({
            "version": package.version, "architecture": package.architecture,
        })),
        "package_failure": json::text_or_null(&dest.package_failure),
        "failure": json::text_or_null(&dest.failure),
        "failing_since": time(Some(dest.failing_since_ms).filter(|at| *at > 0)),
    })
}

pub(super) async fn run(console: &mut Console, name: String) -> Result<Code, Failure> {
    let request = RunBackupRequest { name };
    console.client()?.send(&request, Api::run_backup).await?;
    console.screen.note("The backup runs in the background. `temps backups list` shows its result.");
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
