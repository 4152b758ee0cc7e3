//! Users, sessions and permissions.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::tokens::Role;
use crate::model::cluster::ClusterState;
use crate::model::id::{Index, Millis, SessionId, UserId};
use crate::model::redacted::Redacted;

/// A session expires after this much inactivity. The timeout outlasts a working day, but not a night.
pub const SESSION_IDLE_TIMEOUT: Millis = 12 * 60 * 60 * 1_000;
/// A session expires this long after sign-in, regardless of activity.
pub const MAX_SESSION_LIFETIME: Millis = 7 * 24 * 60 * 60 * 1_000;

/// A login of the CLI expires this long after it was made, and has no idle timeout.
pub const CLI_LOGIN_LIFETIME: Millis = 90 * 24 * 60 * 60 * 1_000;

/// Name of the dashboard's session cookie. The `__Host-` prefix makes browsers accept the cookie only over
/// TLS and only for the host that set it. Browsers still send the cookie to every port, so edges strip it
/// from requests to applications on the same host.
pub const SESSION_COOKIE: &str = "__Host-temps";

/// The permissions of a token or user. Serialized as a single role or as a map from project to role, because
/// older tokens stored a single role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Grant {
    /// One role for the whole cluster.
    Global(Role),
    /// Roles for individual projects, by project name. Empty once all of those projects have been removed.
    Projects(BTreeMap<String, Role>),
}

impl Grant {
    #[must_use]
    pub fn global_role(&self) -> Option<Role> {
        match self {
            Self::Global(role) => Some(*role),
            Self::Projects(_) => None,
        }
    }

    #[must_use]
    pub fn project_role(&self, project: &str) -> Option<Role> {
        match self {
            Self::Global(role) => Some(*role),
            Self::Projects(projects) => projects.get(project).copied(),
        }
    }

    /// Returns the highest role held in any project or cluster-wide.
    #[must_use]
    pub fn highest_role(&self) -> Option<Role> {
        match self {
            Self::Global(role) => Some(*role),
            Self::Projects(projects) => projects.values().max().copied(),
        }
    }
}

impl From<Role> for Grant {
    fn from(role: Role) -> Self {
        Self::Global(role)
    }
}

impl Role {
    /// Returns the user-facing name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        }
    }
}

/// Formats as `admin` or `deployer in my-app, viewer in shop`.
impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Global(role) => f.write_str(role.as_str()),
            Self::Projects(projects) if projects.is_empty() => f.write_str(crate::access::NO_ROLE),
            Self::Projects(projects) => {
                for (i, (project, role)) in projects.iter().enumerate() {
                    let separator = if i == 0 { "" } else { ", " };
                    write!(f, "{separator}{} in {project}", role.as_str())?;
                }
                Ok(())
            }
        }
    }
}

/// A single-use code. Only its hash is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneTimeCode {
    /// SHA-256 of the code, in hex.
    pub hash: String,
    /// Expiry time on the cluster clock.
    pub expires_at: Millis,
    /// Expiry time in Unix milliseconds. `None` before log format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall_expires_at: Option<Millis>,
}

/// The user who created a token. The user may have been removed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenCreator {
    pub id: UserId,
    pub name: String,
}

/// A user who signs in with a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub id: UserId,
    /// A login name or email address, unique among users and tokens.
    pub name: String,
    /// Argon2 hash in PHC format. `None` until the user sets a password with a one-time code.
    pub password: Option<Redacted>,
    /// Log index at which the password or the second factor was last set. A sign-in includes the value that
    /// it saw when it verified the credentials, and is rejected if the value has changed since.
    #[serde(rename = "password_at")]
    pub password_index: Index,
    pub grant: Grant,
    /// Whether the user's access is suspended.
    pub disabled: bool,
    /// An unused code for setting the password, if one was issued.
    pub code: Option<OneTimeCode>,
    /// Creation time in Unix milliseconds. For display only.
    #[serde(rename = "created")]
    pub created_at: Millis,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_factor: Option<SecondFactor>,
}

/// A user's key for time-based one-time passwords (TOTP, RFC 6238).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecondFactor {
    /// The TOTP key, encrypted with the cluster's key for secrets (the seal).
    pub key: Redacted,
    /// Time step of the last accepted code. Only codes of later steps are accepted.
    pub last_step: u64,
    /// Wrong codes since the last accepted one.
    pub failures: u32,
    /// No code is accepted before this time on the cluster clock.
    pub locked_until: Millis,
}

impl SecondFactor {
    /// Returns an error message if the second factor is locked at cluster time `now`.
    #[must_use]
    pub fn lockout(&self, now: Millis) -> Option<String> {
        let seconds = self.locked_until.saturating_sub(now).div_ceil(1_000);
        (seconds > 0).then(|| {
            let wait = crate::text::duration(seconds.saturating_mul(1_000));
            format!("too many wrong codes; try again in {wait}, or ask an admin to reset your password")
        })
    }
}

/// Where a session is used. Its secret works only there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SessionKind {
    #[default]
    Browser,
    /// The secret is sent like an API token.
    Cli,
}

/// A user's sign-in session. Only the hash of its secret is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub id: SessionId,
    #[serde(rename = "person")]
    pub user: UserId,
    /// SHA-256 of the session secret, in hex.
    pub hash: String,
    /// Absolute expiry time on the cluster clock.
    pub expires_at: Millis,
    /// Time of last use on the cluster clock, accurate to an hour.
    pub used_at: Millis,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub kind: SessionKind,
    /// Absolute expiry time in Unix milliseconds. `None` before log format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall_expires_at: Option<Millis>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    #[serde(rename = "persons")]
    pub by_id: BTreeMap<UserId, User>,
    /// Expired sessions are pruned whenever a user signs in.
    pub sessions: BTreeMap<SessionId, Session>,
    /// An unused setup code for creating an admin, if one was issued.
    #[serde(rename = "setup")]
    pub setup_code: Option<OneTimeCode>,
    /// The most recently allocated user ID and session ID.
    #[serde(rename = "last")]
    pub last_ids: (u64, u64),
    /// Whether only users with a second factor can sign in.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub requires_second_factor: bool,
}

impl Users {
    /// Returns whether the cluster requires a second factor that `user` does not have.
    #[must_use]
    pub fn lacks_second_factor(&self, user: &User) -> bool {
        self.requires_second_factor && user.second_factor.is_none()
    }

    #[must_use]
    pub fn find_by_name(&self, name: &str) -> Option<&User> {
        self.by_id.values().find(|user| user.name == name)
    }

    /// Returns the user whose one-time code has this hash, even if the code has expired.
    #[must_use]
    pub fn find_by_code(&self, hash: &str) -> Option<&User> {
        self.by_id.values().find(|user| user.code.as_ref().is_some_and(|code| code.hash == hash))
    }
}

impl ClusterState {
    /// Returns the grant of the token or user with this name. A token and a user never share a name.
    #[must_use]
    pub fn grant_of(&self, name: &str) -> Option<&Grant> {
        let token = self.tokens.values().find(|token| token.name == name).map(|token| &token.grant);
        token.or_else(|| self.people.find_by_name(name).map(|user| &user.grant))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::Grant;
    use crate::model::{Millis, Role, Token, TokenId};

    #[test]
    fn deserializes_legacy_tokens() {
        #[derive(serde::Serialize)]
        struct LegacyToken {
            id: TokenId,
            name: &'static str,
            hash: &'static str,
            role: Role,
        }
        let legacy_token = LegacyToken { id: TokenId(3), name: "ci", hash: "00", role: Role::Deployer };
        let token: Token = rmp_serde::from_slice(&rmp_serde::to_vec_named(&legacy_token).unwrap()).unwrap();
        assert_eq!(token.grant, Grant::Global(Role::Deployer));
        assert!(token.is_valid(Millis::MAX, Millis::MAX));
        let projects = BTreeMap::from([("shop".to_owned(), Role::Viewer)]);
        let token = Token { grant: Grant::Projects(projects), ..token };
        let decoded: Token = rmp_serde::from_slice(&rmp_serde::to_vec_named(&token).unwrap()).unwrap();
        assert_eq!(decoded, token);
    }

    #[test]
    fn project_grant_covers_only_listed_projects() {
        let projects =
            [("shop", Role::Deployer), ("blog", Role::Viewer)].map(|(p, role)| (p.to_owned(), role));
        let grant = Grant::Projects(projects.into());
        assert_eq!(grant.to_string(), "viewer in blog, deployer in shop");
        assert_eq!((grant.global_role(), grant.highest_role()), (None, Some(Role::Deployer)));
        assert_eq!((grant.project_role("blog"), grant.project_role("other")), (Some(Role::Viewer), None));
        let grant = Grant::from(Role::Viewer);
        assert_eq!(
            (grant.global_role(), grant.project_role("other")),
            (Some(Role::Viewer), Some(Role::Viewer))
        );
    }
}
