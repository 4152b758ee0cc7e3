//! The engine that tests share, also across processes.

use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;

/// Returns the socket in `DOCKER_HOST`. There is no default, so that no test changes a user's own engine by accident.
pub(crate) fn engine_socket() -> PathBuf {
    let host = std::env::var("DOCKER_HOST").unwrap_or_default();
    host.strip_prefix("unix://").expect("this test needs a Docker engine in DOCKER_HOST=unix://PATH").into()
}

/// Returns twelve hexadecimal digits that differ from those of other tests, and of leftovers from earlier runs.
pub(crate) fn unique_id() -> String {
    format!("{:012x}", RandomState::new().hash_one(std::process::id()) >> 16)
}
