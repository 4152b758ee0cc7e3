//! Who has uploaded which bundle. A digest is no secret, so naming one proves nothing; having sent the content does.
//!
//! The record only has to last from an upload to the deployment that follows it, and both nodes that store the bundle keep it in
//! memory. A client whose record is lost is asked to send the bundle again.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// How many uploads a node remembers.
const CAPACITY: usize = 10_000;

/// The latest uploads that this node knows of, as pairs of digest and caller.
#[derive(Debug, Default)]
pub struct Uploads(Mutex<VecDeque<(String, String)>>);

impl Uploads {
    pub(crate) fn record(&self, digest: &str, uploader: &str) {
        let mut all = self.all();
        all.retain(|(known, by)| known != digest || by != uploader);
        if all.len() == CAPACITY {
            all.pop_front();
        }
        all.push_back((digest.to_owned(), uploader.to_owned()));
    }

    pub(crate) fn has(&self, digest: &str, uploader: &str) -> bool {
        self.all().iter().any(|(known, by)| known == digest && by == uploader)
    }

    fn all(&self) -> MutexGuard<'_, VecDeque<(String, String)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
