//! The variables and secrets of an environment that its newest release does not have yet.
//!
//! The comparison of a restart cannot supply these: it needs a quorum and a deployer, and it fails once a required
//! secret has been removed, which is when the page must offer to withdraw the removal.

use std::collections::BTreeSet;

use temps_core::model::{ClusterState, SecretForm};
use temps_core::previews::config_layers;
use temps_core::releasing::accepted_release;

use crate::dashboard::choices::Target;

/// Has only names, which every viewer of the project may see. It is empty if there is no release.
#[derive(Default)]
pub(super) struct Pending {
    /// The variables and secrets that are new, or have a new value.
    pub(super) changed: BTreeSet<String>,
    /// The values that only the release still has. It does not record which of them were secrets.
    pub(super) removed: BTreeSet<String>,
    /// The values of a preview that the next release inherits in place of what this one has.
    pub(super) inherited: BTreeSet<String>,
    /// Whether the newest release is the live one, to whose values a withdrawal returns.
    pub(super) can_withdraw: bool,
}

impl Pending {
    pub(super) fn of(state: &ClusterState, target: &Target) -> Self {
        let environment = state.environment(&target.project, &target.environment);
        let Some((environment, release)) = environment.and_then(|e| Some((e, accepted_release(state, e)?)))
        else {
            return Self::default();
        };
        let variables = environment.variables.iter().map(|(name, value)| (name, value, &release.variables));
        let secrets = environment.secrets.iter().map(|(name, secret)| match secret.form {
            SecretForm::Variable => (name, &secret.value, &release.variables),
            SecretForm::File => (name, &secret.value, &release.files),
        });
        let changed =
            variables.chain(secrets).filter(|(name, value, released)| released.get(*name) != Some(*value));
        let live = state.live_release(environment);
        let mut pending = Self {
            changed: changed.map(|(name, ..)| name.clone()).collect(),
            can_withdraw: live
                .is_some_and(|live| live.variables == release.variables && live.files == release.files),
            ..Self::default()
        };
        let parent = config_layers(state, &target.project, None, &release.spec).pop();
        for (name, value) in release.variables.iter().chain(&release.files) {
            if environment.variables.contains_key(name) || environment.secrets.contains_key(name) {
                continue;
            }
            let inherited =
                parent.and_then(|e| e.secrets.get(name).map(|s| &s.value).or(e.variables.get(name)));
            if inherited.or(release.spec.variables.get(name)) != Some(value) {
                let names = if inherited.is_some() { &mut pending.inherited } else { &mut pending.removed };
                names.insert(name.clone());
            }
        }
        pending
    }

    pub(super) fn count(&self) -> usize {
        self.changed.len() + self.removed.len() + self.inherited.len()
    }
}
