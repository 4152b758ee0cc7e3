//! Node drain and removal, edge metrics, domains and certificates, access control, git pushes and the
//! dashboard.
//!
//! ACME and mail servers, webhook receivers and browsers use the loopback interface, so cases that need them run on
//! processes.

mod access;
mod backups;
mod cluster_domain;
mod commands;
mod dashboard;
mod domains;
mod drain;
mod edges;
mod history;
mod isolation;
mod lifecycle;
mod notifications;
mod previews;
mod push;
mod remote;
mod remove;
mod repositories;
mod resources;
mod shared_domain;
mod slow_readers;
mod trust;
