//! Starts a release's first instance on the node that built its image, while the image is being stored and copied.
//!
//! The instance is only checked. It is admitted in the first step, when the release can survive the loss of that node.

use super::evict::should_evict;
use super::judge::instances::failure_of;
use super::{Plan, placement};
use crate::command::Action;
use crate::model::{
    ClusterState, Deployment, DeploymentId, Environment, Instance, Node, ObservedState, Phase, Reason,
    Release,
};
use crate::rollout::strategy::limits;

#[derive(Clone, Copy)]
pub(super) struct EarlyStart<'a> {
    deployment: DeploymentId,
    environment: &'a Environment,
    release: &'a Release,
    /// The HTTP process. Other processes would begin to work as soon as they start.
    process: &'a str,
    builder: &'a Node,
}

impl<'a> EarlyStart<'a> {
    /// Returns `None` unless an instance of the deployment may run before the first step.
    pub(super) fn new(
        state: &'a ClusterState,
        environment: &'a Environment,
        deployment: &Deployment,
    ) -> Option<Self> {
        if deployment.phase != Phase::Building
            || deployment.paused_by.is_some()
            || deployment.order.is_some()
            || !environment.status.is_active()
        {
            return None;
        }
        let release = state.releases.get(&deployment.to)?;
        let image = release.artifact.as_ref().or(deployment.unstored_image.as_deref())?;
        let builder = placement::candidate_nodes(state, environment, release)
            .find(|node| Some(node.id) == deployment.builder && node.matches_arch(image))?;
        let spec = &release.spec;
        let (process, _) = spec.processes.iter().find(|(_, process)| process.http)?;
        // Until the image is copied, the deployment must not have changed any data.
        let may_change_data = spec.release.is_some() || spec.schema.is_some() || !spec.volumes.is_empty();
        let may_overlap = |release: &Release| limits(&release.spec, process).surge > 0;
        let others =
            || state.instances_in(environment.id).filter(|i| i.release != release.id && i.is_active());
        // The current release needs the surge for its own replacements.
        let needs_repair = others().any(|i| {
            i.process == *process && (i.observed == ObservedState::Unready || should_evict(state, i))
        });
        // The instance may depend on the other processes, which start only in the first step.
        let is_missing = |name: &String| {
            environment.instance_count(spec, name) > 0
                && !others().any(|i| i.process == *name && i.is_serving())
        };
        let lacks_process = spec
            .processes
            .iter()
            .any(|(name, other)| name != process && (other.replace_first || is_missing(name)));
        (!may_change_data
            && !needs_repair
            && !lacks_process
            && may_overlap(release)
            && state.release(environment.current).is_none_or(may_overlap))
        .then_some(Self { deployment: deployment.id, environment, release, process, builder })
    }

    /// Starts the release's first instance on the builder, if that node is reachable and has capacity. Does
    /// nothing if the instance already exists or has failed, if it would exceed the surge limit, or if the
    /// plan has other actions for the environment.
    pub(super) fn plan(self, state: &ClusterState, plan: &mut Plan) {
        let Self { deployment, environment, release, process, builder } = self;
        let running = || state.instances_of(environment.id, process).filter(|i| i.occupies_node());
        let is_started = running().any(|i: &Instance| i.release == release.id);
        let has_failed = state
            .instances_created_by(deployment)
            .any(|i| i.release == release.id && failure_of(release, i).is_some());
        let desired_count = environment.instance_count(&release.spec, process);
        let max_instances = desired_count.saturating_add(limits(&release.spec, process).surge);
        if plan.actions.len() > plan.environment_start
            || is_started
            || has_failed
            || desired_count == 0
            || running().count() >= max_instances as usize
            || builder.unreachable
            || !placement::has_room(state, builder, release, process, plan)
        {
            return;
        }
        plan.actions.push(Action::Start {
            environment: environment.id,
            deployment: Some(deployment),
            release: release.id,
            process: process.to_owned(),
            slot: 0,
            node: builder.id,
            reason: Some(Reason::EarlyStart { deployment }),
        });
    }
}
