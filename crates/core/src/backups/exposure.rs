//! Computes which data would be lost if one machine, or all machines, failed now.

use super::{
    destination_for_databases, images, is_application, is_permanent, is_stored_in, opens_database,
    opens_volumes, saved_contents,
};
use crate::container_data::{self, DataAtRisk};
use crate::databases::{self, DatabaseView};
use crate::model::{
    BackupMove, BackupPlace, ClusterState, DatabasePart, Environment, Millis, VolumeBackup, VolumeSet,
};
use crate::nodes::drain::{display_name, releases_only_on};
use crate::volumes;
use crate::workload::Workload;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Nothing,
    /// The writes made in about this many milliseconds before the failure are lost.
    Last(Millis),
    /// The writes made after this wall-clock time are lost.
    Since(Millis),
    Everything,
}

crate::named_enum! {
    /// The kinds of data that a cluster can lose.
    pub enum DataKind {
        Settings = "settings",
        Images = "images",
        Volumes = "volumes",
        Database = "database",
        /// Data that applications have written outside their volumes.
        Containers = "containers",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exposure {
    pub kind: DataKind,
    pub subject: String,
    /// The loss if one machine fails, in the worst case.
    pub one_machine: Loss,
    pub all_machines: Loss,
    /// Advice on protecting the data. Set only if losing every machine would lose all of the data.
    pub advice: Option<Advice>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    pub text: String,
    /// Whether the data stays unprotected until a user acts. It is false while Temps works on the first backup,
    /// which becomes a problem when it fails or is overdue, and if a user has turned the protection off.
    pub is_needed: bool,
}

impl Advice {
    fn needed(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_needed: true }
    }

    fn optional(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_needed: false }
    }
}

/// Lists all permanent data. Previews and their databases are left out.
#[must_use]
pub fn all(state: &ClusterState) -> Vec<Exposure> {
    let sets =
        state.volumes.values().filter(|set| is_application(state, set) && set.current().next().is_some());
    let databases = databases::all(state).filter(|view| is_permanent(view.database));
    let mut exposures: Vec<_> = [of_settings(state)]
        .into_iter()
        .chain(of_images(state))
        .chain(sets.map(|set| of_volumes(state, set)))
        .chain(databases.map(of_database))
        .chain(container_data::at_risk(state).into_iter().map(of_containers))
        .collect();
    for exposure in &mut exposures {
        if state.nodes.len() == 1 {
            exposure.one_machine = exposure.all_machines;
        }
        exposure.advice.take_if(|_| exposure.all_machines != Loss::Everything);
    }
    exposures
}

fn loss_after(saved_at: Option<Millis>) -> Loss {
    saved_at.map_or(Loss::Everything, Loss::Since)
}

fn of_settings(state: &ClusterState) -> Exposure {
    let readable = state.backup_destinations.iter().filter_map(|(name, destination)| {
        let (backup, key) = (destination.last.as_ref()?, state.recovery_key.as_ref()?);
        let is_from_older_format = backup.contents.is_none() && backup.taken_at >= key.set_at;
        (is_from_older_format || saved_contents(state, name).is_some()).then_some(backup)
    });
    let advice = match state.backup_destinations.keys().next() {
        Some(name) => awaited_cluster_backup(name),
        None => first_steps(state),
    };
    Exposure {
        kind: DataKind::Settings,
        subject: "projects, secrets, domains and people".to_owned(),
        one_machine: Loss::Nothing,
        all_machines: loss_after(readable.map(|backup| backup.taken_at).max()),
        advice: Some(advice),
    }
}

/// Returns the exposure of the images. That is a single row if all images, or none, are saved off-site. If
/// only some are saved, each environment with unsaved images gets its own row.
fn of_images(state: &ClusterState) -> Vec<Exposure> {
    let single_copies = state.nodes.keys().flat_map(|node| releases_only_on(state, *node));
    let endangered: Vec<_> =
        single_copies.filter_map(|id| Some(state.releases.get(&id)?.environment)).collect();
    let loss = |is_lost| if is_lost { Loss::Everything } else { Loss::Nothing };
    let row = |subject: String, environments: &[&Environment], advice: Option<Advice>| Exposure {
        kind: DataKind::Images,
        subject,
        one_machine: loss(environments.iter().any(|e| endangered.contains(&e.id))),
        all_machines: loss(advice.is_some()),
        advice,
    };
    let advice = |environment: &Environment| match images::destinations_of(state, environment).first() {
        _ if state.live_release(environment).is_some_and(|release| state.has_lost_artifact(release.id)) => {
            Advice::needed("deploy again, because no node has the image")
        }
        Some(name) if state.backup_destinations.get(name).is_some_and(|d| d.images.failure.is_some()) => {
            Advice::optional(format!("repair {name}, and run `temps backups run {name}`"))
        }
        Some(name) => Advice::optional(format!("wait for the upload to {name}")),
        None => protection_advice(state),
    };
    let (saved, unsaved): (Vec<_>, Vec<_>) = (state.environments.values())
        .filter(|e| images::is_recoverable(state, e) && state.live_release(e).is_some())
        .partition(|e| images::protectors(state, e).next().is_some());
    if saved.is_empty() || unsaved.is_empty() {
        let advice = unsaved.first().map(|e| advice(e));
        return vec![row("images and uploaded code".to_owned(), &[saved, unsaved].concat(), advice)];
    }
    let subject = |environment: &Environment| match Workload::of(state, environment).database() {
        Some(database) => format!("the image of the database {}", database.name),
        None => format!("the newest images of {}", display_name(state, Some(environment))),
    };
    let rows = unsaved.into_iter().map(|e| row(subject(e), &[e], Some(advice(e))));
    rows.chain([row("other images and uploaded code".to_owned(), &saved, None)]).collect()
}

fn of_volumes(state: &ClusterState, set: &VolumeSet) -> Exposure {
    let own_place = volumes::node_of(state, set).map(BackupPlace::Node);
    let is_usable = |backup: &&VolumeBackup| {
        let is_stored = match &backup.place {
            BackupPlace::Node(node) => volumes::is_up(state, *node),
            BackupPlace::Destination(name) => is_stored_in(state, backup, name),
        };
        let mut used_volumes = set.current().filter(|volume| volumes::is_in_use(state, set, volume));
        is_stored && used_volumes.all(|volume| backup.snapshot.volumes.contains(&volume.name))
    };
    let complete = || set.backups.iter().filter(is_usable);
    let elsewhere = complete().find(|backup| Some(&backup.place) != own_place.as_ref());
    let (rules, flags) = (volumes::rules(state, set), crate::text::flags(&set.project, &set.environment));
    // A former destination does not count, so that this row tells when it can be removed.
    let protects =
        |name: &String| rules.to.as_ref().is_none_or(|to| to == name) && opens_volumes(state, set, name);
    let offsite =
        complete().find(|backup| matches!(&backup.place, BackupPlace::Destination(name) if protects(name)));
    let advice = match rules.to {
        None => protection_advice(state),
        Some(name) if complete().any(|backup| backup.place == BackupPlace::Destination(name.clone())) => {
            awaited_cluster_backup(&name)
        }
        Some(_) if rules.enabled => {
            Advice::optional(format!("wait for the next backup, or run `temps volumes backup {flags}`"))
        }
        Some(_) if !set.current().any(|volume| volumes::is_in_use(state, set, volume)) => {
            Advice::needed(format!(
                "no release mounts them; run `temps volumes backup {flags}`, or delete them with `temps volumes rm`"
            ))
        }
        Some(_) => Advice::optional(format!(
            "set `enabled = true` under [backup] and deploy, or run `temps volumes backup {flags}`"
        )),
    };
    Exposure {
        kind: DataKind::Volumes,
        subject: format!("the volumes of {} ({})", set.project, set.environment),
        one_machine: loss_after(elsewhere.map(|backup| backup.snapshot.taken_at)),
        all_machines: loss_after(offsite.map(|backup| backup.snapshot.taken_at)),
        advice: Some(advice),
    }
}

fn of_database(view: DatabaseView<'_>) -> Exposure {
    let state = view.state;
    let database = view.database;
    let name = &view.database.name;
    let archived_until = view
        .store
        .restorable_span()
        .map(|(_, until)| until)
        .filter(|_| !view.is_outdated(DatabasePart::Backups));
    let repository_node = view.environment(DatabasePart::Backups).and_then(|e| e.volume_node);
    let primary_node = database.last_primary.and_then(|id| database.copies.get(&id)).map(|copy| copy.node);
    let is_archived_elsewhere = database.settings.destination.is_some()
        || repository_node != primary_node && repository_node.is_some_and(|node| volumes::is_up(state, node));
    let one_machine = match database.primary().and(database.synchronous_standby()) {
        Some(_) if database.is_postgres() => Loss::Nothing,
        Some(_) => Loss::Last(databases::valkey::MAX_SILENCE),
        None => loss_after(archived_until.filter(|_| is_archived_elsewhere)),
    };
    let recovered_to =
        || Some(view.unreplaced_repository()?.archive.until).max(database.origin.as_ref()?.target);
    let advice = match &database.settings.destination {
        Some(destination) if archived_until.is_some() => awaited_cluster_backup(destination),
        Some(_) => Advice::optional(format!("wait for its first backup; see `temps databases show {name}`")),
        None => advice_for_backups_in_cluster(view),
    };
    Exposure {
        kind: DataKind::Database,
        subject: format!("the database {name}"),
        one_machine,
        all_machines: loss_after(
            archived_until.filter(|_| opens_database(state, database)).or_else(recovered_to),
        ),
        advice: Some(advice),
    }
}

fn advice_for_backups_in_cluster(view: DatabaseView<'_>) -> Advice {
    let (state, name) = (view.state, &view.database.name);
    if let Some(destination) = view.awaited_destination() {
        return Advice::optional(format!("wait until its backups have moved to {destination}"));
    }
    let bucket = destination_for_databases(state).map_or("NAME", String::as_str);
    let update = format!("run `temps databases update {name} --backups-to {bucket}`");
    match &view.store.backup_move {
        _ if view.database.settings.keeps_backups_in_cluster => Advice::optional(update),
        Some(BackupMove::Failed { reason, .. }) => Advice::needed(format!(
            "make the bucket work for the database's containers, and run `temps backups run {bucket}`. Its backups have returned to the cluster, because {}",
            reason.as_deref().unwrap_or("its WAL could not be archived in the bucket")
        )),
        Some(BackupMove::Undecided) if destination_for_databases(state).is_some() => {
            Advice::needed(format!("{update}, or confirm with `--backups-to cluster` that they stay there"))
        }
        _ if destination_for_databases(state).is_some() => Advice::needed(update),
        _ if state.backup_destinations.values().all(|d| d.target.holds_databases()) => {
            protection_advice(state)
        }
        _ => Advice::needed("add a bucket that has an https:// endpoint with `temps backups add`"),
    }
}

fn of_containers(DataAtRisk { subject, advice }: DataAtRisk) -> Exposure {
    let (one_machine, all_machines) = (Loss::Everything, Loss::Everything);
    let advice = Some(Advice::needed(advice));
    Exposure { kind: DataKind::Containers, subject, one_machine, all_machines, advice }
}

fn first_steps(state: &ClusterState) -> Advice {
    let key = if state.recovery_key.is_none() { "`temps cluster recovery-key` and " } else { "" };
    Advice::needed(format!("run {key}`temps backups add`"))
}

/// Says how to get a working destination.
fn protection_advice(state: &ClusterState) -> Advice {
    let readable = state.backup_destinations.iter().find(|(_, destination)| !destination.is_write_only);
    match readable {
        None if state.backup_destinations.is_empty() => first_steps(state),
        None => Advice::needed("add a destination that is not write-only with `temps backups add`"),
        Some(_) if !state.format().protects_by_default() => Advice::needed("run `temps cluster upgrade`"),
        Some((name, destination)) if destination.last.is_none() && destination.failure.is_none() => {
            awaited_cluster_backup(name)
        }
        Some((name, d)) if d.failure.is_none() && d.last.as_ref().is_some_and(|last| last.cannot_delete) => {
            if d.due_at <= state.clock {
                return Advice::optional(format!("wait for the next backup to {name}"));
            }
            Advice::needed(format!("allow the key of {name} to delete, and run `temps backups run {name}`"))
        }
        Some((name, _)) => Advice::needed(format!("repair {name}, and run `temps backups run {name}`")),
    }
}

fn awaited_cluster_backup(destination: &str) -> Advice {
    Advice::optional(format!(
        "wait for the cluster's backup to {destination}, or run `temps backups run {destination}`"
    ))
}
