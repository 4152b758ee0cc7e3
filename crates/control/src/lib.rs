//! Background tasks that run on the leader (duties): planning, tracking node liveness, ordering certificates,
//! saving backups, scheduling jobs and volume backups, polling repositories, moving public addresses,
//! recording problems, and sending notifications.
//!
//! This crate does not know what a plan contains or what runs on a node. A former leader that still runs its
//! duties does no harm, for two reasons. First, each plan carries the state revision that it was computed
//! from, so stale plans are rejected. Second, its liveness updates are never forwarded to the new leader.

mod acme;
mod backups;
mod broken_paths;
mod certificates;
mod dns;
mod download;
mod due_times;
mod duty;
mod floating;
mod forge;
mod jobs;
mod lease;
#[cfg(test)]
mod mock;
mod notify;
mod problems;
mod provider;
mod public_addresses;
mod repositories;
mod request;
mod resolve;
mod scheduler;
mod task_failures;
#[cfg(test)]
mod testing;
mod volumes;

pub use backups::{BackupEncoder, BackupSaver, DailyBackups, failure_reason};
pub use broken_paths::{PathSource, PathWatcher};
pub use certificates::CertificateManager;
pub use download::{Download, DownloadRequest, public_addresses};
pub use duty::{Duty, propose};
pub use jobs::JobTimer;
pub use lease::LivenessMonitor;
pub use notify::{Notifier, QuorumAlarm, send_directly};
pub use problems::ProblemReporter;
pub use public_addresses::AddressMover;
pub use repositories::{CommitResult, GitClient, Origin, PendingCommit, RemoteRefs, RepositoryWatcher};
pub use scheduler::Scheduler;
pub use task_failures::report_task_failures;
pub use volumes::VolumeTimer;
