//! Commands for logging in, and for users, tokens and the audit log.

pub(super) mod audit;
mod grant;
pub(super) mod login;
mod password;
pub(super) mod people;
pub(super) mod tokens;
