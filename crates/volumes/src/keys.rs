//! Manages the encryption keys of restic repositories. Only the server handles the cluster's password; restic
//! never sees it.

mod file;
pub(crate) mod rotation;
mod stored;
mod temporary;

pub(crate) use stored::StoredKeys;
pub(crate) use temporary::TemporaryKey;

/// The result of a key operation. An error consists of the HTTP status to send to restic and a message for
/// users.
type KeyResult<T = ()> = Result<T, (http::StatusCode, String)>;

/// Maximum size of a key file, and of the list of a repository's keys. A key file usually has about 450 bytes.
const MAX_BYTES: usize = 16 << 10;
