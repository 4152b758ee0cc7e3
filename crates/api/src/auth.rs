//! Authentication and authorization: who the caller is, and what they may do.

pub(crate) mod anonymous;
pub(crate) mod authenticate;
pub(crate) mod authorize;
pub(crate) mod caller;
pub mod followers;
pub(crate) mod gate;
pub(crate) mod login;
pub(crate) mod push_tokens;
pub(crate) mod scope;
pub(crate) mod second_factor;
pub(crate) mod security_log;
pub mod sessions;
pub(crate) mod sign_in_limiter;
pub(crate) mod sign_out;
pub(crate) mod uploads;
