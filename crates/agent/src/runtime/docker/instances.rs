//! Starts, checks, lists and stops instances, runs commands in them, and classifies their exits.

pub(super) mod check;
pub(super) mod exec;
pub(super) mod exit;
mod listing;
pub(super) mod liveness;
pub(super) mod oom;
pub(super) mod start;
pub(super) mod state_dir;
pub(super) mod stop;
