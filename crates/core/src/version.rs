//! Which log entries every node understands, while programs of two versions run side by side.
//!
//! A cluster begins with the newest version. One that an older program founded goes on in that one's version, so it can go
//! back to it, until all programs were replaced and somebody uses what the older one does not know.

mod since;

use crate::apply::{former_in_previews, is_built_with_other_secrets};
use crate::command::{Command, ENTRY_VERSION, Lifecycle, Rejection};
use crate::model::{ClusterState, NodeStatus};
use crate::{address, moved, shared_hosts};

/// Entries of the first release of the program.
pub(crate) const FIRST: u16 = 6;
/// Environments can be stopped and removed, have addresses of their own, and names below a wildcard.
pub const LIFECYCLE: u16 = 7;
/// A cluster has a recovery key, and can begin anew.
pub(crate) const RECOVERY: u16 = 8;
/// There are secrets, credentials for registries, backups on a schedule, and certificate authorities after the first. From here
/// on nodes encrypt what they store.
pub const SECRETS: u16 = 9;

/// There are previews, connected repositories, and certificates by records of DNS.
pub const PREVIEWS: u16 = 10;

/// Containers reach each other by host names, and nodes tell what processors they have.
pub const NETWORK: u16 = 11;

/// Of an ended deployment the cluster keeps sums in place of what each node counted. Snapshots are compressed.
pub const CONDENSED: u16 = 12;

/// Projects cannot take each other's hosts, nor branches a prepared environment. A removed project's repository is
/// disconnected, retired secrets leave previews, and a restart rebuilds an image whose build secrets have changed.
pub const ISOLATION: u16 = 13;

/// Assets are archived, and edges report 4xx responses, missed assets and closed WebSockets.
pub const ASSETS: u16 = 14;

/// Nodes report their memory and which edges they reach. There are public addresses, reboots, rebalancing and outages.
pub const MACHINES: u16 = 15;

/// The newest log format of each program, by major and minor version. A test requires a row for this program.
const PROGRAMS: [((u32, u32), u16); 10] = [
    ((0, 1), FIRST),
    ((0, 2), LIFECYCLE),
    ((0, 3), RECOVERY),
    ((0, 4), SECRETS),
    ((0, 5), PREVIEWS),
    ((0, 6), NETWORK),
    ((0, 7), CONDENSED),
    ((0, 8), ISOLATION),
    ((0, 9), ASSETS),
    ((0, 10), MACHINES),
];

/// The newest log format that a program of this version understands, as far as this one knows.
#[must_use]
pub fn known_by(program: &str) -> u16 {
    let row = major_minor(program).and_then(|version| PROGRAMS.iter().find(|(row, _)| version <= *row));
    row.map_or(ENTRY_VERSION, |(_, format)| *format)
}

fn major_minor(program: &str) -> Option<(u32, u32)> {
    let mut numbers = program.split(['.', '-', '+']).map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Which entries the log of a cluster has.
#[must_use]
pub fn current(state: &ClusterState) -> u16 {
    state.version.max(FIRST)
}

/// The newest entries that the programs of all nodes understand.
#[must_use]
pub fn known_by_all(state: &ClusterState) -> u16 {
    state.nodes.values().map(|node| known_by(&node.version)).min().unwrap_or(ENTRY_VERSION)
}

/// In which version a command is to be written now.
///
/// # Errors
/// A node runs a program that does not understand the command.
pub fn of_entry(state: &ClusterState, command: &Command) -> Result<u16, Rejection> {
    if matches!(command, Command::Found { .. }) {
        return Ok(ENTRY_VERSION);
    }
    let (mut needed, now) = (since::command(command), current(state));
    let mut leaving = None;
    // An older format would start the applications of that node elsewhere, on empty volumes.
    if let Command::RemoveNode { node, force: true } = command
        && state.environments.values().any(|environment| environment.home == Some(*node))
    {
        needed = MACHINES;
        // It cannot be upgraded, and reads no entry again.
        leaving = state.nodes.get(node).filter(|node| node.status == NodeStatus::Lost).map(|node| node.id);
    }
    let older =
        |than| state.nodes.values().filter(move |n| known_by(&n.version) < than && Some(n.id) != leaving);
    if now < ISOLATION {
        // An older format would report success, and leave the value in the previews.
        if matches!(command, Command::SetSecrets(change) if former_in_previews(state, change)) {
            needed = ISOLATION;
        }
        if older(ISOLATION).next().is_none() && differs_in_isolation(state, command) {
            return Ok(ISOLATION);
        }
    }
    if needed <= now {
        let better = now < LIFECYCLE && older(LIFECYCLE).next().is_none() && differs(state, command);
        return Ok(if better { LIFECYCLE } else { now });
    }
    let names: Vec<_> = older(needed).map(|n| format!("{} ({})", n.name, n.version)).collect();
    if names.is_empty() {
        return Ok(needed);
    }
    Err(Rejection::Conflict {
        why: format!(
            "these nodes run an older version of temps that does not know this: {}; upgrade them first",
            names.join(", ")
        ),
    })
}

/// Whether a command has another effect from [`ISOLATION`] on. The cluster then moves to that format at once, so that the
/// holes it closes do not stay open for the days in which a downgrade is possible.
fn differs_in_isolation(state: &ClusterState, command: &Command) -> bool {
    let is_contested = |project: &str, spec| shared_hosts::contested(state, project, spec).next().is_some();
    if let Command::Deploy { project, environment, spec, .. } = command {
        let known = state.environment(project, environment);
        let takes_over = spec.preview.is_some() && known.is_some_and(|known| known.preview.is_none());
        takes_over || is_contested(project, spec)
    } else if let Command::AddDomain { project, name, .. } = command {
        !shared_hosts::affected(state, project, name, "/").is_empty()
    } else if let Command::Rollback { project, environment, .. } = command {
        let known = state.environment(project, environment);
        known.is_some_and(|e| state.releases.of(e.id).any(|release| is_contested(project, &release.spec)))
    } else if let Command::Redeploy { deployment } = command {
        let release = state.release(state.deployments.get(deployment).map(|d| d.to));
        release.zip(state.project_of(*deployment)).is_some_and(|(release, project)| {
            is_contested(project, &release.spec) || is_built_with_other_secrets(state, release)
        })
    } else if let Command::Lifecycle(Lifecycle::Remove { project, environment: None }) = command {
        state.project(project).is_some_and(|project| state.repositories.contains_key(&project.id))
    } else {
        false
    }
}

/// Whether a command that any version understands does better from [`LIFECYCLE`] on.
fn differs(state: &ClusterState, command: &Command) -> bool {
    let settled = |project: &str, environment: &str| address::is_settled(state, project, environment);
    match command {
        Command::Deploy { project, environment, .. }
        | Command::SetVariables { project, environment, .. }
        | Command::AddDomain { project, environment, .. } => !settled(project, environment),
        Command::SetSettings(change) => !settled(&change.project, &change.environment),
        Command::Rollback { project, environment, .. } => {
            let environment = state.environment(project, environment);
            environment.is_some_and(|e| moved::any(state, e))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{PROGRAMS, known_by, major_minor};
    use crate::command::ENTRY_VERSION;

    #[test]
    fn this_program_knows_the_newest_entries_and_the_first_release_does_not() {
        assert_eq!(known_by(env!("CARGO_PKG_VERSION")), ENTRY_VERSION);
        assert_eq!(known_by("0.1.0"), 6);
        assert_eq!(known_by("0.1.7-rc1"), 6);
        assert_eq!(known_by("0.2.0"), 7);
        assert_eq!(known_by("0.3.0"), 8);
        assert_eq!(known_by("0.4.2"), 9);
        assert_eq!(known_by("0.5.0"), 10);
        assert_eq!(known_by("0.6.0"), 11);
        assert_eq!(known_by("0.7.0"), 12);
        assert_eq!(known_by("1.4.0"), ENTRY_VERSION);
    }

    #[test]
    fn a_new_log_format_needs_a_new_program_version_and_a_row() {
        let this = major_minor(env!("CARGO_PKG_VERSION")).unwrap();
        assert_eq!(PROGRAMS.last(), Some(&(this, ENTRY_VERSION)));
        assert!(PROGRAMS.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1));
    }
}
