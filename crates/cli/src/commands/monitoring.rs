//! Commands that show the state of applications and nodes, and that manage notifications.

pub(super) mod doctor;
pub(super) mod logs;
pub(super) mod metrics;
pub(super) mod notifications;
mod paths;
mod period;
pub(super) mod status;
mod traffic;
mod usage;
