//! Decides which instances a request for logs is about.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::{
    ClusterState, DeploymentId, Environment, EnvironmentId, Instance, InstanceGroup, InstanceId, NodeId,
    NodeStatus, ObservedState,
};
use temps_wire::proto::LogsRequest;
use tonic::Status;

use crate::result::ApiResult;

/// Number of recently crashed instances whose logs are included by default.
const MAX_CRASHED_INSTANCES: usize = 5;

/// Selects the instances whose logs are returned.
#[derive(Clone, Copy)]
pub(super) enum InstanceSelector {
    /// Running instances, plus exited ones whose logs may explain a failure.
    Relevant,
    /// The instances that a deployment started, and any instances that replaced them.
    Deployment(DeploymentId),
    Instance(InstanceId),
    /// An instance that is not, or no longer, in the cluster's state. Only the archives can have its log.
    Forgotten(InstanceId),
}

impl InstanceSelector {
    pub(super) fn from_request(
        state: &ClusterState,
        environment: &Environment,
        request: &LogsRequest,
    ) -> ApiResult<Self> {
        let target = format!("{} ({})", request.project, request.environment);
        if let Some(id) = request.instance.map(InstanceId) {
            let Some(instance) = state.instances.get(&id).filter(|i| i.environment == environment.id) else {
                return Ok(Self::Forgotten(id));
            };
            if is_node_unavailable(state, instance) {
                let node = state.node_name(instance.node);
                return Err(Status::failed_precondition(format!(
                    "the log of {id} is on node {node}, which is currently unavailable"
                )));
            }
            return Ok(Self::Instance(id));
        }
        let Some(id) = request.deployment.map(DeploymentId) else { return Ok(Self::Relevant) };
        let deployment = state.deployments.get(&id).filter(|d| d.environment == environment.id);
        deployment.ok_or_else(|| {
            Status::not_found(format!("there is no deployment {id} of {target}, or its logs have expired"))
        })?;
        Ok(Self::Deployment(id))
    }
}

fn is_node_unavailable(state: &ClusterState, instance: &Instance) -> bool {
    state.nodes.get(&instance.node).is_none_or(|node| node.status == NodeStatus::Lost)
}

/// Returns the deployment that an instance belongs to. A replacement instance has no recorded deployment. It
/// is attributed to the latest deployment of its release that started before the instance was created.
fn deployment_of(state: &ClusterState, instance: &Instance) -> Option<DeploymentId> {
    instance.deployment.or_else(|| {
        let mut earlier_deployments = state
            .deployments_of(instance.environment)
            .filter(|d| d.to == instance.release && d.started_at.is_some_and(|at| at <= instance.created_at));
        earlier_deployments.next().map(|d| d.id)
    })
}

pub(super) struct LogQuery {
    pub(super) environment: EnvironmentId,
    /// The process to read logs from, or empty for all processes.
    pub(super) process: String,
    pub(super) selector: InstanceSelector,
    pub(super) tail: u32,
}

impl LogQuery {
    /// Returns the instances whose archived lines are selected, or `None` for all.
    pub(super) fn archived_instances(&self, state: &ClusterState) -> Option<BTreeSet<InstanceId>> {
        match self.selector {
            InstanceSelector::Relevant => None,
            InstanceSelector::Instance(id) | InstanceSelector::Forgotten(id) => Some([id].into()),
            InstanceSelector::Deployment(id) => {
                let instances = state.instances.in_group(InstanceGroup::ByEnvironment(self.environment));
                Some(instances.filter(|i| deployment_of(state, i) == Some(id)).map(|i| i.id).collect())
            }
        }
    }

    /// Returns whether the query selects `instance`, which must belong to the environment.
    fn includes(&self, state: &ClusterState, instance: &Instance) -> bool {
        !instance.lost
            && (self.process.is_empty() || instance.process == self.process)
            && match self.selector {
                InstanceSelector::Relevant => true,
                InstanceSelector::Deployment(id) => deployment_of(state, instance) == Some(id),
                InstanceSelector::Instance(id) | InstanceSelector::Forgotten(id) => instance.id == id,
            }
    }

    pub(super) fn running_instances<'a>(
        &'a self,
        state: &'a ClusterState,
    ) -> impl Iterator<Item = &'a Instance> {
        state.instances_in(self.environment).filter(|i| i.occupies_node() && self.includes(state, i))
    }

    /// Returns the selected instances that have exited. The default selection covers instances whose logs may
    /// explain a failure: recently crashed instances and the instances of the newest deployment.
    pub(super) fn exited_instances<'a>(
        &'a self,
        state: &'a ClusterState,
    ) -> impl Iterator<Item = &'a Instance> {
        let candidates = || {
            let instances = state.instances.in_group(InstanceGroup::ByEnvironment(self.environment));
            let stopped_instances = instances.filter(|i| !i.occupies_node() && self.includes(state, i));
            stopped_instances.filter(|i| !is_node_unavailable(state, i))
        };
        let newest_deployment = state.deployments_of(self.environment).next().map(|d| d.id);
        let mut crashed_ids: Vec<_> = candidates()
            .filter(|i| i.exit.as_ref().is_some_and(|exit| !exit.requested))
            // The runs of a frequent job would displace the crashes.
            .filter(|i| i.job().is_none() || !self.process.is_empty())
            .map(|i| i.id)
            .collect();
        crashed_ids.sort_unstable_by_key(|id| Reverse(*id));
        crashed_ids.truncate(MAX_CRASHED_INSTANCES);
        candidates().filter(move |i| match self.selector {
            InstanceSelector::Relevant => {
                (newest_deployment.is_some() && i.deployment == newest_deployment)
                    || crashed_ids.contains(&i.id)
            }
            InstanceSelector::Deployment(_)
            | InstanceSelector::Instance(_)
            | InstanceSelector::Forgotten(_) => true,
        })
    }

    /// Returns the running instances whose logs are not being followed yet, grouped by node. Skips pending
    /// instances, which have no log yet.
    pub(super) fn unfollowed_instances(
        &self,
        state: &ClusterState,
        followed_ids: &BTreeSet<InstanceId>,
    ) -> BTreeMap<NodeId, Vec<InstanceId>> {
        group_by_node(
            self.running_instances(state)
                .filter(|i| i.observed != ObservedState::Pending && !followed_ids.contains(&i.id)),
        )
    }
}

pub(super) fn group_by_node<'a>(
    instances: impl Iterator<Item = &'a Instance>,
) -> BTreeMap<NodeId, Vec<InstanceId>> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for instance in instances {
        nodes.entry(instance.node).or_default().push(instance.id);
    }
    nodes
}
