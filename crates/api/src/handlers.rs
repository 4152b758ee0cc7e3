//! The implementation of each operation, grouped by subject. `operations.rs` authorizes every call first.

pub(crate) mod access;
pub(crate) mod backups;
pub(crate) mod databases;
pub(crate) mod deployments;
pub(crate) mod merge;
pub(crate) mod monitoring;
pub(crate) mod nodes;
pub(crate) mod projects;
pub(crate) mod routing;
pub(crate) mod volumes;
