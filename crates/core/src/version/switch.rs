//! Decides whether a command that needs a newer log format may switch the cluster to that format.
//!
//! Only cluster-wide admins and the cluster itself may switch, because a switch prevents a downgrade and
//! affects every project. The leader writes a separate [`Command::Upgrade`] before the command, so that the
//! switch appears in the audit log.

use super::current;
use crate::apply::apply;
use crate::audit::parse_actor;
use crate::command::{Command, Entry, Outcome, Rejection};
use crate::model::{ClusterState, Role};

/// Returns the [`Command::Upgrade`] entry that must be written before `entry` to switch the log format.
/// Returns `None` if no separate switch is needed.
///
/// # Errors
/// Fails if the entry's actor may not switch the format, if the entry deploys a preview, or if the command
/// would be refused after the switch.
pub fn switch_before(state: &ClusterState, entry: &Entry) -> Result<Option<Entry>, Rejection> {
    let active_format = current(state);
    // A node asks only for the switch from a format that it cannot run, and may not have seen that switch yet.
    if entry.command == Command::Upgrade && entry.actor.starts_with("node ") && state.format().can_run() {
        return Err(Rejection::Conflict {
            reason: format!("the cluster already uses log format {active_format}"),
        });
    }
    if entry.version <= active_format || matches!(entry.command, Command::Init { .. } | Command::Upgrade) {
        return Ok(None);
    }
    let is_preview = matches!(&entry.command, Command::Deploy { spec, .. } if spec.preview.is_some());
    if is_preview || !may_switch(state, parse_actor(&entry.actor).0) {
        return Err(Rejection::Conflict {
            reason: format!(
                "this needs log format {}, but the cluster still uses format {active_format}, so that it can be \
                 downgraded; an admin of the cluster must first run `temps cluster upgrade`",
                entry.version
            ),
        });
    }
    // Try the command on a copy of the state first, so that a refused command does not switch the format.
    // Even a refused entry in the new format would keep older versions from reading the log.
    if let Outcome::Rejected(rejection) = apply(&mut state.clone(), state.index + 1, entry).outcome {
        return Err(rejection);
    }
    let Entry { version, clock, wall_time, .. } = *entry;
    Ok(Some(Entry {
        version,
        clock,
        wall_time,
        key: None,
        actor: entry.actor.clone(),
        command: Command::Upgrade,
    }))
}

/// Whether a command by `actor` could switch the cluster to `format` now.
pub(crate) fn can_switch_to(state: &ClusterState, actor: &str, format: u16) -> bool {
    super::supported_by_all(state) >= format && may_switch(state, parse_actor(actor).0)
}

/// Whether the actor may switch the log format. Cluster-wide admins may, and so may the planner and the nodes.
fn may_switch(state: &ClusterState, actor: &str) -> bool {
    match state.grant_of(actor) {
        Some(grant) => grant.global_role() == Some(Role::Admin),
        None => actor == "planner" || actor.starts_with("node "),
    }
}
