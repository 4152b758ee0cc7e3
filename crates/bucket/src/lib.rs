//! Reads and writes the files of a backup destination: an S3-compatible bucket or a directory.
//!
//! This is the only bucket client. It has its own retries and timeouts, so callers must not add retries. The
//! client-only build of `temps` uses it too, so it must compile for macOS and Windows.

pub mod backup_names;
mod bucket;
pub mod directory;
mod error;
mod location;
mod store;
#[cfg(test)]
mod tests;

pub use bucket::{Bucket, system_roots};
pub use error::{Error, ErrorKind, root_cause};
pub use location::{Location, without_bucket_in_endpoint};
pub use store::{ObjectStore, StoredObject};
