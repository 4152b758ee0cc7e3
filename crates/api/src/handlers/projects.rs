//! Handlers for projects and environments: their settings, secrets, jobs, previews and git repositories.

pub(crate) mod environments;
pub(crate) mod jobs;
pub(crate) mod lifecycle;
pub(crate) mod names;
pub(crate) mod previews;
pub(crate) mod pushes;
pub(crate) mod repositories;
pub(crate) mod secrets;
pub(crate) mod settings;
