//! Lists the volumes that removed containers have left on the nodes, and lets an application take over their
//! data (`temps volumes adopt`).

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use temps_wire::client::Api;
use temps_wire::proto::{AdoptVolumeRequest, EnvironmentVolumes, KeptVolume};
use temps_wire::wording::volumes as wording;

use super::{Console, fetch_with_kept, parse_id, task};
use crate::exit::{Code, Failure};
use crate::json;
use crate::screen::{Table, escape};
use crate::settings::ConfirmArgs;
use crate::timeline::format_date;

#[derive(Clone, Debug, clap::Args)]
pub struct AdoptArgs {
    /// The ID of the removed container's volume, such as v3; see `temps volumes list`
    #[arg(value_name = "ID", value_parser = parse_id)]
    volume: u64,
    /// The volume in temps.toml that receives the data [default: the volume with the same path]
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Return as soon as the operation has started
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
}

pub(super) async fn adopt(console: &mut Console, args: AdoptArgs) -> Result<Code, Failure> {
    let client = console.client()?;
    let kept = fetch_with_kept(&client, "", "").await?.kept.into_iter().find(|kept| kept.id == args.volume);
    let kept = kept.ok_or_else(|| {
        Failure::other(format!("there is no kept volume v{}", args.volume)).help("see  temps volumes list")
    })?;
    let question = format!(
        "Restart the application with {}? What it has written to that volume so far stays only in the replaced volume.",
        describe(&kept)
    );
    let mode = console.settings.confirm_mode(args.consent);
    console.screen.confirm(&question, mode)?;
    let KeptVolume { id: volume, project, environment, .. } = kept;
    let request =
        AdoptVolumeRequest { project: project.clone(), volume, name: args.name.unwrap_or_default() };
    let started = client.send(&request, Api::adopt_volume).await?;
    let set = EnvironmentVolumes { project, environment, ..EnvironmentVolumes::default() };
    task::follow(console, &set, started.task, args.detach).await
}

pub(super) fn describe(KeptVolume { id, path, project, environment, node, .. }: &KeptVolume) -> String {
    escape(&format!("v{id} ({path} of {project} ({environment}) on {node})"))
}

/// Formats the list of volumes left by removed containers, which is printed after the volume table. Returns
/// an empty string if there are none.
pub(super) fn section(volumes: &[KeptVolume], zone: &TimeZone) -> String {
    if volumes.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new(["ID", "PROJECT", "ENVIRONMENT", "PATH", "FROM", "NODE", "SIZE", "STATE", "KEPT UNTIL"]);
    for kept in volumes {
        table.add_row([
            format!("v{}", kept.id),
            kept.project.clone(),
            kept.environment.clone(),
            kept.path.clone(),
            wording::origin(kept),
            kept.node.clone(),
            wording::kept_size(kept),
            kept.state.clone(),
            format_date(kept.expires_ms, zone),
        ]);
    }
    format!("\n\nKept from removed containers, for `temps volumes adopt ID`:\n{}", table.render())
}

pub(super) fn to_json(kept: &KeptVolume) -> Value {
    json!({
        "id": format!("v{}", kept.id),
        "project": kept.project,
        "environment": kept.environment,
        "path": kept.path,
        "node": kept.node,
        "bytes": kept.bytes,
        "state": kept.state,
        "process": json::text_or_null(&kept.process),
        "release": kept.release,
        "run_time_ms": kept.run_time_ms,
        "expires_at": json::time(Some(kept.expires_ms)),
        "docker_volume": kept.docker_volume,
    })
}
