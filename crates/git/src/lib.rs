//! Git support on a node: receives pushes and deploys commits of connected repositories.
//!
//! Commits are untrusted input. The server only passes them to other processes. Git and the [`hook`] run
//! in a sandbox, in a temporary repository, and exchange one typed request and one typed report with the
//! server. See docs/design/push.md.

mod caches;
mod fetch;
pub mod hook;
mod limits;
mod process;
mod protocol;
mod receive;
mod sandbox;
mod workspace;

pub use caches::GitCaches;
pub use fetch::GitFetcher;
