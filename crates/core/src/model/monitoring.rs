//! Events, [waits](crate::waits) (work that is blocked) and problems, and the notifications about them.

pub(super) mod event;
pub(super) mod notify;
pub(super) mod problem;
pub(super) mod wait;
