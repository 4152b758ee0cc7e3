//! Builds the task for a `temps run` command.
//!
//! A command that uses the live release shares the volumes with the running instances. A command that uses
//! any other release only borrows the volumes: it mounts them while they are unused, and must stop when an
//! instance or a deployment needs them.

use std::fmt;

use super::{InstanceTask, STANDALONE_INSTANCE, instance_task};
use crate::model::{
    ClusterState, DeploymentId, Environment, EnvironmentId, EnvironmentStatus, Instance, InstanceId, NodeId,
    Release, ReleaseId,
};
use crate::routing::links;
use crate::volumes;

#[derive(Clone, Debug)]
pub struct StandaloneTask {
    pub task: InstanceTask,
    /// Notes for the user: which release the command uses, and what is unavailable to the command.
    pub notes: Vec<String>,
}

/// Something that writes to an environment's volumes, or may begin to at any moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeUser {
    Deployment(DeploymentId),
    LiveRelease,
    Instance(InstanceId),
}

impl fmt::Display for VolumeUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deployment(id) => write!(f, "deployment {id}"),
            Self::LiveRelease => f.write_str("the live release"),
            Self::Instance(id) => write!(f, "instance {id}"),
        }
    }
}

impl InstanceTask {
    /// Whether this task is a `temps run` command that mounts the volumes with a release that is not live.
    /// Such a command must stop as soon as its environment has a [`volume_user`].
    #[must_use]
    pub fn borrows_volumes(&self) -> bool {
        self.instance.id == STANDALONE_INSTANCE && self.instance.deployment.is_some()
    }
}

/// Builds the task for a `temps run` command, configured like an instance of `process`. The command uses the
/// release of `deployment`, or the live release by default. Returns `None` if that release has no such
/// process, or while the environment's volumes are being replaced.
#[must_use]
pub fn standalone_task(
    state: &ClusterState,
    environment: EnvironmentId,
    deployment: Option<DeploymentId>,
    process: &str,
    node: NodeId,
) -> Option<StandaloneTask> {
    let environment = state.environments.get(&environment).filter(|e| !volumes::is_held(state, e.id))?;
    let live = state.live_release(environment);
    let release = match deployment {
        Some(id) => {
            let deployment = state.deployments.get(&id).filter(|d| d.environment == environment.id)?;
            state.releases.get(&deployment.to)?
        }
        None => live?,
    };
    let instance = Instance::new(STANDALONE_INSTANCE, environment.id, release.id, process, node);
    let mut task = instance_task(state, &instance)?;
    let Some(id) = deployment.filter(|_| live.is_none_or(|live| live.id != release.id)) else {
        let mut notes = vec![format!("Using the live release {}.", release.id)];
        if let Some(failed) = state.failed_deployment(environment.id).filter(|_| deployment.is_none()) {
            notes.push(format!("To use the release that failed, add `--deployment {}`.", failed.id.0));
        }
        return Some(StandaloneTask { task, notes });
    };
    let mut notes = vec![format!("Using release {} of deployment {id}, which is not live.", release.id)];
    if !task.volumes.is_empty() {
        let paths = Vec::from_iter(task.volumes.values().map(String::as_str)).join(", ");
        if let Some(reason) = volume_obstacle(state, environment, node) {
            task.volumes.clear();
            notes.push(format!("The volumes ({paths}) are not mounted, because {reason}."));
        } else {
            task.instance.deployment = Some(id);
            notes.push(format!(
                "The volumes ({paths}) are mounted. Deploying or starting the application stops this command."
            ));
        }
    }
    for name in lost_links(state, environment, release) {
        task.link_names.remove(name);
        notes.push(format!(
            "The link `{name}` does not work as in this release, because a later one changed it."
        ));
    }
    Some(StandaloneTask { task, notes })
}

/// Returns the deployment, release or instance that uses the environment's volumes. While they are in use,
/// `temps run` can mount them only with the live release.
#[must_use]
pub fn volume_user(state: &ClusterState, environment: EnvironmentId) -> Option<VolumeUser> {
    let has_volumes = |id: ReleaseId| state.releases.get(&id).is_some_and(|r| !r.spec.volumes.is_empty());
    if let Some(deployment) = state.open_deployments_of(environment).find(|d| has_volumes(d.to)) {
        return Some(VolumeUser::Deployment(deployment.id));
    }
    let running = state.environments.get(&environment).filter(|e| e.status != EnvironmentStatus::Stopped);
    if running.and_then(|e| e.current).is_some_and(has_volumes) {
        return Some(VolumeUser::LiveRelease);
    }
    let mut instances = state.instances_in(environment).filter(|i| i.occupies_node());
    instances.find(|i| has_volumes(i.release)).map(|i| VolumeUser::Instance(i.id))
}

fn volume_obstacle(state: &ClusterState, environment: &Environment, node: NodeId) -> Option<String> {
    Some(match (volume_user(state, environment.id), environment.volume_node) {
        (Some(user @ VolumeUser::LiveRelease), _) => {
            format!("{user} uses them; `temps stop` frees them, but takes the application offline")
        }
        (Some(user @ (VolumeUser::Deployment(_) | VolumeUser::Instance(_))), _) => {
            format!("{user} still uses them")
        }
        (None, Some(volume_node)) if volume_node == node => return None,
        (None, Some(volume_node)) => {
            format!("their node {} is unreachable or lacks this image", state.node_name(volume_node))
        }
        (None, None) => "no node has them".to_owned(),
    })
}

/// Returns the host names of the release's links that no longer lead to the linked project. This happens when
/// a later release changes a link, because all releases of an environment share one set of host names.
fn lost_links<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> impl Iterator<Item = &'a String> {
    let project_of = move |name: &String| {
        links::routed_releases(state, environment).filter_map(|r| r.spec.network.links.get(name)).last()
    };
    let links = release.spec.network.links.iter();
    links.filter(move |(name, project)| project_of(name) != Some(*project)).map(|(name, _)| name)
}
