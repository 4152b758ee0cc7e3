//! `temps volumes`: lists, backs up, restores, moves, adopts and removes volumes.

mod adopt;
mod kept;
mod key;
mod task;
mod view;

use std::collections::BTreeSet;

use serde_json::json;
use temps_core::text;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{
    EnvironmentVolumes, ListVolumesRequest, ListVolumesResponse, MoveVolumesRequest, RemoveVolumeRequest,
    RestoreVolumesRequest, VolumesRequest,
};
use temps_wire::states::VolumeState;
use temps_wire::wording::volumes as wording;

use super::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Filter, Owner, Target};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum VolumesCommand {
    /// List volumes, with their size, node and last backup
    #[command(visible_alias = "ls")]
    List(Filter),
    /// Show an application's volumes and their backups, and its recent backup, restore and move operations
    Show(Target),
    /// Back up an application's volumes now
    Backup(TaskArgs),
    /// Restore an application's volumes from a backup and restart it; the replaced volumes are not deleted
    Restore {
        /// The ID of a backup, from `temps volumes show` [default: the newest]
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
        /// The node to restore the volumes to [default: their current node, if it is available]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        #[command(flatten)]
        task: TaskArgs,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Move an application with its volumes to another node; the old volumes are kept
    Move {
        /// The new node [default: the one with the fewest instances]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        #[command(flatten)]
        task: TaskArgs,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Restart an application with the data of a replaced or unused volume, a removed project or a removed
    /// container. The application's current volumes are not deleted
    #[command(
        after_help = "Examples:\n  temps volumes adopt v1\n  temps volumes adopt v1 --into shop/production"
    )]
    Adopt(adopt::AdoptArgs),
    /// Cancel the running backup, restore or move
    Cancel(Target),
    /// Permanently delete volumes that are not in use
    #[command(visible_alias = "remove")]
    Rm {
        /// The volume IDs from `temps volumes list`, such as v3
        #[arg(value_name = "ID", required = true, value_parser = parse_id)]
        volumes: Vec<u64>,
        #[command(flatten)]
        owner: Owner,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Print the restic password of the volume backups
    Key {
        /// The ID of the password to print; the first password has ID 0 [default: the current password]
        #[arg(long, value_name = "ID")]
        id: Option<u64>,
    },
    /// Change the password of all volume backups
    RotateKey(key::RotateArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub struct TaskArgs {
    #[command(flatten)]
    target: Target,
    /// Return as soon as the operation has started
    #[arg(long)]
    detach: bool,
}

fn parse_id(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix('v').and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| "use an ID from `temps volumes list`, such as v3".to_owned())
}

pub(super) async fn run(console: &mut Console, command: VolumesCommand) -> Result<Code, Failure> {
    let client = console.client()?;
    match command {
        VolumesCommand::List(filter) => {
            let (project, environment) = console.filter(&filter)?;
            let ListVolumesResponse { environments: sets, kept } =
                fetch(&client, &project, &environment).await?;
            let text = view::volumes_table(&sets) + &kept::section(&kept, &console.screen.options.zone);
            let sets: Vec<_> = sets.iter().map(view::set_json).collect();
            let kept: Vec<_> = kept.iter().map(kept::to_json).collect();
            console.print_result(&json!({ "environments": sets, "kept": kept }), &text)
        }
        VolumesCommand::Show(target) => {
            let set = fetch_target(console, &target).await?;
            console
                .print_result(&view::set_json(&set), &view::describe_set(&set, &console.screen.options.zone))
        }
        VolumesCommand::Backup(args) => {
            let set = task::fetch_when_idle(console, &args.target).await?;
            let started = client.send(&request_for(&set), Api::back_up_volumes).await?;
            task::follow(console, &set, started.task, args.detach).await
        }
        VolumesCommand::Restore { backup, to, task, consent } => {
            restore(console, backup, to, &task, consent).await
        }
        VolumesCommand::Move { to, task, consent } => {
            let set = task::fetch_when_idle(console, &task.target).await?;
            let question =
                format!("Move {} off {}? While it moves, {}.", view::subject(&set), set.node, set.move_pause);
            console.confirm(&question, consent)?;
            let VolumesRequest { project, environment } = request_for(&set);
            let request = MoveVolumesRequest { project, environment, node: to.unwrap_or_default() };
            let started = client.send(&request, Api::move_volumes).await?;
            task::follow(console, &set, started.task, task.detach).await
        }
        VolumesCommand::Adopt(args) => adopt::run(console, args).await,
        VolumesCommand::Cancel(target) => {
            let set = fetch_target(console, &target).await?;
            let no_change = client.send(&request_for(&set), Api::cancel_volume_task).await?.no_change;
            let value =
                json!({ "project": set.project, "environment": set.environment, "no_change": no_change });
            let text = if no_change { "No backup, restore or move is running." } else { "Cancelled." };
            console.print_result(&value, text)
        }
        VolumesCommand::Rm { volumes, owner, consent } => remove(console, &volumes, &owner, consent).await,
        VolumesCommand::Key { id } => key::show(console, id).await,
        VolumesCommand::RotateKey(args) => key::rotate(console, args).await,
    }
}

/// Says how long a drain pauses the applications that have volumes on `node`.
pub(super) async fn announce_moves(console: &mut Console, node: &str) {
    let Ok(client) = console.client() else { return };
    let sets = fetch(&client, "", "").await.unwrap_or_default().environments;
    for set in sets.iter().filter(|set| set.node == node && !set.move_pause.is_empty()) {
        let size = text::bytes(set.volumes.iter().filter(|v| !v.replaced).filter_map(|v| v.bytes).sum());
        console.screen.note(&format!(
            "{} moves with its volumes ({size}): {}.",
            view::subject(set),
            escape(&set.move_pause)
        ));
    }
}

async fn restore(
    console: &mut Console,
    backup: Option<String>,
    node: Option<String>,
    args: &TaskArgs,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let set = task::fetch_when_idle(console, &args.target).await?;
    let mut backups = set.backups.iter().filter(|known| backup.as_ref().is_none_or(|id| *id == known.id));
    let source = match backups.next().filter(|known| known.available) {
        Some(known) => view::describe_backup(&known.id, known.taken_ms, &console.screen.options.zone),
        None => backup
            .as_ref()
            .map_or_else(|| "the newest backup".to_owned(), |id| format!("backup {}", escape(id))),
    };
    let question = format!(
        "Restart {} with {source}? {} for `temps volumes adopt`.",
        view::subject(&set),
        wording::RESTORE_LOSS
    );
    console.confirm(&question, consent)?;
    let VolumesRequest { project, environment } = request_for(&set);
    let request = RestoreVolumesRequest {
        project,
        environment,
        backup: backup.unwrap_or_default(),
        node: node.unwrap_or_default(),
    };
    let started = console.client()?.send(&request, Api::restore_volumes).await?;
    task::follow(console, &set, started.task, args.detach).await
}

async fn remove(
    console: &mut Console,
    ids: &[u64],
    owner: &Owner,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let client = console.client()?;
    let ListVolumesResponse { environments: sets, kept } = fetch(&client, "", "").await?;
    let mut requests = Vec::new();
    let mut descriptions = Vec::new();
    for id in ids.iter().collect::<BTreeSet<_>>() {
        if let Some(kept) = kept.iter().find(|kept| kept.id == *id) {
            console.check_owner(&format!("v{id}"), (&kept.project, &kept.environment), owner)?;
            requests.push(RemoveVolumeRequest { project: kept.project.clone(), volume: *id });
            descriptions.push(escape(&wording::describe_kept(kept)));
            continue;
        }
        let found =
            sets.iter().find_map(|set| Some((set, set.volumes.iter().find(|volume| volume.id == *id)?)));
        let (set, volume) = found.ok_or_else(|| {
            Failure::other(format!("there is no volume v{id}")).help("see  temps volumes list --all")
        })?;
        console.check_owner(&format!("v{id}"), (&set.project, &set.environment), owner)?;
        if volume.state() == Some(VolumeState::InUse) {
            let message = format!("{} uses v{id}; nothing was removed", view::subject(set));
            return Err(
                Failure::new(Code::Conflict, message).help("remove it from [volumes] and deploy first")
            );
        }
        requests.push(RemoveVolumeRequest { project: set.project.clone(), volume: *id });
        descriptions.push(escape(&wording::describe(set, volume)));
    }
    console.confirm(&format!("Permanently delete {}?", descriptions.join(", ")), consent)?;
    for (request, description) in requests.iter().zip(descriptions) {
        client.send(request, Api::remove_volume).await?;
        if !console.screen.is_json() {
            console.screen.print(&format!("Removed {description}."))?;
        }
    }
    if console.screen.is_json() {
        console.screen.print_json(
            &json!({ "removed": requests.iter().map(|r| format!("v{}", r.volume)).collect::<Vec<_>>() }),
        )?;
    }
    Ok(Code::Success)
}

fn request_for(set: &EnvironmentVolumes) -> VolumesRequest {
    VolumesRequest { project: set.project.clone(), environment: set.environment.clone() }
}

async fn fetch(client: &Client, project: &str, environment: &str) -> Result<ListVolumesResponse, Failure> {
    let request = ListVolumesRequest { project: project.to_owned(), environment: environment.to_owned() };
    Ok(client.send(&request, Api::list_volumes).await?)
}

async fn fetch_target(console: &mut Console, target: &Target) -> Result<EnvironmentVolumes, Failure> {
    let (project, environment) = console.target(target)?;
    let sets = fetch(&console.client()?, &project, &environment).await?.environments;
    sets.into_iter().find(|set| !set.removed).ok_or_else(|| {
        Failure::other(escape(&format!("{project} ({environment}) has no volumes")))
            .help("see  temps volumes list --all")
    })
}
