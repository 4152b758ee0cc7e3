//! Next.js build inputs that are passed to every build. If a Dockerfile does not use these inputs, they
//! affect neither the build nor its cache.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_core::containers::ACTION_KEY_SECRET;
use temps_core::model::{BuildOptions, Redacted, Variables};
use temps_core::nodes::assignment::BuildTask;

/// Build argument that Next.js puts into URLs and headers.
const DEPLOYMENT_ID_ARG: &str = "NEXT_DEPLOYMENT_ID";

type DeriveFn = dyn Fn(&str) -> [u8; 32] + Send + Sync;

/// Derives a secret key from a purpose string. Every node of a cluster derives the same key.
pub struct ClusterKeys(Box<DeriveFn>);

impl ClusterKeys {
    /// Wraps the cluster's key derivation function.
    pub fn new(derive: impl Fn(&str) -> [u8; 32] + Send + Sync + 'static) -> Self {
        Self(Box::new(derive))
    }

    /// Returns the build's secrets. Adds a Server Action key, derived from the key scope, unless the user
    /// provided a key.
    pub(super) fn secrets(&self, task: &BuildTask, options: &BuildOptions) -> Variables {
        // Do not change this string: every derived key would change, and the next deployment would break
        // pages that are already open in browsers.
        let derive_key = || STANDARD.encode((self.0)(&format!("Next.js action key of {}", task.key_scope)));
        let key = options.args.get(ACTION_KEY_SECRET).cloned().unwrap_or_else(derive_key);
        let mut secrets = task.secrets.clone();
        secrets.entry(ACTION_KEY_SECRET.to_owned()).or_insert(Redacted(key));
        secrets
    }

    /// Returns the build's options. Adds a deployment ID if the Dockerfile declares that argument and the
    /// user has not set it.
    pub(super) fn options(
        &self,
        task: &BuildTask,
        options: &BuildOptions,
        context_digest: &str,
        dockerfile: &str,
    ) -> BuildOptions {
        let mut options = options.clone();
        if needs_deployment_id(dockerfile) {
            let secrets: Vec<_> = task.secrets.iter().map(|(name, value)| (name, &value.0)).collect();
            let build_inputs = serde_json::json!([context_digest, dockerfile, options, secrets]);
            let derive_id =
                || hex::encode(&(self.0)(&format!("Next.js deployment id of {build_inputs}"))[..10]);
            // The ID appears in every page, so it is public even if the user stores it as a secret.
            let id = task.secrets.get(DEPLOYMENT_ID_ARG).map_or_else(derive_id, |secret| secret.0.clone());
            options.args.entry(DEPLOYMENT_ID_ARG.to_owned()).or_insert(id);
        }
        options
    }
}

/// Whether the Dockerfile declares the deployment ID argument without a default value.
fn needs_deployment_id(dockerfile: &str) -> bool {
    let mut default_values = Vec::new();
    let mut is_arg_continuation = false;
    for line in dockerfile.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        let mut words = line.trim_end_matches('\\').split_whitespace();
        if is_arg_continuation || words.next().is_some_and(|word| word.eq_ignore_ascii_case("ARG")) {
            let pairs = words.map(|word| word.split_once('=').unwrap_or((word, "")));
            default_values
                .extend(pairs.filter(|(name, _)| *name == DEPLOYMENT_ID_ARG).map(|(_, value)| value));
            is_arg_continuation = line.ends_with('\\');
        }
    }
    !default_values.is_empty()
        && default_values.iter().all(|value| value.trim_matches(['"', '\'']).is_empty())
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};
    use temps_core::model::{Artifact, BuildOptions, Redacted, ReleaseId, Source, Variables};
    use temps_core::nodes::assignment::BuildTask;

    use super::{ACTION_KEY_SECRET, ClusterKeys};

    #[test]
    fn action_key_is_stable_per_scope_and_can_be_overridden() {
        let keys = ClusterKeys::new(|purpose| Sha256::digest(purpose).into());
        let action_key = |cache: &str, release, secrets| {
            let task = BuildTask {
                release: ReleaseId(release),
                project: String::new(),
                environment: String::new(),
                secrets,
                cache_scope: String::new(),
                key_scope: cache.to_owned(),
                is_preview: false,
                source: Source::Bundle { bundle: Artifact::default() },
            };
            keys.secrets(&task, &BuildOptions::default())[ACTION_KEY_SECRET].0.clone()
        };
        let first_key = action_key("1/1", 1, Variables::new());
        assert_eq!(first_key.len(), 44, "32 bytes in base64");
        assert_eq!(action_key("1/1", 2, Variables::new()), first_key);
        assert_ne!(action_key("1/previews", 1, Variables::new()), first_key);
        assert_eq!(
            action_key("1/1", 1, [(ACTION_KEY_SECRET.to_owned(), Redacted("own".to_owned()))].into()),
            "own"
        );
    }
}
