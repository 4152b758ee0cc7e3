//! Managed databases, and the safety checks for their schema migrations.

pub(super) mod access;
pub(super) mod database;
pub(super) mod engine;
pub(super) mod migration;
pub(super) mod removed;
pub(super) mod store;
