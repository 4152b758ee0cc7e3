//! Per-node assignments and storage, and the handling of drained, unreachable and removed nodes.

pub mod assignment;
pub mod builds;
pub mod capacity;
pub mod disk;
pub mod drain;
pub mod eligibility;
pub mod outage;
pub mod public_addresses;
pub mod reach;
pub mod removal;
pub(crate) mod retained;
pub mod retention;
