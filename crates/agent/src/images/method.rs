//! Chooses how to export an image.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use crate::mutex::lock;

/// How many times longer the engine takes to push a byte, which it compresses with gzip, than to put it in an archive.
const PUSH_COST: u64 = 3;
/// Below this size, either way is fast.
const LARGE_CHANGE_BYTES: u64 = 50_000_000;

#[derive(Debug)]
pub(super) enum Method {
    Push,
    Save,
    /// Read the archive, and then push the image in the background, because the engine skips only layers that it has
    /// pushed before. The token must live until that push ends.
    SaveAndWarmUp(Arc<()>),
}

/// The cache scopes whose last image was mostly new, each with the token of its warm-up.
#[derive(Debug, Default)]
pub(super) struct LargeChanges(Mutex<BTreeMap<String, Weak<()>>>);

impl LargeChanges {
    /// Chooses the method for an image of `size` bytes, of which `new_size` are in new layers.
    pub(super) fn choose_method(&self, scope: &str, new_size: u64, size: u64) -> Method {
        let mut scopes = lock(&self.0);
        let is_large = new_size > LARGE_CHANGE_BYTES.max(size / PUSH_COST);
        match scopes.get(scope) {
            // If every image is mostly new, no later push would gain from a warm-up.
            Some(warm_up) if is_large || warm_up.strong_count() > 0 => Method::Save,
            None if is_large => {
                let token = Arc::new(());
                scopes.insert(scope.to_owned(), Arc::downgrade(&token));
                Method::SaveAndWarmUp(token)
            }
            Some(_) | None => {
                scopes.remove(scope);
                Method::Push
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LargeChanges, Method};

    #[test]
    fn pushes_only_small_changes_and_not_during_a_warm_up() {
        let changes = LargeChanges::default();
        let choose = |scope, new_megabytes: u64| changes.choose_method(scope, new_megabytes << 20, 800 << 20);
        let first = choose("app", 800);
        assert!(matches!(first, Method::SaveAndWarmUp(_)));
        assert!(matches!((choose("app", 5), choose("other", 5)), (Method::Save, Method::Push)));
        drop(first);
        assert!(matches!(choose("app", 5), Method::Push));
        assert!(matches!(choose("app", 400), Method::SaveAndWarmUp(_)));
        assert!(matches!(choose("app", 400), Method::Save));
        assert!(matches!(choose("app", 5), Method::Push));
    }
}
