//! Chooses how to export an image.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// How many times longer the engine takes to push a byte, which it compresses with gzip, than to put it in an archive.
const PUSH_COST: u64 = 3;
/// Below this size, either way is fast.
const LARGE_CHANGE_BYTES: u64 = 50_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Push,
    Save,
    /// Read the archive, and then push the image in the background, because the engine skips only layers that it has
    /// pushed before.
    SaveAndWarmUp,
}

/// The cache scopes whose last image was mostly new, each with its warm-up.
#[derive(Debug, Default)]
pub(super) struct LargeChanges(Mutex<BTreeMap<String, AbortOnDropHandle<()>>>);

impl LargeChanges {
    /// Chooses the method for an image of `size` bytes, of which `new_size` are in new layers.
    pub(super) fn choose_method(&self, scope: &str, new_size: u64, size: u64) -> Method {
        let mut scopes = self.0.lock();
        let is_large = new_size > LARGE_CHANGE_BYTES.max(size / PUSH_COST);
        match scopes.get(scope) {
            // If every image is mostly new, no later push would gain from a warm-up.
            Some(warm_up) if is_large || !warm_up.is_finished() => Method::Save,
            None if is_large => Method::SaveAndWarmUp,
            Some(_) | None => {
                scopes.remove(scope);
                Method::Push
            }
        }
    }

    pub(super) fn spawn_warm_up(&self, scope: &str, warm_up: impl Future<Output = ()> + Send + 'static) {
        self.0.lock().insert(scope.to_owned(), AbortOnDropHandle::new(tokio::spawn(warm_up)));
    }
}

#[cfg(test)]
mod tests {
    use super::LargeChanges;
    use super::Method::{Push, Save, SaveAndWarmUp};

    #[tokio::test]
    async fn pushes_only_small_changes_and_not_during_a_warm_up() {
        let changes = LargeChanges::default();
        let choose = |scope, new_megabytes: u64| changes.choose_method(scope, new_megabytes << 20, 800 << 20);
        assert_eq!(
            [800, 800].map(|size| choose("app", size)),
            [SaveAndWarmUp; 2],
            "until an export succeeds"
        );
        let (ended_tx, ended_rx) = tokio::sync::oneshot::channel();
        changes.spawn_warm_up("app", async { ended_tx.send(()).unwrap() });
        assert_eq!([choose("app", 5), choose("other", 5)], [Save, Push]);
        ended_rx.await.unwrap();
        assert_eq!([400, 5, 400].map(|size| choose("app", size)), [Save, Push, SaveAndWarmUp]);
    }
}
