//! What is known about the directory that a release was deployed from.

use serde::{Deserialize, Serialize};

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
}
