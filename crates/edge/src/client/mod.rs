//! The client-facing side: connections, TLS, request checks before routing, and responses.

pub(crate) mod attempts;
pub(crate) mod connections;
pub(crate) mod headers;
pub(crate) mod monitoring;
pub(crate) mod network;
pub(crate) mod requests;
pub(crate) mod responses;
pub(crate) mod service;
pub(crate) mod spool;
