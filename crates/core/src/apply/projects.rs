//! Applies changes to projects and environments: their settings, secrets, jobs, previews and repositories.

mod deletion;
pub(super) mod jobs;
pub(super) mod lifecycle;
pub(super) mod previews;
pub(super) mod pushed_refs;
pub(super) mod repositories;
pub(super) mod secrets;
pub(super) mod settings;
