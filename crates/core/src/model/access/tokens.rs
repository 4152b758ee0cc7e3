//! Roles, and the tokens of the API and of joining machines.

use serde::{Deserialize, Serialize};

use super::users::{Grant, TokenCreator};
use crate::model::id::{Millis, TokenId};

/// The access level of a token or user, cluster-wide or within a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Read-only access.
    Viewer,
    /// Can also deploy, scale and set variables.
    Deployer,
    /// Full access.
    Admin,
}

/// An API token. Only its hash is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: TokenId,
    /// Name of the user or system that uses the token.
    pub name: String,
    /// SHA-256 of the secret, in hex.
    pub hash: String,
    #[serde(rename = "role")]
    pub grant: Grant,
    /// Creation time in Unix milliseconds, or 0 if it was not recorded. For display only.
    #[serde(default)]
    pub created: Millis,
    /// Expiry time, on the cluster clock. `None` if the token never expires.
    #[serde(default)]
    pub expires_at: Option<Millis>,
    /// Expiry time in Unix milliseconds. `None` before log format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall_expires_at: Option<Millis>,
    /// The user who created the token, directly or through other tokens. `None` for the cluster's first
    /// token, for tokens from before log format 22, and for tokens that were created by a token without a
    /// creator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<TokenCreator>,
}

/// A token that allows machines to join the cluster. Only its hash is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    pub id: TokenId,
    /// SHA-256 of the secret, in hex.
    pub hash: String,
    /// Expiry time, on the cluster clock.
    pub expires_at: Millis,
    /// Number of joins that the token still allows.
    pub uses: u32,
    /// Expiry time in Unix milliseconds. `None` before log format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall_expires_at: Option<Millis>,
}
