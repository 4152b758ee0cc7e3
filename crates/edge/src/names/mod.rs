//! Internal host names, through which containers reach other processes.
//!
//! Each name belongs to a small placeholder container (the "holder") in its environment's network. That
//! container opens listening sockets and passes them to the edge (`holder.rs`, `listener.rs`), which accepts
//! and routes the connections (`relay.rs`). This design uses no host ports and works even if a firewall
//! blocks containers from reaching the host. Connections queue during an edge handover.

pub(crate) mod holder;
pub(crate) mod listener;
pub(crate) mod peer_loss;
pub(crate) mod relay;

use temps_core::model::EnvironmentId;

/// An internal host name and the environment in which it resolves.
#[derive(Debug)]
pub(crate) struct InternalName {
    pub(crate) environment: EnvironmentId,
    pub(crate) name: String,
}
