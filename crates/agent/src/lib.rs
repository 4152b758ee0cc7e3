//! The node agent: reconciles the instances on this node with its assignment and reports what happens to
//! them.
//!
//! An [`Agent`] reads its [`temps_core::nodes::assignment::Assignment`] from the replicated state, and writes
//! only reports back. Instances run as children of supervisor processes, so they outlive the server and are
//! adopted when it restarts. This crate knows nothing about strategies, leadership, routing or the wire
//! protocol.

mod agent;
mod archive;
mod assets;
pub mod build;
pub mod builder;
mod compression;
mod files;
mod health;
pub mod host;
mod http_client;
pub mod images;
mod keyed_lock;
mod local;
pub mod logs;
mod mask;
mod options;
mod reconciler;
pub mod runtime;
mod secrets;
pub mod store;
mod stream;
mod supervise;
#[cfg(test)]
mod testing;
mod view;

pub use crate::host::blocked_ports::log_blocked_ports;
pub use agent::{Agent, CommandRunner, InstanceLogs};
pub use archive::LogArchive;
pub use files::remove_tree;
pub use options::AgentOptions;
pub use supervise::supervise;
pub use view::{LocalRoutingTables, LocalView};
