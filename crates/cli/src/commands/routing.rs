//! Commands that control how requests reach applications.

pub(super) mod assets;
pub(super) mod domains;
pub(super) mod maintenance;
