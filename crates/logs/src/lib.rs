//! One node's archive of logs: what its instances have printed, and what its edge has reported about requests.
//!
//! Every call does blocking I/O, and takes the time and the secrets to mask from its caller. This crate does not
//! know where lines come from, or who may read them. `docs/design/logs.md` describes the files.

mod archive;
mod group;
mod line;
mod page;
pub mod requests;
mod retention;
mod search;

pub use archive::{Archive, Mask};
pub use group::Origin;
pub use line::{Checkpoint, Encoder, Lines, NANOS_PER_MS, Nanos};
pub use page::{Hit, Line, Page};
pub use retention::Limits;
pub use search::{Query, Scope, Window};
