//! Limits how many logs one token or person follows through this node. A stream that nobody reads holds memory, and
//! one of the streams of a connection that all projects share.

use std::sync::Arc;

use futures_util::StreamExt;
use parking_lot::Mutex;
use tonic::Status;

use super::caller::{Caller, Principal};
use crate::result::{ApiResult, ApiStream};

pub(crate) const MAX_FOLLOWED_LOGS: usize = 100;

/// Has one entry for each followed log. The log's stream holds the entry's second reference.
#[derive(Debug, Default)]
pub struct Followers(Mutex<Vec<Arc<Principal>>>);

impl Followers {
    /// Calls `follow` if the caller is below the limit, and counts its stream until that is dropped.
    pub(crate) fn admit<T: 'static>(
        &self,
        caller: &Caller,
        follow: impl FnOnce() -> ApiStream<T>,
    ) -> ApiResult<ApiStream<T>> {
        let mut entries = self.0.lock();
        entries.retain(|entry| Arc::strong_count(entry) > 1);
        if entries.iter().filter(|entry| ***entry == caller.principal).count() >= MAX_FOLLOWED_LOGS {
            return Err(Status::resource_exhausted(format!(
                "{} already follows {MAX_FOLLOWED_LOGS} logs through this node; close some of them",
                caller.name
            )));
        }
        let entry = Arc::new(caller.principal);
        entries.push(Arc::clone(&entry));
        drop(entries);
        let stream = follow().inspect(move |_| {
            let _held = &entry;
        });
        Ok(stream.boxed())
    }
}
