//! Commands for authentication and authorization.

use serde::{Deserialize, Serialize};

use super::Basis;
use crate::model::{Grant, Index, Millis, Redacted, SessionId, SessionKind, TokenId, UserId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// Name of the user or system that will use the token.
    pub name: String,
    /// SHA-256 of the token's secret, in hex.
    pub hash: String,
    #[serde(rename = "role")]
    pub grant: Grant,
    /// How long the token is valid. `None` if it never expires.
    #[serde(default)]
    pub ttl: Option<Millis>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCode {
    /// SHA-256 of the code's secret, in hex.
    pub hash: String,
    /// How long the code is valid.
    pub ttl: Millis,
}

/// A change to users, sessions or tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    RevokeToken {
        token: TokenId,
    },
    /// Adds a user, who then sets a password with the one-time code.
    #[serde(rename = "add_person")]
    AddUser {
        name: String,
        grant: Grant,
        code: NewCode,
    },
    /// Updates a user. Fields that are `None` stay unchanged.
    #[serde(rename = "set_person")]
    UpdateUser {
        #[serde(rename = "person")]
        user: UserId,
        grant: Option<Grant>,
        /// Whether the user is disabled. Disabling a user also ends their sessions.
        disabled: Option<bool>,
        /// A password reset code. Setting it clears the password and the second factor, and ends the user's sessions.
        code: Option<NewCode>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Removes a user and their sessions.
    #[serde(rename = "remove_person")]
    RemoveUser {
        #[serde(rename = "person")]
        user: UserId,
    },
    /// Creates the cluster's setup code, a one-time code for adding an admin. Invalidates any previous setup
    /// code.
    SetupCode(NewCode),
    /// Redeems a one-time code. A user's code sets that user's password; the setup code adds an admin.
    Redeem {
        /// SHA-256 of the code's secret, in hex.
        code: String,
        /// For the setup code, the new admin's name. For a user's code, optionally that user's name.
        name: Option<String>,
        /// Argon2 hash of the password, in PHC format.
        password: Redacted,
    },
    /// Creates a session for a user whose password has been verified.
    SignIn {
        #[serde(rename = "person")]
        user: UserId,
        /// Log index at which the password was set. Detects a password change since the password was
        /// verified.
        #[serde(rename = "seen")]
        password_index: Index,
        /// SHA-256 of the session's secret, in hex.
        hash: String,
        #[serde(default, skip_serializing_if = "crate::model::is_default")]
        kind: SessionKind,
    },
    /// Replaces the password of a user whose credentials have been verified, and replaces all of their sessions
    /// with a new one. Unlike a reset, it keeps the second factor.
    ChangePassword {
        user: UserId,
        /// The user's `password_index` when the credentials were verified.
        password_index: Index,
        /// Argon2 hash of the new password, in PHC format.
        password: Redacted,
        /// SHA-256 of the new session's secret, in hex.
        hash: String,
        #[serde(default, skip_serializing_if = "crate::model::is_default")]
        kind: SessionKind,
    },
    SignOut {
        session: SessionId,
    },
    /// Resets a session's idle timeout.
    #[serde(rename = "keep_session")]
    RenewSession {
        session: SessionId,
    },
    SecondFactor(SecondFactorCommand),
}

/// A command for two-factor authentication. If the user entered a TOTP code, the node that proposes the
/// command has already verified it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecondFactorCommand {
    /// Sets a user's second factor, and replaces all of their sessions with a new one.
    Enrol {
        /// The TOTP key, encrypted with the cluster's key for stored secrets (the seal).
        key: Redacted,
        sign_in: CodeSignIn,
    },
    SignIn(CodeSignIn),
    /// Counts a wrong TOTP code that was entered after the correct password.
    WrongCode {
        user: UserId,
    },
    /// Sets whether users need a second factor. Turning it on ends the sessions of users who have none.
    Require {
        required: bool,
    },
}

/// A sign-in with a second factor. Like [`Access::SignIn`], but the user has also entered a correct TOTP
/// code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CodeSignIn {
    pub user: UserId,
    pub password_index: Index,
    /// SHA-256 of the session's secret, in hex.
    pub hash: String,
    /// The TOTP time step of the code.
    pub step: u64,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub kind: SessionKind,
}
