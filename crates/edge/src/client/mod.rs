//! The client-facing side: connections, TLS, request checks before routing, and responses.

pub(crate) mod access_log;
pub(crate) mod admission;
pub(crate) mod attempts;
pub(crate) mod body;
pub(crate) mod certificates;
pub(crate) mod compression;
pub(crate) mod connection_limit;
pub(crate) mod connections;
pub(crate) mod cookies;
pub(crate) mod deferred_error;
pub(crate) mod deliver;
pub(crate) mod headers;
pub(crate) mod health;
pub(crate) mod hedge;
pub(crate) mod listeners;
pub(crate) mod local_reply;
pub(crate) mod log_entry;
pub(crate) mod maintenance;
pub(crate) mod network;
pub(crate) mod proxy_protocol;
pub(crate) mod request_id;
pub(crate) mod requested_host;
pub(crate) mod service;
pub(crate) mod socket;
pub(crate) mod tls;
pub(crate) mod unread_body;
