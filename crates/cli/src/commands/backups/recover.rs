//! `temps recover`: reports the progress of a cluster's recovery. The `temps` crate supplies the code that
//! starts the cluster's first node on this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use temps_core::recovery::report::ItemKind;
use temps_identity::recovery::RecoverySecret;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    AddBackupPlaceRequest, ListBackupPlacesRequest, RecoveryItem, RecoveryReport, RestoreVolumesRequest,
    UpdateDatabaseRequest,
};
use temps_wire::states::RecoveryState;

use super::destinations::BucketArgs;
use super::{read_recovery_key, recovery};
use crate::commands::{Console, with_console};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::GlobalArgs;
use crate::watch::wait_for_interrupt;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The command gives up once no item of the recovery has been in progress for this long. It waits because an
/// item may be blocked only briefly: a new node cannot run anything in its first seconds, and a failed
/// instance is restarted.
const BLOCKED_PATIENCE: Duration = Duration::from_secs(20);
const REPEAT_ADVICE: &str = "to continue, repeat this command";

/// Recover a lost cluster on this machine from its backups
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Run this on a new machine with Docker and with `advertise` in its server.toml. It finds the newest backup, starts the\n\
    node, restores databases and volumes, starts the applications, and reports what was lost. If it is interrupted, repeat it.\n\n\
    Examples:\n  sudo temps recover --from s3://my-bucket/temps --region eu-central-1 --access-key ID --secret-key-file key.txt \\\n      \
    --key-file recovery.key\n  sudo temps recover --from /mnt/backups --key-file recovery.key --rehearse"
)]
pub struct RecoverArgs {
    /// The backup destination, as given to `temps backups add`: s3://BUCKET/PREFIX or a directory
    #[arg(long, value_name = "DESTINATION")]
    from: String,
    #[command(flatten)]
    bucket: BucketArgs,
    /// File containing the recovery key
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// File name of the cluster's backup in the destination; defaults to the newest
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Practise a recovery while the real cluster keeps running. The rehearsal does not write to backup
    /// destinations, take over public addresses, run jobs or send notifications
    #[arg(long)]
    rehearse: bool,
    /// The node's configuration file; defaults to /etc/temps/server.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Exit with 9 instead of 1 if the cluster runs but something is still missing
    #[arg(long, hide = true, env = "TEMPS_RECOVER_DETAILED_EXIT_CODE")]
    detailed_exit_code: bool,
}

pub struct RecoveryRequest {
    /// The destination to recover from. Only its location and its access keys are set.
    pub source: AddBackupPlaceRequest,
    pub key: RecoverySecret,
    pub backup: Option<String>,
    pub is_rehearsal: bool,
    pub config: Option<PathBuf>,
}

/// Runs `temps recover`. The `start_node` callback starts the first node and returns an admin client for it.
/// `start_node` is passed a function for printing progress.
pub async fn recover(
    args: RecoverArgs,
    globals: GlobalArgs,
    start_node: impl AsyncFnOnce(RecoveryRequest, &mut dyn FnMut(&str)) -> Result<Client, Failure>,
) -> ExitCode {
    with_console(globals, async |console| {
        let request = RecoveryRequest {
            key: read_recovery_key(&args.key_file)?,
            source: args.bucket.into_request(console, args.from)?,
            backup: args.backup,
            is_rehearsal: args.rehearse,
            config: args.config,
        };
        let incomplete_code = if args.detailed_exit_code { Code::Unhealthy } else { Code::Other };
        let work = async {
            let client = start_node(request, &mut |line| console.screen.note(&escape(line))).await?;
            let report = follow(console, &client).await.map_err(|failure| failure.help(REPEAT_ADVICE))?;
            conclude(console, &report, incomplete_code)
        };
        tokio::select! {
            () = wait_for_interrupt() => Err(Failure::new(Code::Interrupted, "interrupted").help(REPEAT_ADVICE)),
            result = work => result,
        }
    })
    .await
}

/// Prints progress until everything is recovered, or until the remaining items need an operator's help.
async fn follow(console: &mut Console, client: &Client) -> Result<RecoveryReport, Failure> {
    let (mut printed, mut retried, mut working_at) = (BTreeMap::new(), BTreeSet::new(), Instant::now());
    loop {
        let report = client.send(&ListBackupPlacesRequest {}, Api::list_backup_places).await?.recovery;
        let report = report.ok_or_else(|| Failure::other("the node reports no recovery"))?;
        for item in report.items.iter().filter(|item| item.state() != Some(RecoveryState::Blocked)) {
            if printed.insert(item.subject.clone(), item.detail.clone()).as_ref() != Some(&item.detail) {
                console.screen.note(&escape(&format!("{}: {}", item.subject, item.detail)));
            }
        }
        for item in report.items.iter().filter(|item| item.is_retriable) {
            if !retried.contains(&item.subject) && retry(client, item).await.is_ok() {
                retried.insert(item.subject.clone());
                working_at = Instant::now();
            }
        }
        if report.items.iter().any(|item| item.state() == Some(RecoveryState::Working)) {
            working_at = Instant::now();
        }
        if recovery::is_complete(&report) || working_at.elapsed() >= BLOCKED_PATIENCE {
            return Ok(report);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn retry(client: &Client, item: &RecoveryItem) -> Result<(), ClientError> {
    let (project, environment) = (item.project.clone(), item.environment.clone());
    if item.kind() == Some(ItemKind::Database) {
        let request = UpdateDatabaseRequest { database: project, options: None, rebuild: true };
        return client.send(&request, Api::update_database).await.map(drop);
    }
    let request = RestoreVolumesRequest { project, environment, ..RestoreVolumesRequest::default() };
    client.send(&request, Api::restore_volumes).await.map(drop)
}

fn conclude(console: &mut Console, report: &RecoveryReport, incomplete_code: Code) -> Result<Code, Failure> {
    console.screen.note("");
    if console.screen.is_json() {
        console.screen.print_json(&recovery::to_json(report))?;
    } else {
        recovery::print(console, report)?;
    }
    console.screen.note("");
    if !recovery::is_complete(report) {
        return Err(Failure::new(incomplete_code, "not everything is back")
            .help("the cluster continues when the obstacles are gone; repeat this command to follow it"));
    }
    console.screen.note(if report.is_rehearsal {
        "The rehearsal succeeded. This machine now has a copy of your data and secrets, so erase it when you are done."
    } else {
        "The cluster is back. Let the other machines join, and then run  temps doctor"
    });
    Ok(Code::Success)
}
