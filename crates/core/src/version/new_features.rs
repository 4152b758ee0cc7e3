//! Finds what a command contains that the log format of version 0.17 cannot represent.
//!
//! The log schema test reports each new command, field or variant, which must then be added here.

use crate::command::{
    Access, Action, BackupCommand, CodeSignIn, Command, DatabaseRequest, DatabaseStep, Lifecycle,
    Observation, ProblemCommand, SecondFactorCommand, VolumeCommand,
};
use crate::databases::IN_CLUSTER;
use crate::model::{ClusterState, SessionKind, Source, Spec};

/// Names a setting of a release that version 0.17 would ignore.
#[must_use]
pub fn new_feature(source: &Source, spec: &Spec) -> Option<&'static str> {
    if matches!(source, Source::Build { options, .. } if !options.public_variables.is_empty()) {
        Some("a public variable in a build")
    } else {
        (spec.routes.public == Some(false)).then_some("`public = false`")
    }
}

/// Whether a command can be written only in the current format.
pub(super) fn is_required(state: &ClusterState, command: &Command) -> bool {
    match command {
        _ if command.basis().is_some() => true,
        Command::Upgrade
        | Command::Restart { .. }
        | Command::CreateEnvironment { .. }
        | Command::ChangeChannel(_)
        | Command::DownloadBackup
        | Command::Problems(ProblemCommand::BrokenPaths { .. } | ProblemCommand::NearMemoryLimit { .. })
        | Command::Access(Access::ChangePassword { .. })
        | Command::Volumes(VolumeCommand::Adopt { environment: Some(_), .. }) => true,
        Command::Access(
            Access::SignIn { kind, .. }
            | Access::SecondFactor(
                SecondFactorCommand::SignIn(CodeSignIn { kind, .. })
                | SecondFactorCommand::Enrol { sign_in: CodeSignIn { kind, .. }, .. },
            ),
        ) => *kind == SessionKind::Cli,
        Command::Deploy { source, spec, build_of, turn, .. } => {
            new_feature(source, spec).is_some()
                || build_of.is_some()
                || turn.is_some()
                || spec.routes.public.is_some()
                || spec.origin.is_some()
                || spec.commit.as_ref().is_some_and(|c| *c != c.clone().without_order())
        }
        Command::Plan { actions, .. } => actions.iter().any(is_new_action),
        Command::Report { observations, .. } => observations
            .iter()
            .any(|o| matches!(o, Observation::Instance { exit: Some(exit), .. } if exit.disk_full)),
        Command::Backups(BackupCommand::Attempted { outcome: Ok(backup), .. }) => backup.cannot_delete,
        // The older format would not record the choice to leave a database's backups in the cluster.
        Command::Database { name, request: DatabaseRequest::Update { changes, .. } } => {
            changes.destination.as_deref() == Some(IN_CLUSTER)
                && state.databases.values().any(|d| d.name == *name && d.settings.destination.is_none())
        }
        _ => false,
    }
}

/// Whether a command works better in the current format. In the older one, a deployment whose environment stops
/// during the watch period would count as a success.
pub(super) fn is_preferred(state: &ClusterState, command: &Command) -> bool {
    let Command::Lifecycle(Lifecycle::Stop { project, environment }) = command else { return false };
    state.environment(project, environment).is_some_and(|e| state.watched_deployment(e.id).is_some())
}

fn is_new_action(action: &Action) -> bool {
    use DatabaseStep::{FinishRemoval, Forget, MoveBackups, ReturnBackups};
    matches!(action, Action::Database { step: FinishRemoval | Forget | MoveBackups | ReturnBackups, .. })
        || matches!(action, Action::Excuse { .. })
}
