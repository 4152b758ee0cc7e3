//! `temps backups`: saves, schedules and checks cluster backups.

mod destinations;
mod exposures;
mod recover;
mod recovery;
pub(super) mod recovery_key;
mod save;
pub(crate) mod search;

use std::path::{Path, PathBuf};

use serde_json::json;
use temps_identity::recovery::RecoverySecret;
use temps_project::text_file;
use temps_wire::backup::{Backup, BackupSummary};

pub(super) use self::destinations::{BucketArgs, note_bucket_in_endpoint};
pub use self::recover::{RecoverArgs, RecoveryRequest, recover};
pub(super) use self::save::download;
pub use self::search::{BackupSearch, Destination, FoundBackup};
use super::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::ConfirmArgs;
use crate::timeline::format_date;

#[derive(Clone, Debug, clap::Args)]
pub struct BackupsArgs {
    #[command(subcommand)]
    command: Option<BackupsCommand>,
}

impl BackupsArgs {
    pub(super) fn uses_cluster(&self) -> bool {
        !matches!(self.command, Some(BackupsCommand::Check { .. }))
    }
}

#[derive(Clone, Debug, clap::Subcommand)]
enum BackupsCommand {
    /// Save a cluster backup to a file
    #[command(
        after_help = "A backup contains all projects, settings, secrets, users and certificates. Images, logs and volumes\n\
        are not included. A backup can only be decrypted with the recovery key (`temps cluster recovery-key`).\n\n\
        Examples:\n  temps backups save cluster.age\n  temps backups save - | ssh backup@nas 'cat > temps-$(date +%F).age'"
    )]
    Save {
        /// Output file; - for stdout
        file: PathBuf,
    },
    /// Back up everything to an S3 bucket or a directory, or change a destination
    Add(Box<destinations::AddArgs>),
    /// Make another destination the default for volumes, images and new databases
    #[command(
        after_help = "The first destination that works is the default without this command. Volumes and databases that name\n\
        a destination keep it. The key of a bucket must be allowed to read, list, write and delete.\n\n\
        Example:\n  temps backups protect offsite"
    )]
    #[command(arg = ConfirmArgs::ignored())]
    Protect {
        /// The destination name
        name: String,
    },
    /// List backup destinations, and the data that a failure would lose right now (the default)
    #[command(visible_alias = "ls")]
    List,
    /// Save a backup to a destination now, and wait for the result
    Run {
        /// The destination name
        name: String,
    },
    /// Remove a backup destination that nothing uses; existing backups are kept
    #[command(visible_alias = "remove")]
    #[command(arg = ConfirmArgs::ignored())]
    Rm {
        /// The destination name
        name: String,
        #[command(flatten)]
        abandon: destinations::AbandonArgs,
    },
    /// Check that a backup is intact and belongs to the same cluster as the recovery key, and show its
    /// contents
    #[command(
        after_help = "Nothing is sent to the cluster.\n\nExample:\n  temps backups check cluster.age --key-file recovery.key"
    )]
    Check {
        /// The backup file
        file: PathBuf,
        /// File containing the recovery key
        #[arg(long, value_name = "FILE")]
        key_file: PathBuf,
    },
}

pub(super) async fn run(console: &mut Console, args: BackupsArgs) -> Result<Code, Failure> {
    match args.command.unwrap_or(BackupsCommand::List) {
        BackupsCommand::Save { file } => save::run(console, &file).await,
        BackupsCommand::Add(args) => destinations::add(console, *args).await,
        BackupsCommand::Protect { name } => destinations::protect(console, name).await,
        BackupsCommand::List => destinations::list(console).await,
        BackupsCommand::Run { name } => destinations::run(console, name).await,
        BackupsCommand::Rm { name, abandon } => destinations::remove(console, name, abandon).await,
        BackupsCommand::Check { file, key_file } => check(console, &file, &key_file),
    }
}

fn check(console: &mut Console, file: &Path, key_file: &Path) -> Result<Code, Failure> {
    let key = read_recovery_key(&console.cwd.join(key_file))?;
    let bytes = console.read_file(file)?;
    // Only the full program restores backups, so only it has to prove that it can decode every record. That
    // decoder would add about 4 MB to the client.
    let backup = if cfg!(feature = "client") {
        BackupSummary::read(&bytes, &key)
    } else {
        Backup::read(&bytes, &key).map(BackupSummary::from)
    }
    .map_err(Failure::usage)?;
    let version = escape(&backup.program_version);
    let nodes: Vec<_> = backup.node_names.iter().map(|name| escape(name)).collect();
    let value = json!({
        "taken_ms": backup.created_at, "program": backup.program_version, "domain": backup.domain, "nodes": nodes,
        "projects": backup.project_count, "environments": backup.environment_count,
    });
    let created_at = format_date(backup.created_at, &console.screen.options.zone);
    let text = format!(
        "The backup is intact.\n\ntaken         {created_at}, by temps {version}\ndomain        {}\nmachines      {}\nprojects      {}\nenvironments  {}",
        escape(&backup.domain),
        nodes.join(", "),
        backup.project_count,
        backup.environment_count,
    );
    console.print_result(&value, &text)
}

pub(super) fn read_recovery_key(path: &Path) -> Result<RecoverySecret, Failure> {
    let name = escape(&path.display().to_string());
    let text =
        text_file::read(path).map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))?;
    text.parse().map_err(|error| Failure::usage(format!("{name}: {error}")))
}
