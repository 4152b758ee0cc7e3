//! The replicated log: a [`temps_ledger::Ledger`] built on openraft and RocksDB.
//!
//! An entry is acknowledged once a majority has it on disk. This crate does not interpret commands; it passes
//! committed entries to `temps_core::apply`.

mod clock;
mod commits;
mod disk_space;
mod failed_entries;
mod grpc;
mod install;
mod ledger;
mod message;
mod network;
mod options;
mod pacing;
mod pipeline;
mod receive;
mod recovery;
mod service;
mod snapshot;
mod state_machine;
mod store;
mod transport;
mod types;

pub use disk_space::wait_for_disk_space;
pub use failed_entries::{Applier, FailedEntry, OnFailedEntry, skip_entry};
pub use grpc::GrpcTransport;
pub use ledger::{MemberError, MemberStatus, RaftLedger, Status};
pub use message::MessageError;
pub use options::{OpenError, OpenOptions, SnapshotSettings, Timings};
pub use recovery::{force_new_cluster, read_state};
pub use store::StoreKey;
pub use transport::{Peer, Pipeline, Transport, TransportError};
