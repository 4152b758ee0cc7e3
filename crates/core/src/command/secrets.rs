//! Commands for secrets and registry credentials.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::{Redacted, SecretForm};

/// Changes secrets for the next release of an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsChange {
    pub project: String,
    pub environment: String,
    /// Secrets to set, by name.
    pub set: BTreeMap<String, NewSecret>,
    pub remove: Vec<String>,
    /// Secrets whose old values are revoked. Earlier releases are updated to use the latest value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retire: Vec<String>,
    /// Secrets to reset to their value in the live release. A secret that the live release does not have is
    /// removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdraw: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSecret {
    pub value: Redacted,
    /// Whether the application gets the secret as a variable or a file.
    pub form: SecretForm,
}

/// Credentials for an image registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLogin {
    pub user: String,
    /// The password or token.
    pub password: Redacted,
}

/// Sets or removes the credentials that nodes use for a registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryChange {
    /// The registry host, as it appears at the start of image names.
    pub host: String,
    /// `None` removes the credentials.
    pub login: Option<NewLogin>,
}
