//! Messages whose wording must never change, because released versions send, store or match them.
//!
//! Do not add to this list. Code that must tell cases apart should use an enum, a field, an error code or an
//! exit code instead of the text of a message.

// Versions up to 0.16 send the following messages without an error code, and recognize them by their text.

/// Part of the error that a removed node gets from its peers.
pub const NODE_REMOVED: &str = "was removed";
/// Part of the error that is returned when a database's image is too old to support an operation.
pub const DATABASE_IMAGE_TOO_OLD: &str = "is too old for this";
/// The error that `temps recover` returns when it could not restore everything. The script `install.sh`
/// contains the same text.
pub const RECOVERY_INCOMPLETE: &str = "not everything is back";
/// Start of the failure reason when a build needed more memory than its node had free.
pub const BUILD_OUT_OF_MEMORY: &str = "the build ran out of memory";
/// Start of the failure reason when a deployment's smoke test failed.
pub const SMOKE_TEST_FAILED: &str = "the smoke test";
/// Part of the `accepted` event of a queued deployment.
pub const DEPLOYMENT_QUEUED: &str = ", waiting for ";
/// Part of an `assets_archived` event that reports a problem.
pub const ASSETS_WARNING: &str = "warning: ";

// The following messages show that a node runs an old version.

/// Part of the error that version 0.15 returns for newer import operations.
pub const UNKNOWN_DATABASE_OPERATION: &str = "the operation must be connect, import";
/// Part of the error that an old node returns when it is asked for a peer's key, because it does not know
/// that kind of request.
pub const UNKNOWN_RAFT_MESSAGE: &str = "no kind of message";

// The following messages are stored and later used as identifiers: in the log, in a file, or at a Git host
// such as GitHub.

/// The problem that a node reports when its disk is full.
pub const DISK_FULL: &str = "its disk is full, and nothing new is stored there; free some space";
/// Start of the error that versions up to 0.16 recorded for a Git repository with too many branches and tags.
pub const TOO_MANY_REFS: &str = "the repository has more than 2000 branches and tags";
/// The reason that is recorded when a branch or tag is not deployed because `[push]` maps it to no
/// environment.
pub const NO_ENVIRONMENT: &str = "no environment matches this ref";
/// Comment in `server.toml` that marks the cluster's first node. A repeated `temps cluster create` finds that
/// node by this line.
pub const CREATED_MARK: &str = "# `temps cluster create` founded the cluster on this node.";
/// Comment in `server.toml` that marks the node on which `temps cluster create --recover` recovered the
/// cluster.
pub const RECOVERED_MARK: &str = "# `temps cluster create` recovered the cluster on this node.";

/// Returns the heading of a project's comment on a pull request. Temps finds the comment again by this heading.
#[must_use]
pub fn preview_heading(project: &str) -> String {
    format!("**Preview of {project}**")
}

/// Returns the key under which a deployment's warning is stored in the `problems` map of a connected Git
/// repository.
#[must_use]
pub fn warning_subject(number: usize, environment: &str) -> String {
    format!("warning {number} for {environment}")
}

/// Returns the environment's name if `subject` is a [`warning_subject`].
#[must_use]
pub fn warned_environment(subject: &str) -> Option<&str> {
    Some(subject.strip_prefix("warning ")?.split_once(" for ")?.1)
}

#[cfg(test)]
mod tests {
    use crate::model::{Cause, DeploymentId, EventKind, InstanceId, NodeId, ReleaseId};
    use crate::text::frozen;

    #[test]
    fn texts_are_those_of_released_versions() {
        for (text, released) in [
            (frozen::NODE_REMOVED, "was removed"),
            (frozen::DATABASE_IMAGE_TOO_OLD, "is too old for this"),
            (frozen::RECOVERY_INCOMPLETE, "not everything is back"),
            (frozen::BUILD_OUT_OF_MEMORY, "the build ran out of memory"),
            (frozen::SMOKE_TEST_FAILED, "the smoke test"),
            (frozen::DEPLOYMENT_QUEUED, ", waiting for "),
            (frozen::ASSETS_WARNING, "warning: "),
            (frozen::UNKNOWN_DATABASE_OPERATION, "the operation must be connect, import"),
            (frozen::UNKNOWN_RAFT_MESSAGE, "no kind of message"),
            (frozen::DISK_FULL, "its disk is full, and nothing new is stored there; free some space"),
            (frozen::TOO_MANY_REFS, "the repository has more than 2000 branches and tags"),
            (frozen::NO_ENVIRONMENT, "no environment matches this ref"),
            (frozen::CREATED_MARK, "# `temps cluster create` founded the cluster on this node."),
            (frozen::RECOVERED_MARK, "# `temps cluster create` recovered the cluster on this node."),
            (frozen::preview_heading("shop").as_str(), "**Preview of shop**"),
            (frozen::warning_subject(2, "staging").as_str(), "warning 2 for staging"),
        ] {
            assert_eq!(text, released);
        }
        assert_eq!(frozen::warned_environment("warning 2 for staging"), Some("staging"));
    }

    #[test]
    fn old_clients_recognize_current_messages() {
        let (instance, node, release) = (InstanceId(1), NodeId(1), ReleaseId(1));
        let cause = Cause::SmokeTest { instance, node, reason: String::new(), log_tail: Vec::new() };
        assert!(cause.describe().starts_with(frozen::SMOKE_TEST_FAILED));
        let accepted = EventKind::Accepted {
            release,
            bytes: 0,
            source: Box::default(),
            actor: "ada".into(),
            queued_behind: Some(DeploymentId(1)),
            rollback_target: None,
        };
        assert!(accepted.describe().contains(frozen::DEPLOYMENT_QUEUED));
        for files in [0, 1] {
            let archived =
                EventKind::AssetsArchived { release, files, bytes: 0, problem: Some("too large".into()) };
            assert!(archived.describe().contains(frozen::ASSETS_WARNING));
        }
    }
}
