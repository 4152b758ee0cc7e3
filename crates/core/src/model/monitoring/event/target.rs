//! Events about the choice of the release that should run, and about problems that block that release.

use serde::{Deserialize, Serialize};

use crate::model::{BrokenPath, Cause, DeploymentId, ErrorJump, NodeId, ReleaseId, TargetChange};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum TargetEvent {
    /// The planner has switched releases, because the current release failed after its deployment had ended.
    TargetChanged {
        from: ReleaseId,
        to: ReleaseId,
        change: TargetChange,
        cause: Cause,
    },
    /// A failed release is not rolled back. Either no other release is better, or it was deployed without
    /// automatic rollback (`no_rollback`).
    ReleaseKept {
        release: ReleaseId,
        #[serde(default, skip_serializing_if = "crate::model::is_default")]
        no_rollback: bool,
    },
    /// An operator has accepted a release before the end of its watch period or probation, so the release
    /// will not be rolled back automatically.
    ReleasePromoted {
        release: ReleaseId,
        actor: String,
    },
    /// A rollback changes the values of these variables and secrets.
    ValuesRestored {
        names: Vec<String>,
    },
    /// A rollback runs `release` instead of `original`. It is a copy of `original` in which the database URLs
    /// and secrets in `names` have their current values.
    LinksKept {
        original: ReleaseId,
        release: ReleaseId,
        names: Vec<String>,
    },
    /// A manual rollback had no instances to replace, because its target release was already live.
    AlreadyLive {
        release: ReleaseId,
    },
    /// One process serves again while another is still down.
    ProcessRecovered {
        process: String,
    },
    WorkerErrors {
        jump: ErrorJump,
    },
    /// A [wait](crate::waits) has become a problem. `lines` is the planner's description of the wait.
    Blocked {
        lines: Vec<String>,
    },
    Unblocked {
        subject: String,
    },
    SettingsKept {
        settings: Vec<KeptSetting>,
    },
    PathsBroken {
        deployment: DeploymentId,
        paths: Vec<BrokenPath>,
    },
}

/// Something that a rollback leaves as it is, although its target had it differently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeptSetting {
    Password,
    NoPassword,
    Allowlist,
    NoAllowlist,
    Private,
    Public,
    LinkingProjects,
    Domains,
    Path,
    Backups,
    Volume(String),
}

impl KeptSetting {
    #[must_use]
    pub fn describe(&self) -> String {
        let text = match self {
            Self::Password => "the password",
            Self::NoPassword => "access without a password",
            Self::Allowlist => "the allowlist",
            Self::NoAllowlist => "access from every network",
            Self::Private => "the application private",
            Self::Public => "the public address",
            Self::LinkingProjects => "the projects that may link to it",
            Self::Domains => "the domains",
            Self::Path => "the path on its shared domain",
            Self::Backups => "the backup settings",
            Self::Volume(name) => return format!("the volume {name}"),
        };
        text.to_owned()
    }
}

impl TargetEvent {
    pub(super) fn describe(&self, node_name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            Self::TargetChanged { from, to, change, cause } => {
                let is_shared = matches!(cause, Cause::Traffic { .. });
                let cause = cause.describe_with(node_name);
                match change {
                    TargetChange::Rollback => format!("Rolling back to {to}, because {from} fails: {cause}"),
                    TargetChange::Return if is_shared => format!(
                        "Returning to {to}, because {from} is no better: {cause}. Both releases fail, so a dependency is the likely cause"
                    ),
                    TargetChange::Return => {
                        format!("Returning to {to}, because {from} is no better: {cause}")
                    }
                    TargetChange::Retry => format!("Trying {to} again in place of {from}: {cause}"),
                }
            }
            Self::ReleaseKept { release, no_rollback: false } => {
                format!("Release {release} stays, because going back is not expected to help")
            }
            Self::ReleaseKept { release, no_rollback: true } => {
                format!("Release {release} stays, because it was deployed without automatic rollback")
            }
            Self::ReleasePromoted { release, actor } => {
                format!("{release} was kept by {actor}, and will not be rolled back automatically")
            }
            Self::ValuesRestored { names } => {
                format!("The rollback changes these variables and secrets: {}", names.join(", "))
            }
            Self::LinksKept { original, release, names } => {
                format!("Release {release} is {original} with the current value of {}", names.join(", "))
            }
            Self::SettingsKept { settings } => {
                format!(
                    "The rollback keeps {}",
                    Vec::from_iter(settings.iter().map(KeptSetting::describe)).join(", ")
                )
            }
            Self::AlreadyLive { release } => format!(
                "Nothing is replaced: {release} was still live, and only the unfinished deployment is cancelled. To leave {release}, roll back again"
            ),
            Self::ProcessRecovered { process } => format!("Process {process} is serving again"),
            Self::WorkerErrors { jump } => format!("Warning: {}", jump.describe()),
            Self::PathsBroken { deployment, paths } => {
                let paths = Vec::from_iter(paths.iter().map(BrokenPath::describe));
                format!("Warning: requests fail since deployment {deployment}. {}", paths.join("; "))
            }
            Self::Blocked { lines } => lines.first().cloned().unwrap_or_default(),
            Self::Unblocked { subject } => format!("No longer blocked: {subject}"),
        }
    }
}
