//! Chooses between the two ways to export an image.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// How many times longer the engine takes to push a byte, which it compresses with gzip, than to put it in an archive.
const PUSH_COST: u64 = 3;
/// Below this size, either way is fast.
const LARGE_CHANGE_BYTES: u64 = 50_000_000;

/// The cache scopes whose last image was mostly new.
#[derive(Debug, Default)]
pub(super) struct LargeChanges(Mutex<BTreeSet<String>>);

impl LargeChanges {
    /// Whether to push an image of `size` bytes, of which `new_size` are in new layers.
    ///
    /// A push of mostly new layers is slower than reading the whole image, but the engine skips only layers that it has
    /// pushed before. So it is worth it, unless the application's images are mostly new every time.
    pub(super) fn prefers_push(&self, scope: &str, new_size: u64, size: u64) -> bool {
        let mut scopes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if new_size > LARGE_CHANGE_BYTES.max(size / PUSH_COST) {
            scopes.insert(scope.to_owned())
        } else {
            scopes.remove(scope);
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LargeChanges;

    #[test]
    fn stops_pushing_only_while_every_image_is_mostly_new() {
        let changes = LargeChanges::default();
        let push = |scope, new_megabytes: u64| changes.prefers_push(scope, new_megabytes << 20, 800 << 20);
        assert_eq!([800, 5, 400, 5].map(|size| push("layered", size)), [true; 4]);
        assert_eq!([800, 400, 400, 5].map(|size| push("one layer", size)), [true, false, false, true]);
    }
}
