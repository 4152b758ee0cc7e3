//! Log formats: every one is read, and only the current one and that of version 0.17 are written.
//!
//! A new cluster uses the current format. A cluster of version 0.17 keeps that version's format, so that it can
//! still be downgraded, until all nodes are upgraded and an admin uses a feature that 0.17 lacks. In an older
//! format, a node only replays the log, and the cluster's next change is the switch to the format of 0.17.
//!
//! The formats between the released ones come from development versions. Their constants remain, because entries
//! in those formats must still replay.

mod behavior;
mod new_features;
mod switch;

use crate::command::{Command, LOG_FORMAT, Rejection};
use crate::model::{ClusterState, Node};

pub use behavior::LogFormat;
pub use new_features::new_feature;
pub(crate) use switch::can_switch_to;
pub use switch::switch_before;

/// Log format of the first released version.
pub const FIRST_FORMAT: u16 = 6;
/// Adds stopping and removing environments, per-environment addresses, and wildcard domains.
pub const LIFECYCLE_FORMAT: u16 = 7;
/// Adds the recovery key and cluster recovery.
pub(crate) const RECOVERY_FORMAT: u16 = 8;
/// Adds secrets, registry credentials, scheduled backups and CA rotation. From this format on, nodes encrypt
/// their storage.
pub const SECRETS_FORMAT: u16 = 9;

/// Adds previews, connected repositories and certificates via DNS challenges.
pub const PREVIEWS_FORMAT: u16 = 10;

/// Adds internal host names for containers and the CPU architecture of nodes.
pub const NETWORK_FORMAT: u16 = 11;

/// Finished deployments store totals instead of per-node counters. Snapshots are compressed.
pub const COMPACT_FORMAT: u16 = 12;

/// Projects cannot take over each other's hosts. Branches cannot take over an existing non-preview
/// environment. Removing a project disconnects its repository. Retired secrets are removed from previews. A
/// restart rebuilds an image whose build secrets have changed.
pub const ISOLATION_FORMAT: u16 = 13;

/// Assets are archived, and edges report 4xx responses, missed assets and closed WebSockets.
pub const ASSETS_FORMAT: u16 = 14;

/// Nodes report their memory and which edges they can reach. Adds public addresses, reboots, rebalancing and
/// outage detection.
pub const MACHINES_FORMAT: u16 = 15;

/// Projects remember the refs that were pushed to them. Connected repositories record each failure. Adds GitHub Apps
/// and more options for routes and links.
pub const REFS_FORMAT: u16 = 16;

/// The first instance starts while its image is being stored. Deployments record the duration of each stage. Adds
/// `health.start_interval`. From this format on, nodes write version 2 of image manifests.
pub const TIMINGS_FORMAT: u16 = 17;

/// Adds scheduled jobs.
pub const JOBS_FORMAT: u16 = 18;

/// Volumes have records, backups, restores and moves.
pub const VOLUMES_FORMAT: u16 = 19;

/// Adds managed databases.
pub const DATABASES_FORMAT: u16 = 20;

/// The log format of version 0.16.
pub const FORMAT_0_16: u16 = 21;

/// The log format of version 0.17.
pub const FORMAT_0_17: u16 = 22;

/// The log format of version 0.18.
pub const FORMAT_0_18: u16 = 23;

/// The two ways to this version from one before 0.17.
pub const UPGRADE_REMEDY: &str = "upgrade every node to 0.17 and run `temps cluster upgrade` first, or stop all \
                                  servers and start this version on the same data";

/// The log formats of released versions. Neither their encoding nor the effect of their entries may change.
pub const RELEASED_FORMATS: &[u16] =
    &[FIRST_FORMAT, COMPACT_FORMAT, DATABASES_FORMAT, FORMAT_0_16, FORMAT_0_17];

/// The newest log format of each program version, keyed by (major, minor). A test checks that the current
/// version has a row.
const FORMATS_BY_VERSION: [((u32, u32), u16); 18] = [
    ((0, 1), FIRST_FORMAT),
    ((0, 2), LIFECYCLE_FORMAT),
    ((0, 3), RECOVERY_FORMAT),
    ((0, 4), SECRETS_FORMAT),
    ((0, 5), PREVIEWS_FORMAT),
    ((0, 6), NETWORK_FORMAT),
    ((0, 7), COMPACT_FORMAT),
    ((0, 8), ISOLATION_FORMAT),
    ((0, 9), ASSETS_FORMAT),
    ((0, 10), MACHINES_FORMAT),
    ((0, 11), REFS_FORMAT),
    ((0, 12), TIMINGS_FORMAT),
    ((0, 13), JOBS_FORMAT),
    ((0, 14), VOLUMES_FORMAT),
    ((0, 15), DATABASES_FORMAT),
    ((0, 16), FORMAT_0_16),
    ((0, 17), FORMAT_0_17),
    ((0, 18), FORMAT_0_18),
];

/// Returns the newest log format that a program version supports. Unknown versions are assumed to support the
/// current format.
#[must_use]
pub fn supported_by(program_version: &str) -> u16 {
    let row = major_minor(program_version)
        .and_then(|version| FORMATS_BY_VERSION.iter().find(|(row, _)| version <= *row));
    row.map_or(LOG_FORMAT, |(_, format)| *format)
}

#[must_use]
pub fn major_minor(program: &str) -> Option<(u32, u32)> {
    let mut numbers = program.split(['.', '-', '+']).map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[must_use]
pub fn current(state: &ClusterState) -> u16 {
    state.version.max(FIRST_FORMAT)
}

/// Returns the newest log format that all nodes support.
#[must_use]
pub fn supported_by_all(state: &ClusterState) -> u16 {
    state.nodes.values().map(|node| supported_by(&node.version)).min().unwrap_or(LOG_FORMAT)
}

/// Returns the log format in which to write a command. That is the cluster's format if it suffices.
///
/// # Errors
/// Fails if a node runs a version that does not support the command, or if the cluster's format is too old to run.
pub fn for_command(state: &ClusterState, command: &Command) -> Result<u16, Rejection> {
    let active_format = current(state);
    if active_format == LOG_FORMAT || matches!(command, Command::Init { .. }) {
        return Ok(LOG_FORMAT);
    }
    if !state.format().can_run() {
        return for_old_cluster(state, command);
    }
    let is_required = new_features::is_required(state, command);
    let old_nodes = nodes_before(state, LOG_FORMAT);
    if old_nodes.is_empty() && (is_required || new_features::is_preferred(state, command)) {
        return Ok(LOG_FORMAT);
    }
    if !is_required {
        return Ok(active_format);
    }
    Err(Rejection::Conflict {
        reason: format!(
            "these nodes run an older version of temps that does not support this operation: {}; upgrade them first",
            old_nodes.join(", ")
        ),
    })
}

/// Lets nodes record their versions, and switches to the format of version 0.17 once a majority can read it. With
/// fewer, the switch would stop the servers that the quorum needs. It does not wait for all, because a node may
/// be lost.
fn for_old_cluster(state: &ClusterState, command: &Command) -> Result<u16, Rejection> {
    let old_nodes = nodes_before(state, FORMAT_0_17);
    match command {
        Command::UpdateNode { .. } => Ok(current(state)),
        Command::Upgrade if old_nodes.len() * 2 < state.nodes.len() => Ok(FORMAT_0_17),
        _ => Err(Rejection::Conflict { reason: old_format_error(current(state)) }),
    }
}

/// Explains what to do with a cluster whose log format is older than that of version 0.17.
#[must_use]
pub fn old_format_error(format: u16) -> String {
    format!(
        "the cluster uses log format {format}, which this version of temps does not run; {UPGRADE_REMEDY}"
    )
}

/// Returns the names and versions of the nodes that cannot read `format`.
fn nodes_before(state: &ClusterState, format: u16) -> Vec<String> {
    let is_old = |node: &&Node| supported_by(&node.version) < format;
    state.nodes.values().filter(is_old).map(|node| format!("{} ({})", node.name, node.version)).collect()
}

/// Returns the log format to which [`Command::Upgrade`] would switch, if the nodes allow a newer one.
#[must_use]
pub fn pending_upgrade(state: &ClusterState) -> Option<u16> {
    for_command(state, &Command::Upgrade).ok().filter(|format| *format > current(state))
}

#[cfg(test)]
mod tests {
    use super::{FORMATS_BY_VERSION, RELEASED_FORMATS, major_minor, supported_by};
    use crate::command::LOG_FORMAT;

    #[test]
    fn maps_program_versions_to_log_formats() {
        assert_eq!(supported_by(env!("CARGO_PKG_VERSION")), LOG_FORMAT);
        assert_eq!(supported_by("0.1.0"), 6);
        assert_eq!(supported_by("0.1.7-rc1"), 6);
        assert_eq!(supported_by("0.2.0"), 7);
        assert_eq!(supported_by("0.3.0"), 8);
        assert_eq!(supported_by("0.4.2"), 9);
        assert_eq!(supported_by("0.5.0"), 10);
        assert_eq!(supported_by("0.6.0"), 11);
        assert_eq!(supported_by("0.7.0"), 12);
        assert_eq!(supported_by("0.15.0"), 20);
        assert_eq!(supported_by("0.16.0"), 21);
        assert_eq!(supported_by("0.17.0"), 22);
        assert_eq!(supported_by("1.4.0"), LOG_FORMAT);
    }

    #[test]
    fn only_one_log_format_is_unreleased() {
        assert!(LOG_FORMAT <= RELEASED_FORMATS.last().unwrap() + 1);
    }

    #[test]
    fn new_log_format_requires_new_program_version() {
        let this_version = major_minor(env!("CARGO_PKG_VERSION")).unwrap();
        assert_eq!(FORMATS_BY_VERSION.last(), Some(&(this_version, LOG_FORMAT)));
        assert!(FORMATS_BY_VERSION.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1));
    }
}
