//! `temps cluster recovery-key`: generates the key that decrypts backups.

use std::path::{Path, PathBuf};

use serde_json::json;
use temps_identity::recovery::RecoverySecret;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{ClusterStatusRequest, SetRecoveryKeyRequest};

use super::read_recovery_key;
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::output_file::{self, Content};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Settings};

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "The cluster only stores the public key. Store the recovery key outside the cluster, such as in a\n\
    password manager or on paper. Anyone with the key and a backup can read all of the cluster's secrets.\n\n\
    A new key applies to future backups; existing backups still need the old key.\n\n\
    Examples:\n  temps cluster recovery-key\n  temps cluster recovery-key --file recovery.key"
)]
pub struct RecoveryKeyArgs {
    /// Write the key to a new file instead of showing it
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    consent: ConfirmArgs,
}

pub(in crate::commands) async fn run(console: &mut Console, args: RecoveryKeyArgs) -> Result<Code, Failure> {
    let client = console.client()?;
    let status = client.send(&ClusterStatusRequest {}, Api::cluster_status).await?;
    if let Some(existing_key) = &status.recovery_key {
        let question = format!(
            "The cluster already has a recovery key, created by {}. Use a new key for future backups?",
            escape(&existing_key.by)
        );
        console.confirm(&question, args.consent)?;
    }
    let key = RecoverySecret::random();
    match &args.file {
        Some(file) => write_key_file(&console.cwd.join(file), &key)?,
        None => show_and_confirm(console, &key)?,
    }
    set_key(&client, &key).await?;
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "recipient": key.recipient(), "file": args.file }))?;
    } else {
        let location =
            args.file.map(|file| format!(" The key is in {}.", escape(&file.display().to_string())));
        console.screen.print(&format!(
            "Backups are encrypted with this key from now on.{}",
            location.unwrap_or_default()
        ))?;
        console.screen.note(
            "Schedule backups with  temps backups add, or save one with  temps backups save cluster.age",
        );
    }
    Ok(Code::Success)
}

pub(in crate::commands) fn default_file(settings: &Settings, name: &str) -> PathBuf {
    settings.paths.config.with_file_name(format!("recovery-{name}.key"))
}

/// Creates the cluster's recovery key if it has none, and returns whether it did. If `file` already exists,
/// its key is reused, because an interrupted run of the command may have written it.
pub(in crate::commands) async fn create_if_missing(
    console: &mut Console,
    file: &Path,
) -> Result<bool, Failure> {
    let client = console.client()?;
    if client.send(&ClusterStatusRequest {}, Api::cluster_status).await?.recovery_key.is_some() {
        return Ok(false);
    }
    console.screen.note(&format!("Saving the recovery key in {}", escape(&file.display().to_string())));
    if !file.exists() {
        write_key_file(file, &RecoverySecret::random())?;
    }
    set_key(&client, &read_recovery_key(file)?).await?;
    Ok(true)
}

/// Sends the recovery key's age recipient and verifying key to the cluster. The private key is not sent.
async fn set_key(client: &Client, key: &RecoverySecret) -> Result<(), Failure> {
    let request = SetRecoveryKeyRequest { recipient: key.recipient(), verifier: key.verifying_key() };
    client.send(&request, Api::set_recovery_key).await?;
    Ok(())
}

/// Shows the key and requires the user to type or paste it back, because backups are useless if the key was
/// not saved.
fn show_and_confirm(console: &mut Console, key: &RecoverySecret) -> Result<(), Failure> {
    if !console.screen.options.is_tty.stdin || console.screen.is_json() {
        return Err(Failure::usage("a terminal is required to show and confirm the key")
            .help("write the key to a file instead:  temps cluster recovery-key --file recovery.key"));
    }
    console.screen.note(&format!("The recovery key, which is shown only once:\n\n  {}\n", key.reveal()));
    let input =
        console.screen.prompt_for_secret("Save the key, then type or paste it to confirm (not shown):")?;
    if input.trim().parse() == Ok(key.clone()) {
        return Ok(());
    }
    Err(Failure::other("the entered key does not match the recovery key shown above; nothing was changed"))
}

fn write_key_file(path: &Path, key: &RecoverySecret) -> Result<(), Failure> {
    let text = format!(
        "# The recovery key of a temps cluster. To bring the cluster back: temps cluster create MACHINE... --recover --backups DESTINATION --key-file THIS_FILE\n\
         # public key: {}\n{}\n",
        key.recipient(),
        key.reveal()
    );
    output_file::write(path, Content::Secret, text.as_bytes())
}
