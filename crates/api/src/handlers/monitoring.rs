//! Handlers for logs, metrics, resource usage, problems and notifications.

pub(crate) mod archives;
pub(crate) mod doctor;
pub(crate) mod history;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod notifications;
pub(crate) mod paths;
pub(crate) mod usage;
