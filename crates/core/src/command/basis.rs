//! Ties a request to the state against which it was checked, or with which it was merged.

use serde::{Deserialize, Serialize};

use super::{Access, AddressCommand, Command, NewRepository, RepositoryCommand};
use crate::model::{
    ClusterState, Deployment, DeploymentId, Environment, EnvironmentId, ReleaseId, Repository,
};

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
    /// A fingerprint of the settings that the command replaces, and from which it has copied the fields that
    /// the request left out. For a command that controls a deployment, a fingerprint of its
    /// [position](Deployment::position).
    Record(u64),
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
    /// Ties a command that was merged with a record of `state` to that record, so that it cannot undo a
    /// concurrent change. Other commands are returned unchanged.
    #[must_use]
    pub fn based_on_record(mut self, state: &ClusterState) -> Self {
        let record = self.record_fingerprint(state).filter(|_| state.format().merges_records());
        if let Self::SetAcme { basis, .. }
        | Self::SetMaintenance { basis, .. }
        | Self::Cancel { basis, .. }
        | Self::Pause { basis, .. }
        | Self::Resume { basis, .. }
        | Self::Promote { basis, .. }
        | Self::Access(Access::UpdateUser { basis, .. })
        | Self::Addresses(AddressCommand::Add { basis, .. })
        | Self::Repositories(RepositoryCommand::Connect(NewRepository { basis, .. })) = &mut self
        {
            *basis = record.map(Basis::Record);
        }
        self
    }

    pub(crate) fn basis(&self) -> Option<Basis> {
        if let Self::Deploy { basis, .. }
        | Self::Rollback { basis, .. }
        | Self::Redeploy { basis, .. }
        | Self::Restart { basis, .. }
        | Self::SetAcme { basis, .. }
        | Self::SetMaintenance { basis, .. }
        | Self::Cancel { basis, .. }
        | Self::Pause { basis, .. }
        | Self::Resume { basis, .. }
        | Self::Promote { basis, .. }
        | Self::Access(Access::UpdateUser { basis, .. })
        | Self::Addresses(AddressCommand::Add { basis, .. })
        | Self::Repositories(RepositoryCommand::Connect(NewRepository { basis, .. })) = self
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
            Some(Basis::Record(seen)) => Some(seen) != self.record_fingerprint(state),
            Some(basis @ Basis::Releases { .. }) => {
                basis != Basis::of(state, self.released_environment(state))
            }
        }
    }

    fn record_fingerprint(&self, state: &ClusterState) -> Option<u64> {
        let json = if let Self::SetAcme { .. } = self {
            serde_json::to_string(&state.tls.acme)
        } else if let Self::SetMaintenance { project, environment, .. } = self {
            serde_json::to_string(&state.environment(project, environment).map(|e| &e.maintenance))
        } else if let Self::Access(Access::UpdateUser { user, .. }) = self {
            serde_json::to_string(&state.people.by_id.get(user).map(|user| &user.grant))
        } else if let Self::Addresses(AddressCommand::Add { address, .. }) = self {
            serde_json::to_string(&state.addresses.get(address).map(|address| &address.method))
        } else if let Self::Repositories(RepositoryCommand::Connect(new)) = self {
            // Each connection has a different ciphertext.
            let repository = state.project(&new.project).and_then(|p| state.repositories.get(&p.id));
            serde_json::to_string(&repository.map(|repository| &repository.secret))
        } else if let Self::Cancel { deployment, .. }
        | Self::Pause { deployment, .. }
        | Self::Resume { deployment, .. }
        | Self::Promote { deployment, .. } = self
        {
            serde_json::to_string(&state.deployments.get(deployment).map(Deployment::position))
        } else {
            return None;
        };
        json.ok().map(|json| Repository::fingerprint(&json))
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
