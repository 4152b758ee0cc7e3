//! What is known about the directory that a release was deployed from.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::redacted::Redacted;

/// Identifies an application's directory, so that a deployment from a wrong one can be refused, and says what the
/// cluster must know about its Dockerfile.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// Whether the directory has a `temps.toml`.
    pub has_file: bool,
    /// The project that its `temps.toml` names.
    pub project: Option<String>,
    /// Hash of the git repository's first commit. A shallow clone does not know it.
    pub repository: Option<String>,
    /// The directory's path in its repository, if git tracks it.
    pub directory: Option<String>,
    /// The directory of the image to which the Dockerfile copies the application, if that is known.
    pub code_directory: Option<String>,
    /// Whether the Dockerfile reads [public variables](crate::containers::public_variables).
    pub reads_public_variables: bool,
    /// Whether the Dockerfile reads the [key of Server Actions](crate::containers::ACTION_KEY_SECRET).
    pub reads_action_key: bool,
    /// The derived variables that the Dockerfile declares as arguments.
    pub derived_arguments: BTreeSet<String>,
    /// The text of `temps.toml`, from which another environment gets its settings when it takes the release's build.
    /// Not stored for a preview, or if it exceeds [`Self::MAX_FILE_BYTES`].
    pub file: Option<Redacted>,
    /// A digest of the Dockerfile and of the uploaded files that `paths` in `[push]` selects.
    pub watched_files: Option<String>,
}

impl Origin {
    pub const MAX_FILE_BYTES: usize = 64 << 10;
}
