//! Git on a node: pushes, and commits of connected repositories.
//!
//! A commit is hostile input. The server only moves its bytes and starts programs. Git and the [`hook`] run in a sandbox, in a
//! temporary repository, and exchange one typed request and one typed report with the server. See docs/design/push.md.

mod caches;
mod follow;
pub mod hook;
mod limits;
mod protocol;
mod receive;
mod sandbox;
mod workspace;

pub use caches::Caches;
pub use follow::GitClones;
