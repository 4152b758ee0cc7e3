//! Messages whose wording must never change, because they are stored and later used as identifiers: in the log,
//! in a file, or at a Git host such as GitHub.
//!
//! Do not add to this list. Code that must tell cases apart should use an enum, a field, an error code or an
//! exit code instead of the text of a message.

/// Start of the failure reason when a build needed more memory than its node had free. Up to version 0.16, the
/// log recorded nothing else about it.
pub const BUILD_OUT_OF_MEMORY: &str = "the build ran out of memory";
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
    use crate::text::frozen;

    #[test]
    fn texts_are_those_of_released_versions() {
        for (text, released) in [
            (frozen::BUILD_OUT_OF_MEMORY, "the build ran out of memory"),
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
}
