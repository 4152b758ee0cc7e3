//! Communication between nodes and with API clients: generated messages, the server, and clients.
//!
//! Only [`codes`], [`states`] and [`wording`] interpret the messages. This crate knows nothing about authorization.

pub mod backup;
pub mod client;
pub mod codec;
pub mod codes;
pub mod conditions;
mod connect;
pub mod peers;
pub mod proto;
pub mod reference;
pub mod serve;
pub mod states;
#[cfg(test)]
mod testing;
mod text;
pub mod wording;

/// Maximum size of a message between nodes; fits a snapshot chunk or a batch of log entries.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;
