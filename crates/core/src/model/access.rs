//! Users, their permissions, and the audit log.

pub(super) mod audit;
pub(super) mod tokens;
pub(super) mod users;
