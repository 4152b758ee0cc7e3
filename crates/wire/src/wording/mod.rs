//! User-facing text shared by the CLI and the dashboard.

pub mod acme;
pub mod address;
pub mod backups;
pub mod commit;
pub mod databases;
pub mod failure;
pub mod failure_log;
pub mod harms;
pub mod jobs;
pub mod logs;
pub mod machine;
pub mod receipt;
pub mod releases;
pub mod responses;
pub mod timings;
pub mod usage;
pub mod volumes;
