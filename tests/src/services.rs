//! External services that a cluster under test talks to: real servers where possible, fakes otherwise.

pub mod acme;
pub mod conda;
pub mod garage;
pub mod git_server;
pub mod gitea;
pub mod log_collector;
pub mod mail;
pub mod name_server;
pub mod npm;
pub mod registry;
pub mod resolver;
pub(crate) mod server;
pub mod tls_proxy;
pub mod webhook;
