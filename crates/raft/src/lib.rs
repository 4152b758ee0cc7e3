//! The replicated log: openraft over RocksDB, as a [`temps_ledger::Ledger`].
//!
//! An entry is acknowledged after a majority has it on disk. What a command means is not known here:
//! committed entries go to `temps_core::apply`, and nothing else looks into them.

mod anew;
mod clock;
mod commits;
mod grpc;
mod heartbeats;
mod install;
mod ledger;
mod machine;
mod message;
mod network;
mod options;
mod pace;
mod pipeline;
mod receive;
mod room;
mod service;
mod snapshot;
mod store;
mod transport;
mod types;

pub use anew::{begin, read_state};
pub use grpc::GrpcTransport;
pub use ledger::{MemberError, MemberStatus, RaftLedger, Status};
pub use options::{OpenError, OpenOptions, SnapshotRules, Timings};
pub use receive::MessageError;
pub use room::wait_for_room;
pub use store::StoreKey;
pub use transport::{Peer, Pipeline, Transport, TransportError};
