//! The cluster's state machine and planner, both pure and deterministic.
//!
//! `apply` turns the log into state on every node, `plan` makes decisions on the leader, and `assignment` and
//! `routes` derive what each node must run and serve. This crate uses no clocks, sockets, disks, threads or
//! randomness; time is passed in as data.

// Forbid the common causes of panics, because a panic in `apply` stops every node. These lints miss the indexing of
// maps, so scripts/lint checks that.
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::string_slice, clippy::expect_used))]

pub mod access;
pub mod apply;
pub mod assets;
pub mod audit;
pub mod backoff;
pub mod backups;
mod changes;
pub mod command;
pub mod container_data;
pub mod containers;
pub mod databases;
pub mod derived;
pub mod history;
pub mod invariants;
mod legacy;
pub mod limits;
pub mod model;
mod named_enum;
pub mod names;
pub mod nodes;
pub mod notification;
pub mod panics;
pub mod plan;
pub mod previews;
pub mod problems;
pub mod pushed_refs;
pub mod recovery;
pub mod releasing;
pub mod rollout;
pub mod routing;
mod sort;
mod state_hash;
pub mod text;
pub mod version;
pub mod volumes;
pub mod waits;
pub mod workload;
