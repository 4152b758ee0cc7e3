//! Ties a request for a release to the state against which it was checked.

use serde::{Deserialize, Serialize};

use super::Command;
use crate::model::{ClusterState, DeploymentId, Environment, EnvironmentId, ReleaseId};

/// What the node that proposed a command had seen. If that has changed, the command is rejected as stale, and the
/// node checks the request again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// The releases of the command's environment. Unlike the cluster's revision, they change rarely, so a busy
    /// cluster does not keep a request from being accepted.
    Releases {
        environment: Option<EnvironmentId>,
        current: Option<ReleaseId>,
        /// The environment's newest deployment.
        newest: Option<DeploymentId>,
        /// The newest deployment that has neither ended nor been cancelled.
        pending: Option<DeploymentId>,
    },
    /// The cluster's revision. It is used for a command that is expected to be rejected, and is proposed only
    /// so that the audit log has it.
    Revision(u64),
}

impl Basis {
    pub(crate) fn of(state: &ClusterState, environment: Option<&Environment>) -> Self {
        let id = environment.map(|e| e.id);
        Self::Releases {
            environment: id,
            current: environment.and_then(|e| e.current),
            newest: id.and_then(|id| state.deployments_of(id).next()).map(|d| d.id),
            pending: id.and_then(|id| state.pending_deployment(id)).map(|d| d.id),
        }
    }
}

impl Command {
    pub(crate) fn basis(&self) -> Option<Basis> {
        if let Self::Deploy { basis, .. }
        | Self::Rollback { basis, .. }
        | Self::Redeploy { basis, .. }
        | Self::Restart { basis, .. } = self
        {
            *basis
        } else {
            None
        }
    }

    /// Whether the state has changed since the command was checked.
    pub(crate) fn has_stale_basis(&self, state: &ClusterState) -> bool {
        match self.basis() {
            None => false,
            Some(Basis::Revision(revision)) => revision != state.revision,
            Some(basis @ Basis::Releases { .. }) => {
                basis != Basis::of(state, self.released_environment(state))
            }
        }
    }

    fn released_environment<'a>(&self, state: &'a ClusterState) -> Option<&'a Environment> {
        if let Self::Deploy { project, environment, .. }
        | Self::Rollback { project, environment, .. }
        | Self::Restart { project, environment, .. } = self
        {
            state.environment(project, environment)
        } else if let Self::Redeploy { deployment, .. } = self {
            state.environments.get(&state.deployments.get(deployment)?.environment)
        } else {
            None
        }
    }
}
