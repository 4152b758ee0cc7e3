//! Manages the external destinations of scheduled backups.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use temps_bucket::{Location, without_bucket_in_endpoint};
use temps_core::model::DAY;
use temps_core::text;
use temps_deploy::versions;
use temps_wire::client::Api;
use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, ListBackupPlacesRequest, ListBackupPlacesResponse,
    ProtectDataRequest, RemoveBackupPlaceRequest, RunBackupRequest,
};
use temps_wire::wording;

use super::{exposures, recovery};
use crate::commands::projects::secrets::read_secret;
use crate::commands::{Console, parse_duration};
use crate::exit::{Code, Failure};
use crate::json::{self, time};
use crate::screen::{Table, escape};
use crate::timeline;

const UNCONFIRMED: &str =
    "This node is older than 0.18, and does not wait for the backup. `temps backups` shows its result.";

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "The command tests the access, and changes nothing if that fails. Then it saves a backup of the cluster. The first\n\
    destination that works also gets all volumes, databases and images. For an existing name, only the given options change.\n\n\
    Files are named by time and cluster, such as temps-2026-03-01T021500Z_3f9a1c07be42.age. A directory keeps this\n\
    cluster's 30 newest backups and 30 daily ones. In a bucket, delete old ones with a lifecycle rule.\n\n\
    Examples:\n  temps backups add offsite --to s3://my-bucket/temps --region eu-central-1 --access-key ID --secret-key-file key.txt\n  \
    temps backups add nas --to /mnt/backups\n  temps backups add nas --every 6h"
)]
pub(super) struct AddArgs {
    /// A name for the destination
    name: String,
    /// s3://BUCKET/PREFIX, or a directory that is mounted on every machine
    #[arg(long, value_name = "DESTINATION")]
    to: Option<String>,
    /// Interval between backups; 24h for a new destination
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    every: Option<Duration>,
    #[command(flatten)]
    bucket: BucketArgs,
    /// Declare that the access key can write but not read. You need another key for a recovery, and the
    /// destination cannot store volumes, databases or images
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    write_only: Option<bool>,
    #[command(flatten)]
    abandon: AbandonArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct AbandonArgs {
    /// Give up the location of a destination that is in use; the refusal gives the name
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    accept: Vec<String>,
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
    let stored = fetch(console).await?.places.into_iter().find(|place| place.name == args.name);
    if let Some(stored) = &stored {
        let differs = |given: &Option<String>, stored: &str| {
            given.as_ref().is_some_and(|given| given.trim_end_matches('/') != stored.trim_end_matches('/'))
        };
        if differs(&args.to, &stored.to) || differs(&args.bucket.s3_endpoint, &stored.endpoint) {
            require_guard(console, &args.name, &args.abandon).await?;
        }
    }
    let every_ms = match args.every {
        // The request has 0 for an interval that was not given.
        Some(every) => u64::try_from(every.as_millis()).map_err(Failure::usage)?.max(1),
        None => stored.as_ref().map_or(DAY, |stored| stored.every_ms),
    };
    let request = AddBackupPlaceRequest {
        name: args.name,
        is_write_only: args.write_only,
        every_ms,
        accept: args.abandon.accept,
        ..args.bucket.into_request(console, args.to.unwrap_or_default())?
    };
    let is_saved = console.client()?.send(&request, Api::add_backup_place).await?.is_saved;
    note_bucket_in_endpoint(console, &request);
    if !is_saved {
        console.screen.note(UNCONFIRMED);
    }
    let message =
        if stored.is_none() { "Added the backup destination" } else { "Updated the backup destination" };
    print_destination(console, &request.name, &[("added", true), ("is_saved", is_saved)], message).await
}

/// Fails if a node might give up the location of the destination `name` although it is in use, unless the user has
/// accepted that.
async fn require_guard(console: &mut Console, name: &str, args: &AbandonArgs) -> Result<(), Failure> {
    let harm = format!("abandon:{name}");
    if args.accept.contains(&harm) {
        return Ok(());
    }
    let result =
        versions::require(&console.client()?, "the check that nothing uses a backup destination").await;
    result.map_err(|failure| {
        failure.help(format!("to go on without the check, add --accept {}", escape(&harm)))
    })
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

pub(super) async fn protect(console: &mut Console, name: String) -> Result<Code, Failure> {
    let request = ProtectDataRequest { name };
    console.client()?.send(&request, Api::protect_data).await?;
    let message = "Volumes, databases and images are now backed up by default to";
    print_destination(console, &request.name, &[("is_default", true)], message).await
}

async fn fetch(console: &mut Console) -> Result<ListBackupPlacesResponse, Failure> {
    Ok(console.client()?.send(&ListBackupPlacesRequest {}, Api::list_backup_places).await?)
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
            "A recovery needs a key that may list and read. If you keep one elsewhere, run `temps backups add NAME --write-only`.",
        );
    }
    Ok(())
}

fn to_json(dest: &BackupPlace) -> serde_json::Value {
    json!({
        "name": dest.name,
        "to": dest.to,
        "endpoint": json::text_or_null(&dest.endpoint),
        "every_ms": dest.every_ms,
        "by": dest.by,
        "is_default": dest.is_default,
        "is_write_only": dest.is_write_only,
        "is_unreadable": dest.is_unreadable,
        "last": dest.last.as_ref().map(|backup| json!({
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
    let is_saved = console.client()?.send(&request, Api::run_backup).await?.is_saved;
    if !is_saved {
        console.screen.note(UNCONFIRMED);
    }
    let message = if is_saved { "Saved a backup to" } else { "Requested a backup to" };
    print_destination(console, &request.name, &[("saves", true), ("is_saved", is_saved)], message).await
}

pub(super) async fn remove(console: &mut Console, name: String, args: AbandonArgs) -> Result<Code, Failure> {
    require_guard(console, &name, &args).await?;
    let request = RemoveBackupPlaceRequest { name, accept: args.accept };
    console.client()?.send(&request, Api::remove_backup_place).await?;
    let message =
        format!("Existing backups are kept, but no new ones will be saved to {}.", escape(&request.name));
    console.print_result(&json!({ "name": request.name, "removed": true }), &message)
}

/// Prints `message`, the destination as it is stored now, and what would still be lost. The JSON is that of the
/// destination, with `flags` added.
async fn print_destination(
    console: &mut Console,
    name: &str,
    flags: &[(&str, bool)],
    message: &str,
) -> Result<Code, Failure> {
    let ListBackupPlacesResponse { mut places, exposures, .. } = fetch(console).await?;
    places.retain(|place| place.name == name);
    if console.screen.is_json() {
        let mut value = places.first().map_or_else(|| json!({ "name": name }), to_json);
        for (key, flag) in flags {
            value[*key] = json!(flag);
        }
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    console.screen.print(&format!("{message} {}.\n", escape(name)))?;
    print_destinations(console, &places)?;
    exposures::print(console, &exposures)?;
    Ok(Code::Success)
}
