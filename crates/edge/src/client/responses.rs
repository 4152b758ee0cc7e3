//! Responses to clients: those that come from applications, and those that the edge generates itself.

pub(crate) mod body;
pub(crate) mod body_watch;
pub(super) mod compression;
pub(crate) mod cookies;
mod deferred_error;
pub(crate) mod deliver;
pub(crate) mod download_buffer;
pub(super) mod health;
pub(crate) mod local_reply;
pub(crate) mod maintenance;
mod response_guard;
pub(super) mod response_rules;
pub(super) mod webhooks;
