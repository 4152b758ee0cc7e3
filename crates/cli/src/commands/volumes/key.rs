//! Shows and changes the password of the volumes' backups.

use serde_json::json;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{
    RotateVolumeKeyRequest, ShowVolumeKeyRequest, VolumeKeyStatus, VolumeKeyStatusRequest,
};
use temps_wire::wording::volumes as wording;

use super::Console;
use super::task::POLL_INTERVAL;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::ConfirmArgs;
use crate::watch::wait_for_interrupt;

const HINT: &str = "the cluster continues by itself; check with  temps volumes rotate-key --status";

#[derive(Clone, Debug, clap::Args)]
pub struct RotateArgs {
    /// Show whether the last password change has reached all backups, without changing the password again
    #[arg(long)]
    status: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
}

pub(super) async fn show(console: &mut Console, id: Option<u64>) -> Result<Code, Failure> {
    let password = console.client()?.send(&ShowVolumeKeyRequest { id }, Api::show_volume_key).await?.password;
    console.print_result(&json!({ "password": password }), &password)
}

pub(super) async fn rotate(console: &mut Console, args: RotateArgs) -> Result<Code, Failure> {
    let client = console.client()?;
    if args.status {
        return report(console, &client.send(&VolumeKeyStatusRequest {}, Api::get_volume_key_status).await?);
    }
    let question = "Change the password of all backups of volumes? The current one will no longer open them.";
    console.confirm(question, args.consent)?;
    let id = client.send(&RotateVolumeKeyRequest {}, Api::rotate_volume_key).await?.id;
    console.screen.note("The backups are not encrypted again. If the password has leaked, also replace the keys of their buckets.");
    tokio::select! {
        () = wait_for_interrupt() => {
            console.screen.note(HINT);
            Ok(Code::Interrupted)
        }
        status = await_attempts(&client, id) => report(console, &status?),
    }
}

/// Waits until every backup location has either been updated with the new password or reported an error.
async fn await_attempts(client: &Client, id: u64) -> Result<VolumeKeyStatus, Failure> {
    loop {
        let status = client.send(&VolumeKeyStatusRequest {}, Api::get_volume_key_status).await?;
        if status.id >= id && status.pending.iter().all(|pending| !pending.problem.is_empty()) {
            return Ok(status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn report(console: &mut Console, VolumeKeyStatus { id, pending }: &VolumeKeyStatus) -> Result<Code, Failure> {
    let text = if *id == 0 {
        "The password has never been changed.".to_owned()
    } else if pending.is_empty() {
        format!("All backups of volumes have the password with the ID {id}. Print it with  temps volumes key")
    } else {
        pending.iter().map(|place| escape(&wording::pending_key(place))).collect::<Vec<_>>().join("\n")
    };
    let places: Vec<_> = pending.iter().map(|p| json!({ "place": p.place, "problem": p.problem })).collect();
    console.print_result(&json!({ "id": id, "pending": places }), &text)?;
    match pending.is_empty() {
        true => Ok(Code::Success),
        false => Err(Failure::other("the new password has not reached all backups yet").help(HINT)),
    }
}
