//! Short-lived tokens that let the git receive hook act on behalf of the user who pushed.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::caller::Caller;

/// The caller of each git push in progress on this node, keyed by token hash.
#[derive(Debug, Default)]
pub struct PushTokens(Mutex<BTreeMap<String, Caller>>);

impl PushTokens {
    /// Registers a token by its hash. The token authenticates as `caller` until the returned guard is
    /// dropped.
    pub(crate) fn insert(self: &Arc<Self>, hash: String, caller: Caller) -> PushTokenGuard {
        self.0.lock().insert(hash.clone(), caller);
        PushTokenGuard { tokens: Arc::clone(self), hash }
    }

    /// Looks up the caller for a token hash.
    pub(crate) fn caller(&self, hash: &str) -> Option<Caller> {
        self.0.lock().get(hash).cloned()
    }
}

/// Revokes a temporary push token when dropped.
#[derive(Debug)]
pub struct PushTokenGuard {
    tokens: Arc<PushTokens>,
    hash: String,
}

impl Drop for PushTokenGuard {
    fn drop(&mut self) {
        self.tokens.0.lock().remove(&self.hash);
    }
}
