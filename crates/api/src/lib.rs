//! A node's API: the operations available to users, programs and other nodes, and their access control.
//!
//! Log replication, artifact storage and log collection are behind the traits in [`backends`]. This crate
//! does not plan deployment steps.

pub mod auth;
pub mod backends;
mod context;
mod dashboard;
mod deltas;
mod handlers;
mod http;
mod limits;
mod operations;
mod peer;
mod problems;
mod refusal;
mod result;
mod routes;
mod scrape;
mod transfer;
mod validate;
mod views;
mod waits;

pub use crate::auth::caller::Caller;
pub use crate::auth::gate::guard;
pub use crate::auth::security_log::{RefusalLog, log_audit_entries};
pub use crate::auth::uploads::UploadRecords;
pub use crate::http::edge_socket::serve_webhooks;
pub use auth::push_tokens::{PushTokenGuard, PushTokens};
pub use context::ApiContext;
pub use deltas::fetch::fetch_as_delta;
pub use handlers::monitoring::paths::count_paths;
pub use routes::routes;

#[cfg(test)]
mod tests;
