//! Application secrets and image registry credentials.

use serde::{Deserialize, Serialize};

use crate::model::id::Millis;
use crate::model::redacted::Redacted;

/// How a secret is exposed to the application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecretForm {
    /// As an environment variable of the same name.
    #[default]
    Variable,
    /// As a file of the same name in `/run/secrets`.
    File,
}

/// Selects how a rollback treats secrets that have changed since its target release ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RotatedSecrets {
    Keep,
    Restore,
}

/// A write-only value. Users can set or replace it, but cannot read it back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    pub value: Redacted,
    pub form: SecretForm,
    /// When the secret was set, in Unix milliseconds. For display only.
    #[serde(rename = "set")]
    pub set_at: Millis,
    #[serde(rename = "by")]
    pub set_by: String,
}

/// Credentials that nodes use to log in to an image registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryLogin {
    pub user: String,
    /// The password or token.
    pub password: Redacted,
    /// When the credentials were set, in Unix milliseconds. For display only.
    #[serde(rename = "set")]
    pub set_at: Millis,
    #[serde(rename = "by")]
    pub set_by: String,
}

/// The name of Docker Hub as users write it.
pub const DOCKER_HUB: &str = "docker.io";
/// All host names of Docker Hub.
const DOCKER_HUB_HOSTS: [&str; 3] = [DOCKER_HUB, "index.docker.io", "registry-1.docker.io"];

/// Returns the name under which the credentials of a registry are stored.
#[must_use]
pub fn canonical_registry(host: &str) -> &str {
    if DOCKER_HUB_HOSTS.contains(&host) { DOCKER_HUB } else { host }
}
