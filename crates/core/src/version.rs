//! Chooses a log format that every node understands while two versions of Temps run side by side.
//!
//! A new cluster uses the newest format. A cluster created by an older version keeps that version's format,
//! so it can still be downgraded. The format changes once all nodes are upgraded and an admin uses a feature
//! that the older version lacks.
//!
//! Each released version of Temps has one format, and a cluster only ever switches to one of those formats.
//! The formats between them come from development versions. Their constants remain, because entries in those
//! formats must still replay.

mod behavior;
mod min_format;
mod release;
mod switch;

use crate::apply::{has_stale_build_secrets, retires_inherited_secret};
use crate::command::{Command, DatabaseRequest, LOG_FORMAT, Lifecycle, Rejection};
use crate::databases::IN_CLUSTER;
use crate::model::{ClusterState, NodeId, NodeStatus};
use crate::rollout::promotion::release_to_keep;
use crate::routing::{address, moved_domains, shared_hosts};

pub use behavior::LogFormat;
pub use release::{Feature, newest_feature};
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

/// Returns the first program version that supports a log format, as major and minor.
#[must_use]
pub fn first_supporting(format: u16) -> Option<(u32, u32)> {
    FORMATS_BY_VERSION.iter().find(|(_, newest_format)| *newest_format >= format).map(|(version, _)| *version)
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

/// Returns the log format in which to write a command. That is the cluster's current format if it suffices,
/// and otherwise the format of the newest Temps version that all nodes support.
///
/// # Errors
/// Fails if a node runs a version that does not support the command.
pub fn for_command(state: &ClusterState, command: &Command) -> Result<u16, Rejection> {
    if matches!(command, Command::Init { .. }) {
        return Ok(LOG_FORMAT);
    }
    let mut required_format = min_format::for_command(command);
    let active_format = current(state);
    if matches!(command, Command::Upgrade) && active_format < LOG_FORMAT {
        required_format = required_format.max(active_format + 1);
    }
    let mut removed_node = None;
    // With an older log format, the removed node's applications would restart elsewhere on empty volumes.
    if let Command::RemoveNode { node, force: true } = command
        && has_volumes(state, *node)
    {
        required_format = MACHINES_FORMAT;
        // A lost node cannot be upgraded, but it will never read another log entry, so its version is
        // ignored.
        removed_node =
            state.nodes.get(node).filter(|node| node.status == NodeStatus::Lost).map(|node| node.id);
    }
    // With an older log format, the command would report success but leave the secret in the previews.
    if active_format < ISOLATION_FORMAT
        && matches!(command, Command::SetSecrets(change) if retires_inherited_secret(state, change))
    {
        required_format = required_format.max(ISOLATION_FORMAT);
    }
    // Require log format 22 to promote a release that is already fully rolled out and is only being
    // monitored. Older formats refuse such a promotion.
    if matches!(command, Command::Promote { deployment, .. } if release_to_keep(state, *deployment).is_some())
    {
        required_format = required_format.max(FORMAT_0_17);
    }
    // With an older log format, the choice to leave a database's backups in the cluster would not be recorded.
    if let Command::Database { name, request: DatabaseRequest::Update { changes, .. } } = command
        && changes.destination.as_deref() == Some(IN_CLUSTER)
        && state.databases.values().any(|d| d.name == *name && d.settings.destination.is_none())
    {
        required_format = required_format.max(FORMAT_0_18);
    }
    let desired_format = required_format.max(preferred_format(state, command));
    if desired_format <= active_format {
        return Ok(active_format);
    }
    let nodes = || state.nodes.values().filter(|node| Some(node.id) != removed_node);
    let available_format = nodes().map(|node| release_format(&node.version)).min().unwrap_or(LOG_FORMAT);
    if required_format <= active_format {
        return Ok(if desired_format <= available_format { available_format } else { active_format });
    }
    if required_format <= available_format {
        return Ok(available_format);
    }
    let old_nodes = nodes().filter(|node| release_format(&node.version) < required_format);
    let names: Vec<_> = old_nodes.map(|node| format!("{} ({})", node.name, node.version)).collect();
    Err(Rejection::Conflict {
        reason: format!(
            "these nodes run an older version of temps that does not support this operation: {}; upgrade them first",
            names.join(", ")
        ),
    })
}

/// Returns the log format to which [`Command::Upgrade`] would switch, if the nodes allow a newer one.
#[must_use]
pub fn pending_upgrade(state: &ClusterState) -> Option<u16> {
    for_command(state, &Command::Upgrade).ok().filter(|format| *format > current(state))
}

/// Returns the newest log format that a Temps version supports. Only the released formats and this build's
/// format are considered.
fn release_format(program_version: &str) -> u16 {
    let supported = supported_by(program_version);
    let mut formats = RELEASED_FORMATS.iter().copied().chain([LOG_FORMAT]);
    formats.rfind(|format| *format <= supported).unwrap_or(FIRST_FORMAT)
}

/// Returns a newer log format if the command works better in that format, and otherwise the cluster's format.
/// The newer format is optional: it is used only if all nodes support it.
fn preferred_format(state: &ClusterState, command: &Command) -> u16 {
    let active_format = current(state);
    // With an older log format, the drain would be refused.
    if active_format < VOLUMES_FORMAT
        && matches!(command, Command::DrainNode { node } if has_volumes(state, *node))
    {
        VOLUMES_FORMAT
    } else if active_format < ISOLATION_FORMAT && needs_isolation_format(state, command) {
        ISOLATION_FORMAT
    } else if active_format < LIFECYCLE_FORMAT && prefers_lifecycle_format(state, command) {
        LIFECYCLE_FORMAT
    } else if let Command::Lifecycle(Lifecycle::Stop { project, environment }) = command
        && state.environment(project, environment).is_some_and(|e| state.watched_deployment(e.id).is_some())
    {
        // With an older log format, the deployment that is being watched would count as a success.
        FORMAT_0_18
    } else {
        active_format
    }
}

fn has_volumes(state: &ClusterState, node: NodeId) -> bool {
    state.environments.values().any(|environment| environment.volume_node == Some(node))
}

/// Whether a command is affected by the security fixes in log format [`ISOLATION_FORMAT`]. Such a command
/// switches the cluster to a newer format if all nodes support that format. Closing the security holes
/// matters more than being able to downgrade.
fn needs_isolation_format(state: &ClusterState, command: &Command) -> bool {
    let has_overlapping_host =
        |project: &str, spec| shared_hosts::overlapping_hosts(state, project, spec).next().is_some();
    if let Command::Deploy { project, environment, spec, .. } = command {
        let existing = state.environment(project, environment);
        let replaces_non_preview =
            spec.preview.is_some() && existing.is_some_and(|existing| existing.preview.is_none());
        replaces_non_preview || has_overlapping_host(project, spec)
    } else if let Command::AddDomain { project, name, .. } = command {
        !shared_hosts::HostClaims::new(state).affected_environments(project, name, "/").is_empty()
    } else if let Command::Rollback { project, environment, .. } = command {
        let existing = state.environment(project, environment);
        existing.is_some_and(|e| {
            state.releases.in_group(e.id).any(|release| has_overlapping_host(project, &release.spec))
        })
    } else if let Command::Redeploy { deployment, .. } = command {
        let release = state.release(state.deployments.get(deployment).map(|d| d.to));
        release.zip(state.project_of(*deployment)).is_some_and(|(release, project)| {
            has_overlapping_host(project, &release.spec) || has_stale_build_secrets(state, release)
        })
    } else if let Command::Lifecycle(Lifecycle::Remove { project, environment: None }) = command {
        state.project(project).is_some_and(|project| state.repositories.contains_key(&project.id))
    } else {
        false
    }
}

/// Whether a command exists in all log formats but behaves better in [`LIFECYCLE_FORMAT`] and later.
fn prefers_lifecycle_format(state: &ClusterState, command: &Command) -> bool {
    let has_unique_label =
        |project: &str, environment: &str| address::has_unique_label(state, project, environment);
    match command {
        Command::Deploy { project, environment, .. }
        | Command::SetVariables { project, environment, .. }
        | Command::AddDomain { project, environment, .. } => !has_unique_label(project, environment),
        Command::SetSettings(change) => !has_unique_label(&change.project, &change.environment),
        Command::Rollback { project, environment, .. } => {
            let environment = state.environment(project, environment);
            environment.is_some_and(|e| moved_domains::has_moved_domains(state, e))
        }
        _ => false,
    }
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
