//! Finds what depends on a backup destination, so that it is not removed or pointed elsewhere by accident.

use super::{images, is_application, is_stored_in};
use crate::model::{ClusterState, Database, VolumeSet};
use crate::releasing::Harm;
use crate::volumes;

/// The number of users that a refusal names.
const MAX_NAMED: usize = 8;

/// Returns the harm of removing the destination `name`, or of giving it another location. Returns `None` if
/// nothing uses the destination. The present backups of databases are not listed, because `apply` never lets
/// them be abandoned.
#[must_use]
pub fn harm_of_abandoning(state: &ClusterState, name: &str, accepted: &[String]) -> Option<Harm> {
    let mut users = users(state, name);
    if users.is_empty() {
        return None;
    }
    let others = users.split_off(users.len().min(MAX_NAMED)).len();
    users.extend((others > 0).then(|| format!("{others} more")));
    let text = format!(
        "The backup destination {name} is in use by {}. Their backups would stay where they are, but Temps could no longer restore them. To move to another place, add it under a new name, run `temps backups protect` with that name, and wait until `temps backups` shows that nothing would be lost.",
        users.join(", ")
    );
    let name = format!("abandon:{name}");
    Some(Harm { is_accepted: accepted.contains(&name), name, text })
}

fn users(state: &ClusterState, name: &str) -> Vec<String> {
    let Some(destination) = state.backup_destinations.get(name) else { return Vec::new() };
    let has_substitute = state.backup_destinations.iter().any(|(other, d)| other != name && d.is_working());
    let is_only_backup = destination.last.is_some() && !has_substitute;
    let uses_it = |set: &&VolumeSet| {
        set.backups.iter().any(|backup| is_stored_in(state, backup, name))
            || is_application(state, set) && volumes::rules(state, set).to.as_deref() == Some(name)
    };
    let volumes = state.volumes.values().filter(uses_it);
    let has_recovered_from_it = |d: &Database| d.former_repositories.iter().any(|r| r.destination == name);
    let recovered = state.databases.values().filter(|database| has_recovered_from_it(database));
    let moving = crate::databases::all(state).filter(|view| {
        view.store.previous_backups().is_some_and(|previous| previous.destination.as_deref() == Some(name))
    });
    let removed = crate::databases::removed::all(state).filter(|removed| {
        removed.database.settings.destination.as_deref() == Some(name)
            || has_recovered_from_it(&removed.database)
    });
    (is_only_backup.then(|| "the cluster's settings and secrets".to_owned()).into_iter())
        .chain((destination.is_default || images::depend_on(state, name)).then(|| "the images".to_owned()))
        .chain(volumes.map(|set| format!("the volumes of {} ({})", set.project, set.environment)))
        .chain(recovered.map(|database| format!("the database {} before its recovery", database.name)))
        .chain(
            moving
                .map(|view| format!("the database {} until its new place has a backup", view.database.name)),
        )
        .chain(removed.map(|removed| format!("the removed database {}", removed.reference())))
        .collect()
}
