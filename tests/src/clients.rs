//! The clients through which tests use a cluster: the command line, git, HTTP and a browser.

pub mod chrome;
pub mod cli;
pub mod dashboard;
pub(crate) mod failures;
pub mod http_client;
pub mod linearizability;
pub mod registers;
pub mod repository;
pub mod terminal;
pub mod watcher;
