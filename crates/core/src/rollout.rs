//! How one release replaces another: strategies, traffic analysis, schemas and rollbacks.

pub(crate) mod analysis;
pub mod caveats;
pub(crate) mod command_harm;
pub mod dry_run;
pub mod kept;
pub mod metrics;
pub(crate) mod order;
pub mod promotion;
pub(crate) mod ranking;
pub mod rollback_target;
pub mod schema;
pub(crate) mod smoke_test;
pub mod strategy;
pub mod values;
pub(crate) mod visitors;
pub mod waiting;
