//! Volumes that were created before version 0.8, named `temps-<cluster>-<project>-<environment>-<volume>`.
//!
//! The project, environment and volume names may all contain dashes, so several environments can map to the
//! same volume name. The labels name the project and environment that created the volume, but a later
//! environment may have the same name. An engine cannot rename or relabel a volume. The node therefore
//! records the owner's environment ID when it first sees a legacy volume.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use bollard::models::Volume;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use temps_core::model::{ClusterState, Environment, EnvironmentId};

use super::{Tenant, is_labelled, label, name_prefix};
use crate::files;
use crate::runtime::docker::container::{ENVIRONMENT_LABEL, PROJECT_LABEL, ResourceOwner};

/// The owners of legacy volumes, by volume name.
pub(super) struct VolumeClaims {
    file: PathBuf,
    by_volume: Mutex<BTreeMap<String, VolumeClaim>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct VolumeClaim {
    /// `None` if the owner was already removed.
    owner: Option<EnvironmentId>,
    /// Whether the volume must never be deleted. Set if a preview owns the volume but it may also contain
    /// another environment's data.
    keep: bool,
}

/// Returns the name that versions before 0.8 gave a volume.
pub(super) fn volume_name(owner: &ResourceOwner, tenant: Tenant<'_>, volume: &str) -> String {
    format!("{}{}-{}-{volume}", name_prefix(owner), tenant.project, tenant.environment)
}

impl VolumeClaims {
    pub(super) fn open(file: PathBuf) -> io::Result<Self> {
        let claims = files::read_json(&file)?.value().unwrap_or_default();
        Ok(Self { file, by_volume: Mutex::new(claims) })
    }

    pub(super) fn owner(&self, volume: &str) -> Option<EnvironmentId> {
        self.by_volume.lock().get(volume)?.owner
    }

    /// Whether a volume that a preview created can be deleted.
    pub(super) fn is_disposable(&self, volume: &str, is_removed: impl Fn(EnvironmentId) -> bool) -> bool {
        self.by_volume
            .lock()
            .get(volume)
            .is_some_and(|claim| !claim.keep && claim.owner.is_none_or(is_removed))
    }

    /// Returns whether an environment may mount a volume. If so, the environment becomes the volume's owner,
    /// unless an owner is already recorded.
    pub(super) fn claim(&self, volume: &Volume, tenant: Tenant<'_>) -> io::Result<bool> {
        if !may_own(tenant, volume) {
            return Ok(false);
        }
        self.modify_claims(|claims| {
            let new_claim = VolumeClaim { owner: Some(tenant.id), keep: !tenant.preview };
            claims.entry(volume.name.clone()).or_insert(new_claim).owner == Some(tenant.id)
        })
    }

    /// Records an owner for each legacy volume that has none, and drops the records of deleted volumes.
    pub(super) fn update(
        &self,
        volumes: &[&Volume],
        state: &ClusterState,
        node: &ResourceOwner,
    ) -> io::Result<()> {
        let tenants_by_volume =
            if volumes.is_empty() { BTreeMap::new() } else { tenants_by_legacy_name(state, node) };
        self.modify_claims(|claims| {
            claims.retain(|name, _| volumes.iter().any(|volume| volume.name == *name));
            for volume in volumes {
                let tenants = tenants_by_volume.get(&volume.name).map(Vec::as_slice).unwrap_or_default();
                let claim = claims.entry(volume.name.clone()).or_insert_with(|| {
                    let owner_from_labels =
                        state.environment(label(volume, PROJECT_LABEL), label(volume, ENVIRONMENT_LABEL));
                    let owner_from_labels =
                        owner_from_labels.and_then(|environment| to_tenant(state, environment));
                    let owner =
                        owner_from_labels.iter().chain(tenants).find(|tenant| may_own(**tenant, volume));
                    VolumeClaim { owner: owner.map(|t| t.id), keep: owner.is_some_and(|t| !t.preview) }
                });
                claim.keep |= tenants.iter().any(|tenant| Some(tenant.id) != claim.owner);
            }
        })
    }

    /// Modifies the recorded volume owners. The change takes effect only after it is written to disk.
    fn modify_claims<T>(
        &self,
        change: impl FnOnce(&mut BTreeMap<String, VolumeClaim>) -> T,
    ) -> io::Result<T> {
        let mut claims = self.by_volume.lock();
        let mut new_claims = claims.clone();
        let result = change(&mut new_claims);
        if new_claims != *claims {
            files::write_json(&self.file, &new_claims)?;
            *claims = new_claims;
        }
        Ok(result)
    }
}

fn may_own(tenant: Tenant<'_>, volume: &Volume) -> bool {
    if is_labelled(volume) { tenant.matches_labels(volume) } else { !tenant.preview }
}

/// Maps each legacy volume name to the environments that mounted that volume before version 0.8, oldest
/// first.
fn tenants_by_legacy_name<'a>(
    state: &'a ClusterState,
    node: &ResourceOwner,
) -> BTreeMap<String, Vec<Tenant<'a>>> {
    let mut tenants = BTreeMap::<_, Vec<_>>::new();
    let local_environments = state
        .environments
        .values()
        .filter(|e| e.volume_node.is_none_or(|volume_node| volume_node == node.node));
    for tenant in local_environments.filter_map(|environment| to_tenant(state, environment)) {
        for volume in state.releases.in_group(tenant.id).flat_map(|release| release.spec.volumes.keys()) {
            tenants.entry(volume_name(node, tenant, volume)).or_default().push(tenant);
        }
    }
    tenants
}

fn to_tenant<'a>(state: &'a ClusterState, environment: &'a Environment) -> Option<Tenant<'a>> {
    Some(Tenant {
        id: environment.id,
        project: state.project_of_environment(environment.id)?,
        environment: &environment.name,
        preview: environment.preview.is_some(),
    })
}
