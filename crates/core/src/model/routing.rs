//! Routing configuration and traffic statistics.

pub(super) mod archive;
pub(super) mod maintenance;
pub(super) mod network;
pub(super) mod request_limits;
pub(super) mod route_rules;
pub(super) mod tls;
pub(super) mod traffic;
