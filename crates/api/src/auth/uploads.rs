//! Records who uploaded each bundle. A digest is not secret, so a caller proves access to a bundle only by
//! uploading its content.
//!
//! An upload record is needed only until the bundle is deployed, so the two nodes that store the bundle keep
//! the record in memory. If the record is missing, the client is asked to upload the bundle again.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Maximum number of upload records that a node keeps.
const MAX_UPLOAD_RECORDS: usize = 10_000;

/// The most recent uploads known to this node, as `(digest, uploader)` pairs.
#[derive(Debug, Default)]
pub struct UploadRecords(Mutex<VecDeque<(String, String)>>);

impl UploadRecords {
    pub(crate) fn record(&self, digest: &str, uploader: &str) {
        let (mut entries, entry) = (self.0.lock(), (digest.to_owned(), uploader.to_owned()));
        entries.retain(|other| *other != entry);
        if entries.len() == MAX_UPLOAD_RECORDS {
            entries.pop_front();
        }
        entries.push_back(entry);
    }

    pub(crate) fn contains(&self, digest: &str, uploader: &str) -> bool {
        self.0.lock().contains(&(digest.to_owned(), uploader.to_owned()))
    }
}
