//! Packs a directory into a compressed archive for upload to the cluster. The cluster either runs the
//! contents directly or builds an image from them.
//!
//! The archive is a zstd-compressed tar. It is reproducible, so the same files have the same digest on every
//! machine: entries are sorted, owners are zero, modes are 0755 or 0644 depending on the executable bit, and
//! the mtime is derived from the contents. A file that grows during packing is truncated to its initial size.

mod checkout;
mod contents;
mod credentials;
pub mod delta;
mod dockerignore;
mod git_filter;
mod gitignore;
mod left_out;
mod link;
mod mtime;
mod pack;
mod patterns;
mod plan;
mod progress;
mod retime;
mod tempsignore;
#[cfg(test)]
mod tests;
mod upload_filter;
mod walk;

use std::fs::File;
use std::path::{Path, PathBuf};

use temps_core::text;

pub use credentials::Credential;
pub(crate) use dockerignore::DockerIgnore;
pub use left_out::GitIgnored;
pub use pack::pack;
pub(crate) use patterns::PathKind;
pub use plan::PackPlan;
pub use tempsignore::{FILE_NAME as IGNORE_FILE, IgnoreError};
pub(crate) use upload_filter::UploadFilter;

use crate::Directory;
use walk::{Entry, EntryKind};

/// Maximum size of a compressed bundle, in bytes.
pub const MAX_BUNDLE_BYTES: u64 = 2 << 30;

/// A directory packed into a compressed archive.
#[derive(Debug)]
pub struct Bundle {
    /// The archive, as an anonymous temporary file that is deleted on drop.
    pub file: File,
    /// Hex-encoded SHA-256 of the archive.
    pub digest: String,
    pub bytes: u64,
    /// Number of files in the archive.
    pub files: usize,
    /// A digest of the files that [`PackPlan::watching`] selects, and of the Dockerfile. `None` if a pattern selects none.
    pub watched_files: Option<String>,
    pub git_ignored: GitIgnored,
    /// The files that were left out because they contain a key or token of Temps.
    pub credentials: Vec<(PathBuf, Credential)>,
}

#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("cannot write the bundle in {}: {source}", std::env::temp_dir().display())]
    Write { source: std::io::Error },
    #[error("{} is not a directory", path.display())]
    NotADirectory { path: PathBuf },
    #[error("there is nothing to deploy in {}", path.display())]
    Empty { path: PathBuf },
    #[error(
        "{} is a symbolic link to {}, which is outside of the project directory. The link would be broken on a node; copy the target into the project directory, or add the link to {IGNORE_FILE}",
        path.display(), target.display()
    )]
    LinkEscapes { path: PathBuf, target: PathBuf },
    #[error("{} is a {kind} and cannot be deployed; remove it, or add it to {IGNORE_FILE}", path.display())]
    SpecialFile {
        path: PathBuf,
        /// The file type, such as "socket".
        kind: &'static str,
    },
    #[error("you do not have permission to read {}; if the application does not need it, add the line `{line}` to {}", path.display(), ignore_file.display())]
    PermissionDenied {
        path: PathBuf,
        /// An ignore pattern that would exclude the path.
        line: String,
        /// The ignore file to add the pattern to.
        ignore_file: PathBuf,
    },
    /// Every packing attempt failed because a file shrank while it was being read.
    #[error("{} changed during packing; try again when nothing is writing to it, or add it to {IGNORE_FILE}", path.display())]
    Changed { path: PathBuf },
    #[error("the bundle is larger than {}; the largest parts are {largest}. Add unneeded files to {IGNORE_FILE}", text::bytes(*limit))]
    TooLarge {
        /// The limit in bytes.
        limit: u64,
        /// The largest top-level entries, with their sizes.
        largest: String,
    },
    #[error("packing the bundle was cancelled")]
    Cancelled,
    #[error(transparent)]
    Ignore(#[from] IgnoreError),
}

impl BundleError {
    /// Returns the error for an ignore file whose contents cannot be used.
    fn invalid_file(
        root: &Directory,
        name: &str,
        reason: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        let source = std::io::Error::new(std::io::ErrorKind::InvalidData, reason);
        Self::Read { path: root.path().join(name), source }
    }

    /// Converts an I/O error on `path`, which is relative to `root`.
    fn from_io(root: &Directory, path: &Path, source: std::io::Error) -> Self {
        if source.kind() == std::io::ErrorKind::PermissionDenied && !path.as_os_str().is_empty() {
            let line = tempsignore::pattern_for(path);
            return Self::PermissionDenied {
                path: path.to_owned(),
                line,
                ignore_file: root.path().join(IGNORE_FILE),
            };
        }
        Self::Read { path: root.path().join(path), source }
    }
}
