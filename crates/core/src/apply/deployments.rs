//! Applies the commands and planner decisions that build, roll out and roll back a release.

pub(super) mod admission;
pub(super) mod builds;
pub(super) mod control;
mod excuses;
pub(super) mod failures;
pub(super) mod instances;
pub(super) mod operator;
mod order;
pub(super) mod planned;
pub(super) mod receipt;
mod redeploy;
pub(super) mod release_command;
pub(super) mod rollback;
pub(super) mod smoke_test;
pub(super) mod steps;
pub(super) mod verdicts;
pub(super) mod worker_errors;
