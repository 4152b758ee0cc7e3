//! Records outages, problems and [waits](crate::waits) (reasons why something cannot run yet), and queues
//! their notifications.

pub(super) mod notify;
pub(super) mod outages;
pub(super) mod problems;
pub(super) mod waits;
