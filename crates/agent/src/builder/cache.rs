//! Isolates builds from each other's cached results.
//!
//! BuildKit has one cache for the whole engine. It looks up a layer by the step that produced the layer,
//! ignoring secret values and the contents of cache mounts. A Dockerfile can choose its own frontend, which
//! can request any cache by name. Cache keys are therefore keyed digests, which cannot be guessed.

use temps_core::model::PREVIEW_ENVIRONMENT;
use temps_core::nodes::assignment::BuildTask;

use crate::images::NodeKey;

pub(super) struct CacheKeys {
    /// Namespace for `RUN --mount=type=cache`. Depends on the cache scope. For a preview it also depends on
    /// the secret values: previews share a scope, and a compiler cache could leak one preview's secrets to
    /// another.
    pub(super) mount_namespace: String,
    /// An `/etc/hosts` entry derived from the cache scope and the secret values. BuildKit includes extra
    /// hosts in the cache key of every `RUN` step, but does not record them in the image.
    pub(super) extra_host: String,
}

impl CacheKeys {
    pub(super) fn new(key: &NodeKey, task: &BuildTask) -> Self {
        let secrets = || task.secrets.iter().flat_map(|(name, value)| [name.as_str(), value.0.as_str()]);
        let scope = task.cache_scope.as_str();
        // Include the ID of the last `--rebuild` release in the cache keys, so that a rebuild invalidates the
        // cache on every node.
        let cache = task.source.last_rebuild().map_or_else(|| scope.to_owned(), |id| format!("{scope}/{id}"));
        let layer_key = key.digest(["layers", cache.as_str()].into_iter().chain(secrets()));
        let is_shared = scope.ends_with(PREVIEW_ENVIRONMENT);
        Self {
            mount_namespace: key
                .digest(["mounts", cache.as_str()].into_iter().chain(secrets().filter(|_| is_shared))),
            extra_host: format!("{layer_key}.cache.invalid:127.0.0.1"),
        }
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::{Artifact, Redacted, ReleaseId, Source};
    use temps_core::nodes::assignment::BuildTask;

    use super::{CacheKeys, NodeKey};

    #[test]
    fn previews_share_cache_mounts_only_if_their_secrets_are_equal() {
        let dir = tempfile::tempdir().expect("a directory");
        let key = NodeKey::open(&dir.path().join("key.json")).expect("opened");
        let namespace = |scope: &str, secret: &str| {
            let task = BuildTask {
                release: ReleaseId(1),
                project: String::new(),
                environment: String::new(),
                secrets: [("TOKEN".to_owned(), Redacted(secret.to_owned()))].into(),
                cache_scope: scope.to_owned(),
                key_scope: String::new(),
                is_preview: false,
                source: Source::Bundle { bundle: Artifact::default() },
            };
            CacheKeys::new(&key, &task).mount_namespace
        };
        assert_eq!(namespace("p1/e1", "a"), namespace("p1/e1", "b"));
        assert_eq!(namespace("p1/preview", "a"), namespace("p1/preview", "a"));
        assert_ne!(namespace("p1/preview", "a"), namespace("p1/preview", "b"));
    }
}
