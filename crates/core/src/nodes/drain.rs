//! Determines what remains on a draining node and what cannot be moved off it.

use std::collections::{BTreeMap, BTreeSet};

use super::eligibility::{Purpose, Requirements, Unfit};
use super::public_addresses;
use crate::model::{
    ClusterState, DatabasePart, DeploymentId, DesiredState, Environment, EnvironmentId, Index, Instance,
    InstanceId, Node, NodeId, NodeStatus, ObservedState, Phase, RELEASE_PROCESS, ReleaseId, RuntimeKind,
    TaskKind, VolumeSet,
};
use crate::{databases, volumes};

/// Why an environment's instances cannot move to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The environment's volumes are on the draining node.
    Volumes,
    NoOtherNode,
    /// The environment is a copy of a database that cannot accept writes without it.
    DatabaseCopy,
    /// No other node has the required runtime.
    Runtime(RuntimeKind),
    /// No other node has the required labels.
    Labels(BTreeMap<String, String>),
    /// No other node has the CPU architecture of the image.
    Architecture,
    /// Other nodes could run the instances, but none of them currently accepts new instances.
    OthersUnavailable(String),
}

/// Why instances leave a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    Drain,
    /// Volumes stay on the node.
    Reboot,
}

/// An environment with instances that cannot be moved off a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckEnvironment {
    pub environment: EnvironmentId,
    pub obstacle: Obstacle,
}

/// An item that keeps a node from being fully drained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemainingItem {
    /// An instance that is running or stopping.
    Instance(InstanceId, WaitReason),
    /// An environment's volumes have not moved yet.
    Volumes(EnvironmentId),
    /// A deployment's image is being built on the node.
    Build(DeploymentId),
    /// The node has the only copy of a retained release's artifact.
    OnlyCopy(ReleaseId),
    /// A public address still points to the node.
    Address(String),
}

/// Why an instance is still on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// The instance cannot run anywhere else.
    Stuck(Obstacle),
    /// The instance moves with its volumes.
    Volumes,
    /// The instance is a copy of a database, which first hands over its role.
    DatabaseCopy,
    /// The instance is a pool or the repository of a database. It may go down with its machine.
    DatabaseSupport,
    /// The instance is a release command, which is allowed to finish.
    ReleaseCommand,
    /// The instance is a run of a job, which is allowed to finish.
    Job,
    /// Waiting for every edge to route to the given replacement instance.
    Replacement(InstanceId),
    /// The instance cannot be replaced yet because of the `max_surge` and `max_unavailable` limits.
    Queued,
    /// The instance is finishing its in-flight work.
    Draining,
    /// The instance is being stopped.
    Stopping,
}

/// Returns the environments whose instances cannot move off `node`, each with the first obstacle found.
#[must_use]
pub fn stuck_environments(state: &ClusterState, node: NodeId, departure: Departure) -> Vec<StuckEnvironment> {
    let is_active = |i: &&Instance| i.is_active() && !i.is_one_off();
    let running_releases: BTreeSet<_> =
        state.instances_on(node).filter(is_active).map(|i| (i.environment, i.release)).collect();
    let mut stuck_envs: Vec<StuckEnvironment> = Vec::new();
    for (environment, release) in running_releases {
        if stuck_envs.last().is_none_or(|s| s.environment != environment)
            && let Some(obstacle) = obstacle(state, node, environment, release, departure)
        {
            stuck_envs.push(StuckEnvironment { environment, obstacle });
        }
    }
    stuck_envs
}

/// Returns the obstacle that keeps a release from running on any node other than `node`, if there is one.
#[must_use]
pub fn obstacle(
    state: &ClusterState,
    node: NodeId,
    environment: EnvironmentId,
    release: ReleaseId,
    departure: Departure,
) -> Option<Obstacle> {
    let environment = state.environments.get(&environment)?;
    let release = state.releases.get(&release)?;
    if let Some((view, part)) = databases::part_of(state, environment.id) {
        let DatabasePart::Copy(copy) = part else { return None };
        let can_leave = view.can_spare(copy) || departure == Departure::Drain && view.spare_node().is_some();
        return (!can_leave).then_some(Obstacle::DatabaseCopy);
    }
    let can_move = departure == Departure::Drain && state.volumes.contains_key(&environment.id);
    if !release.spec.volumes.is_empty() && environment.volume_node == Some(node) && !can_move {
        return Some(Obstacle::Volumes);
    }
    let mut requirements = Requirements::of_release(state, release);
    // Ignore the architecture in older log formats, whose entries were accepted without this check.
    requirements.artifact.take_if(|_| !state.format().checks_architecture_in_drains());
    let others = || state.nodes.values().filter(|n| n.id != node);
    let suitable = || others().filter(|n| requirements.fits(n, Purpose::Later));
    if suitable().next().is_none() {
        // Report the obstacle of the node that meets the most requirements.
        return Some(match others().filter_map(|n| requirements.check(n, Purpose::Later).err()).max() {
            Some(Unfit::Runtime(runtime)) => Obstacle::Runtime(runtime),
            Some(Unfit::Labels) => Obstacle::Labels(release.spec.placement.required_labels.clone()),
            Some(Unfit::Architecture) => Obstacle::Architecture,
            Some(Unfit::Lost | Unfit::Cordoned | Unfit::Degraded(_)) | None => Obstacle::NoOtherNode,
        });
    }
    let reason =
        |n: &Node| Some(format!("{} {}", n.name, requirements.check(n, Purpose::Start).err()?.describe()));
    Some(Obstacle::OthersUnavailable(suitable().map(reason).collect::<Option<Vec<_>>>()?.join(", ")))
}

/// Builds the error message, with a suggested fix, for a node that cannot be drained.
#[must_use]
pub fn refusal_message(state: &ClusterState, node: NodeId, stuck_envs: &[StuckEnvironment]) -> String {
    let name = state.node_name(node);
    let describe = |s: &StuckEnvironment| {
        let environment = state.environments.get(&s.environment);
        let (reason, remedy) = (s.obstacle.describe(&name), s.obstacle.remedy());
        format!("{} cannot be moved: {reason} ({remedy})", display_name(state, environment))
    };
    let problems: Vec<String> = stuck_envs.iter().map(describe).collect();
    format!("node {name} cannot be drained (nothing was changed): {}", problems.join("; "))
}

/// Formats an environment as `shop (production)`.
#[must_use]
pub fn display_name(state: &ClusterState, environment: Option<&Environment>) -> String {
    let Some(environment) = environment else { return "an unknown environment".to_owned() };
    let project = state.projects.get(&environment.project).map_or("?", |p| p.name.as_str());
    format!("{project} ({})", environment.name)
}

impl Obstacle {
    /// Returns a user-facing description. `node` is the name of the draining node.
    #[must_use]
    pub fn describe(&self, node: &str) -> String {
        match self {
            Obstacle::Volumes => format!("its volumes are on {node}"),
            Obstacle::DatabaseCopy => "the database cannot accept writes without this copy".to_owned(),
            Obstacle::NoOtherNode => "there is no other node".to_owned(),
            Obstacle::Runtime(RuntimeKind::Docker) => "no other node runs containers".to_owned(),
            Obstacle::Runtime(RuntimeKind::Process) => "no other node runs local processes".to_owned(),
            Obstacle::Labels(labels) => {
                let labels: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
                format!("no other node has the labels {}", labels.join(" "))
            }
            Obstacle::Architecture => "no other node has the CPU architecture of its image".to_owned(),
            Obstacle::OthersUnavailable(reasons) => format!("no other node is available: {reasons}"),
        }
    }

    /// Returns advice for removing the obstacle.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Obstacle::Volumes => "a drain moves them; a reboot does not",
            Obstacle::DatabaseCopy => "it needs three copies, with the other two on nodes in service",
            Obstacle::NoOtherNode => "add another node first: `temps cluster token`",
            Obstacle::Runtime(_) => "add a node with that runtime",
            Obstacle::Architecture => "add such a node, or cordon this one and deploy the application again",
            Obstacle::Labels(_) => {
                "add these labels to another node, or redeploy with a different `placement.require`"
            }
            Obstacle::OthersUnavailable(_) => {
                "bring one of these nodes back, run `temps nodes uncordon`, or add another node"
            }
        }
    }
}

/// Lists the items that remain on a node. If the node is lost, its instances are not listed.
#[must_use]
pub fn remaining_items(state: &ClusterState, node: NodeId) -> Vec<RemainingItem> {
    // All instances of a process wait for the same replacement, so it is looked up only once.
    let mut replacements = BTreeMap::new();
    let instances = instances(state, node).map(|i| {
        let reason = own_wait_reason(state, i).unwrap_or_else(|| {
            let entry = replacements.entry((i.environment, i.release, &i.process));
            entry
                .or_insert_with(|| pending_replacement(state, i))
                .map_or(WaitReason::Queued, WaitReason::Replacement)
        });
        RemainingItem::Instance(i.id, reason)
    });
    let builds = running_builds(state, node).map(RemainingItem::Build);
    let addresses = public_addresses::pending_moves(state, node).cloned().map(RemainingItem::Address);
    instances
        .chain(unmoved_volumes(state, node).map(RemainingItem::Volumes))
        .chain(builds)
        .chain(unreplicated_releases(state, node).into_iter().map(RemainingItem::OnlyCopy))
        .chain(addresses)
        .collect()
}

/// Whether a draining node may go down temporarily, because everything that can be moved off it has been
/// moved.
#[must_use]
pub fn may_power_off(state: &ClusterState, node: NodeId) -> bool {
    remaining_items(state, node).iter().all(|item| {
        matches!(
            item,
            RemainingItem::Instance(_, WaitReason::Stuck(_) | WaitReason::DatabaseSupport)
                | RemainingItem::OnlyCopy(_)
        )
    })
}

/// Whether [`remaining_items`] would be empty. Does not build the list, because this check runs after every
/// log entry.
pub(crate) fn is_drained(state: &ClusterState, node: NodeId) -> bool {
    instances(state, node).next().is_none()
        && unmoved_volumes(state, node).next().is_none()
        && running_builds(state, node).next().is_none()
        && unreplicated_releases(state, node).is_empty()
        && public_addresses::pending_moves(state, node).next().is_none()
}

fn instances(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &Instance> {
    state.instances_on(node).filter(|i| i.occupies_node())
}

/// Returns the environments whose volumes must leave a node, or have left it for instances that do not serve yet.
fn unmoved_volumes(state: &ClusterState, node: NodeId) -> impl Iterator<Item = EnvironmentId> {
    let is_evacuated = state.nodes.get(&node).is_some_and(volumes::is_evacuated);
    let is_unmoved = move |set: &&VolumeSet| {
        let is_arriving =
            set.task.as_ref().is_some_and(|task| task.kind == TaskKind::Move && task.requested_by.is_none());
        volumes::node_of(state, set) == Some(node)
            || is_arriving && set.volumes.iter().any(|volume| volume.node == node)
    };
    state
        .volumes
        .values()
        .filter(move |set| is_evacuated && is_unmoved(set) && !databases::is_copy(state, set.id))
        .map(|set| set.id)
}

fn describe_move(state: &ClusterState, set: &VolumeSet) -> String {
    match (&set.task, &set.move_failures) {
        (Some(task), _) => volumes::describe_stage(state, set, task),
        (None, Some(failures)) => {
            format!(
                "the move failed and will be retried: {}",
                failures.last.describe(&|id| state.node_name(id))
            )
        }
        (None, None) => format!("waiting to move; {}", volumes::describe_move_pause(set)),
    }
}

pub(crate) fn running_builds(state: &ClusterState, node: NodeId) -> impl Iterator<Item = DeploymentId> {
    let is_building = move |d: &&crate::model::Deployment| {
        let is_built = state.releases.get(&d.to).is_none_or(|r| r.artifact.is_some());
        d.phase == Phase::Building && d.builder == Some(node) && !is_built
    };
    state.active_deployments().filter(is_building).map(|d| d.id)
}

fn unreplicated_releases(state: &ClusterState, node: NodeId) -> Vec<ReleaseId> {
    let is_up = state.nodes.get(&node).is_some_and(|n| n.status == NodeStatus::Up);
    if is_up { releases_only_on(state, node) } else { Vec::new() }
}

/// Returns why an instance is still on the draining node, or `None` if it only waits for its replacement.
fn own_wait_reason(state: &ClusterState, instance: &Instance) -> Option<WaitReason> {
    match instance.desired {
        DesiredState::Run if instance.process == RELEASE_PROCESS => return Some(WaitReason::ReleaseCommand),
        DesiredState::Run if instance.job().is_some() => return Some(WaitReason::Job),
        DesiredState::Run if instance.observed == ObservedState::Exited => return Some(WaitReason::Stopping),
        DesiredState::Run => {}
        DesiredState::Drain => return Some(WaitReason::Draining),
        DesiredState::Stop | DesiredState::Gone => return Some(WaitReason::Stopping),
    }
    let is_evacuated = state.nodes.get(&instance.node).is_some_and(volumes::is_evacuated);
    let departure = if is_evacuated { Departure::Drain } else { Departure::Reboot };
    if let Some(obstacle) = obstacle(state, instance.node, instance.environment, instance.release, departure)
    {
        return Some(WaitReason::Stuck(obstacle));
    }
    match databases::part_of(state, instance.environment) {
        Some((_, DatabasePart::Copy(_))) => return Some(WaitReason::DatabaseCopy),
        Some((_, DatabasePart::Backups)) if is_evacuated => {}
        Some(_) => return Some(WaitReason::DatabaseSupport),
        None => {}
    }
    volumes::has_mounts(state, instance).then_some(WaitReason::Volumes)
}

fn pending_replacement(state: &ClusterState, instance: &Instance) -> Option<InstanceId> {
    let is_applied_by_edges =
        |index: Index| crate::routing::acknowledged::is_served_by_all_edges(state, index);
    let is_pending = |i: &&Instance| {
        i.is_active()
            && i.release == instance.release
            && state.nodes.get(&i.node).is_some_and(|n| !n.draining)
            && !(i.is_serving() && i.admitted.is_some_and(is_applied_by_edges))
    };
    state.instances_of(instance.environment, &instance.process).find(is_pending).map(|i| i.id)
}

/// Returns the retained releases whose artifact is stored on `node` and on no other live node.
#[must_use]
pub fn releases_only_on(state: &ClusterState, node: NodeId) -> Vec<ReleaseId> {
    let retained = state.retained_index();
    let is_up = |id: &NodeId| state.nodes.get(id).is_some_and(|n| n.status == NodeStatus::Up);
    // Only under-replicated artifacts can have a single copy, so skip the others.
    let unreplicated_digests = retained.under_replicated().filter(|digest| {
        let replica_nodes = retained.nodes_storing(digest);
        replica_nodes.contains(&node) && !replica_nodes.iter().any(|id| *id != node && is_up(id))
    });
    unreplicated_digests
        .flat_map(|digest| retained.releases_using(digest))
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

impl RemainingItem {
    /// Describes why this item is still on the node named `node`.
    #[must_use]
    pub fn describe(&self, state: &ClusterState, node: &str) -> String {
        match self {
            RemainingItem::Instance(id, reason) => match reason {
                WaitReason::Stuck(obstacle) => format!("{} ({})", obstacle.describe(node), obstacle.remedy()),
                WaitReason::Volumes => "it moves with its volumes".to_owned(),
                WaitReason::DatabaseCopy => {
                    let view = state.instances.get(id).and_then(|i| databases::owner(state, i.environment));
                    match view.and_then(|view| view.database.switch_failure()) {
                        Some(reason) => format!("the switchover failed and will be retried: {reason}"),
                        None => "waiting for the other copies of the database to take over".to_owned(),
                    }
                }
                WaitReason::DatabaseSupport => "it serves its database until the rest has left".to_owned(),
                WaitReason::ReleaseCommand => "waiting for its release command to finish".to_owned(),
                WaitReason::Job => {
                    "waiting for the job to finish; `temps jobs cancel` ends it now".to_owned()
                }
                WaitReason::Replacement(replacement) => {
                    let target = state
                        .instances
                        .get(replacement)
                        .map_or_else(String::new, |i| state.node_name(i.node));
                    format!("waiting for its replacement {replacement} on {target} to start serving")
                }
                WaitReason::Queued => {
                    "waiting for its turn: only a limited number of instances are replaced at a time"
                        .to_owned()
                }
                WaitReason::Draining => match state.instances.get(id).and_then(|i| i.in_flight_at_drain) {
                    Some(n) if n > 0 => {
                        format!("finishing in-flight work ({n} in flight when draining began)")
                    }
                    Some(_) | None => "finishing in-flight work".to_owned(),
                },
                WaitReason::Stopping => "stopping".to_owned(),
            },
            RemainingItem::Volumes(id) => {
                state.volumes.get(id).map(|set| describe_move(state, set)).unwrap_or_default()
            }
            RemainingItem::Build(id) => format!("the image of deployment {id} is being built on this node"),
            RemainingItem::Address(name) => format!("waiting for the address {name} to point to other nodes"),
            RemainingItem::OnlyCopy(id) => format!("release {id} is being copied to another node"),
        }
    }
}
