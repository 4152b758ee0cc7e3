//! The file names of the cluster's scheduled backups. Sorting the names sorts the backups by time.

use jiff::Timestamp;
use temps_core::model::Millis;

use crate::{Error, ObjectStore, StoredObject};

pub const PREFIX: &str = "temps-";
const SUFFIX: &str = ".age";
const CLUSTER_MARK: char = '_';
const ERA_MARK: &str = "-recovery";

/// Returns the file name for a backup in a destination, which other clusters may use too. `cluster` is the
/// cluster's ID, which a recovery keeps. `era` is the number of recoveries so far. It is part of the name so
/// that the cluster's backups can be distinguished from those of its old machines, which may come back after
/// a recovery and keep saving backups.
#[must_use]
pub fn name_with_cluster(taken_at: Millis, cluster: &str, era: u32) -> String {
    format_name(taken_at, &format!("{CLUSTER_MARK}{cluster}"), era)
}

/// Returns a name without a cluster, as a node's local backups and all backups of 0.17 have it. It sorts before
/// the names of the same second that have a cluster.
#[must_use]
pub fn name(taken_at: Millis, era: u32) -> String {
    format_name(taken_at, "", era)
}

fn format_name(taken_at: Millis, cluster: &str, era: u32) -> String {
    let timestamp =
        i64::try_from(taken_at).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
    let era = if era == 0 { String::new() } else { format!("{ERA_MARK}{era}") };
    format!("{PREFIX}{}{cluster}{era}{SUFFIX}", timestamp.strftime("%Y-%m-%dT%H%M%SZ"))
}

/// Returns whether the backup `name` is from the cluster that wrote `own`, or from one that it was recovered from.
#[must_use]
pub fn is_in_history_of(name: &str, own: &str) -> bool {
    cluster(name) == cluster(own) && era(name) <= era(own)
}

fn cluster(name: &str) -> Option<&str> {
    name.split_once(CLUSTER_MARK)?.1.split(['-', '.']).next()
}

/// Parses the era from a backup's name: the number of recoveries that preceded the backup.
#[must_use]
pub fn era(name: &str) -> u32 {
    let era = name.strip_suffix(SUFFIX).and_then(|stem| stem.rsplit_once(ERA_MARK));
    era.and_then(|(_, number)| number.parse().ok()).unwrap_or_default()
}

/// Returns the scheduled backups among `files`, oldest first. Omits files whose names have no timestamp, such
/// as `temps-backup.age`.
#[must_use]
pub fn select(mut files: Vec<StoredObject>) -> Vec<StoredObject> {
    files.retain(|StoredObject { name, .. }| {
        name.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('2') && rest.ends_with(SUFFIX))
    });
    files.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    files
}

/// Lists the names of the scheduled backups in a destination, oldest first.
///
/// # Errors
/// Fails if the destination is unavailable or rejects the request.
pub async fn list(store: &ObjectStore) -> Result<Vec<String>, Error> {
    Ok(select(store.list(PREFIX).await?).into_iter().map(|file| file.name).collect())
}
