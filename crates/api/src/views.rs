//! Converts cluster state to API messages.

use std::collections::BTreeSet;

use temps_core::command::{Outcome, Reply, Resource};
use temps_core::model::{
    Artifact, ArtifactKind, Cause, ClusterState, Commit, DEFAULT_ARCH, Deployment, DeploymentKind,
    DesiredState, Environment, Event, EventGroup, EventKind, Exit, Instance, Millis, Node, NodeId,
    NodeStatus, ObservedState, Phase, Release, Role, SettingOverride, Source, Timings,
};
use temps_core::nodes::{capacity, outage, reach};
use temps_core::routing::{links, routes};
use temps_core::text;
use temps_core::text::summary::Disruptions;
use temps_wire::proto;
use temps_wire::proto::{Accepted, CoveredSetting};
use temps_wire::states::{DeploymentType, InstanceState, NodeState, Standing};
use tonic::Status;

use crate::auth::caller::Caller;
use crate::refusal::rejection_status;
use crate::result::ApiResult;
use crate::waits;
use temps_core::rollout::promotion::can_keep;
use temps_core::rollout::rollback_target::{goes_further_back, next_older_target};

/// Converts deployments and environments to API messages, as of a given time.
pub(crate) struct ViewBuilder<'a> {
    state: &'a ClusterState,
    now: Millis,
    caller: Option<&'a Caller>,
}

impl<'a> ViewBuilder<'a> {
    /// Creates a view builder. `now` is the current time on the cluster clock.
    pub(crate) fn new(state: &'a ClusterState, now: Millis) -> Self {
        Self { state, now: now.max(state.clock), caller: None }
    }

    /// Makes the views include a database's last log lines if `caller` may read that database's logs.
    pub(crate) fn for_caller(self, caller: &'a Caller) -> Self {
        Self { caller: Some(caller), ..self }
    }

    pub(crate) fn deployment(&self, d: &Deployment) -> proto::Deployment {
        let env = self.state.environments.get(&d.environment);
        let (project, environment) = project_and_environment(self.state, env);
        let mut events = self.state.events.in_group(EventGroup::ByDeployment(d.id));
        let created_ms = events.clone().next().map(|event| event.wall_time).unwrap_or_default();
        let ended_ms =
            events.rfind(|event| matches!(event.kind, EventKind::Ended { .. })).map(|event| event.wall_time);
        let release = self.state.releases.get(&d.to);
        let started_at = d.started_at.unwrap_or(d.created_at);
        let traffic_stats = d.traffic.has_reports().then(|| d.traffic.total());
        let traffic = traffic_stats.as_ref().map(|traffic_stats| traffic_stats.traffic);
        let disruptions = traffic_stats.as_ref().map(Disruptions::from_stats);
        let shows_log = temps_core::databases::find(self.state, &project).is_none()
            || self.caller.is_some_and(|caller| caller.grant.project_role(&project) >= Some(Role::Deployer));
        proto::Deployment {
            number: d.id.0,
            project,
            environment,
            kind: match d.kind {
                DeploymentKind::Deploy => DeploymentType::Deploy,
                DeploymentKind::Rollback { .. } => DeploymentType::Rollback,
            }
            .into(),
            release: d.to.0,
            from_release: d.from.map(|release| release.0),
            phase: d.phase.as_str().to_owned(),
            ended: d.phase.is_terminal(),
            by: d.requested_by.clone(),
            created_ms,
            ended_ms: ended_ms.filter(|_| d.phase.is_terminal()),
            duration_ms: d.ended_at.unwrap_or(self.now).saturating_sub(started_at),
            reason: d
                .cause
                .as_ref()
                .map(|c| c.describe_with(&|node| self.state.node_name(node)))
                .unwrap_or_default(),
            details: d.cause.iter().flat_map(|c| c.details()).cloned().collect(),
            log_tail: d.cause.iter().filter(|_| shows_log).flat_map(|c| c.log_tail()).cloned().collect(),
            requests: traffic.map(|t| t.requests),
            app_errors: traffic.map(|t| t.app_errors),
            platform_errors: traffic.map(|t| t.failed()),
            platform_caused: traffic.map(|t| t.platform_failures()),
            assets_missed: disruptions.map(|d| d.assets_missed),
            pages_missed: disruptions.map(|d| d.pages_missed),
            sockets_closed: disruptions.map(|d| d.sockets_closed),
            rollback_target: env.is_some_and(|e| self.state.is_rollback_target(e, d)),
            source: release.map(|r| describe_source(&r.source)).unwrap_or_default(),
            image: release.map(image_id).unwrap_or_default(),
            paused: d.paused_by.clone().unwrap_or_default(),
            covered: release.map(|r| overrides_to_proto(&r.overrides())).unwrap_or_default(),
            taken_over_by: self.state.successor_of(d).map(|next| next.0),
            waits: temps_core::rollout::waiting::wait_message(self.state, d, self.now).unwrap_or_default(),
            commit: release.and_then(|r| r.spec.commit.as_ref()).map(commit_to_proto),
            live_after_ms: d.time_to_live(),
            stages: stages_to_proto(d),
            path_prefix: release
                .filter(|r| r.spec.processes.values().any(|process| process.http))
                .map(|r| r.spec.routes.path_prefix.clone()),
            verdict: release.map(|r| r.verdict.as_str().to_owned()).unwrap_or_default(),
            waiting: env
                .filter(|_| !d.phase.is_terminal())
                .map(|e| waits::of_environment(self.state, e, self.now))
                .unwrap_or_default(),
            caveats: temps_core::rollout::caveats::caveats(self.state, d),
            killed_workers: d.incidents.killed_workers,
            build_failed: matches!(d.cause.as_deref(), Some(Cause::Build { .. })),
            smoke_test_failed: Some(matches!(d.cause.as_deref(), Some(Cause::SmokeTest { .. }))),
            promotable: can_keep(self.state, d),
            serves_again: d.phase == Phase::RolledBack && env.is_some_and(|e| e.current == Some(d.to)),
            position: d.position(),
            chosen_release: self.state.chosen_release(d.to).map(|release| release.0),
            unchanged_in: release
                .and_then(|r| Some(r.spec.commit.as_ref()?.unchanged_in.clone()))
                .unwrap_or_default(),
        }
    }

    pub(crate) fn environment(&self, e: &Environment, risks: Vec<String>) -> proto::EnvironmentStatus {
        let (project, environment) = project_and_environment(self.state, Some(e));
        let current_deployment =
            self.state.active_deployment(e.id).or_else(|| self.state.queued_deployment(e.id));
        let target_release = self.state.active_deployment(e.id).map(|d| d.to);
        let release = self.state.release(target_release.or(e.current));
        let process_status = |name: &String| proto::ProcessStatus {
            name: name.clone(),
            wanted: release.map_or(0, |r| self.state.desired_count(e, &r.spec, name)),
            serving: count_u32(
                self.state.instances_of(e.id, name).filter(|i| outage::is_available(self.state, i)),
            ),
            file: e.scale.get(name).and_then(|_| Some(release?.spec.processes.get(name)?.instances)),
        };
        let is_visible = |i: &&Instance| {
            let may_still_be_running =
                i.lost && i.desired != DesiredState::Gone && i.observed < ObservedState::Exited;
            (i.occupies_node() || may_still_be_running) && i.job().is_none()
        };
        let mut deployments = self.state.deployments_of(e.id);
        let last_finished_deployment =
            deployments.find(|d| d.phase.is_terminal() && d.phase != Phase::Superseded);
        let serving = self.state.serving_release(e);
        let mut hosts = release.map(|r| routes::hosts(self.state, e, &r.spec)).unwrap_or_default();
        // A domain can be both added and listed in `[routes]`.
        let mut seen = BTreeSet::new();
        hosts.retain(|host| seen.insert(host.clone()));
        proto::EnvironmentStatus {
            project,
            environment,
            release: serving.map(|release| release.0),
            chosen_release: serving.and_then(|id| self.state.chosen_release(id)).map(|release| release.0),
            commit: self.state.release(serving).and_then(|r| r.spec.commit.as_ref()).map(commit_to_proto),
            private: release.is_some_and(|r| r.spec.routes.is_private()),
            live: current_deployment.map(|d| self.deployment(d)),
            hosts,
            processes: release
                .map(|r| r.spec.processes.keys().map(process_status).collect())
                .unwrap_or_default(),
            instances: self
                .state
                .instances_in(e.id)
                .filter(is_visible)
                .map(|i| instance_to_proto(self.state, i))
                .collect(),
            maintenance: e.maintenance.as_ref().map(|maintenance| proto::Maintenance {
                message: maintenance.message.clone().unwrap_or_default(),
                retry_after_s: maintenance.retry_after,
            }),
            back_to: goes_further_back(self.state, e)
                .then(|| next_older_target(self.state, e))
                .flatten()
                .map(|id| id.0),
            standing: Standing::from(&e.status).into(),
            waiting: waits::of_environment(self.state, e, self.now),
            pause: self.backoff_message(e),
            names: release.map(|r| self.host_names(e, r)).unwrap_or_default(),
            last: last_finished_deployment.map(|d| self.deployment(d)),
            outage: outage::current_cause(self.state, e),
            preview: e.preview.is_some(),
            risks,
        }
    }

    /// Returns the host names through which an environment's containers reach other processes.
    fn host_names(&self, e: &Environment, release: &Release) -> Vec<proto::HostName> {
        let resolved_links = links::resolve_all(self.state, e, release).into_iter();
        resolved_links
            .map(|(name, result)| match result {
                Ok(link) => proto::HostName {
                    name,
                    project: project_and_environment(self.state, Some(link.environment)).0,
                    environment: link.environment.name.clone(),
                    process: link.process.to_owned(),
                    ports: link.ports.into_iter().map(u32::from).collect(),
                    problem: String::new(),
                },
                Err(problem) => proto::HostName { name, problem, ..proto::HostName::default() },
            })
            .collect()
    }

    /// Describes the restart backoff. Returns `None` unless repeated crashes are delaying the start of a
    /// required instance.
    fn backoff_message(&self, e: &Environment) -> Option<String> {
        let release = self.state.release(self.state.serving_release(e))?;
        let running_count =
            |name: &String| count_u32(self.state.instances_of(e.id, name).filter(|i| i.is_active()));
        let lacks_instances =
            |name: &String| running_count(name) < self.state.desired_count(e, &release.spec, name);
        release.spec.processes.keys().filter(|name| lacks_instances(name)).find_map(|name| {
            let failures =
                e.failures_of(release.id, name).map(|failures| (failures.count, failures.retry_at));
            let (count, retry_at) = failures.unwrap_or((e.crashes, e.backoff_until));
            let seconds = retry_at.saturating_sub(self.now).div_ceil(1_000);
            (seconds > 0).then(|| {
                format!("instances exited {count} times in a row; the next instance starts in {seconds}s")
            })
        })
    }
}

pub(crate) fn commit_to_proto(commit: &Commit) -> proto::Commit {
    proto::Commit {
        hash: commit.hash.clone(),
        subject: commit.subject.clone(),
        author: commit.author.clone(),
        reference: commit.reference.clone(),
        changed: commit.dirty,
        time: commit.time,
    }
}

/// Converts an event to a timeline entry.
pub(crate) fn event_to_proto(state: &ClusterState, e: &Event) -> proto::Event {
    let instance_and_node = e.kind.instance();
    let node_id = match e.kind {
        EventKind::NodeLost { node } | EventKind::NodeReturned { node } => Some(node),
        _ => instance_and_node.map(|(_, node)| node),
    };
    proto::Event {
        id: Some(proto::EventId { index: e.id.index, place: e.id.position }),
        wall_ms: e.wall_time,
        kind: kind_name(&e.kind),
        text: e.kind.describe_with(&|node| state.node_name(node)),
        instance: instance_and_node.map(|(instance, _)| instance.to_string()).unwrap_or_default(),
        node: node_id.map(|node| state.node_name(node)).unwrap_or_default(),
        deployment: e.deployment.map(|d| d.0),
        queued: match &e.kind {
            EventKind::Accepted { queued_behind, .. } => Some(queued_behind.is_some()),
            _ => None,
        },
        warning: match &e.kind {
            EventKind::AssetsArchived { files, problem, .. } => Some(*files == 0 || problem.is_some()),
            _ => None,
        },
        attempts: match e.kind {
            EventKind::Healthy { attempts, .. } => Some(attempts),
            _ => None,
        },
    }
}

/// Returns a short description of a release's source.
fn describe_source(source: &Source) -> String {
    match source {
        Source::Bundle { .. } => "bundle".to_owned(),
        Source::Build { context, dockerfile, .. } => {
            format!("build of {} with {dockerfile}", text::bytes(context.bytes))
        }
        Source::Image { reference, .. } => format!("image {reference}"),
    }
}

/// Returns the ID of a release's image. Empty if the release has no image or the ID is not known yet.
fn image_id(release: &Release) -> String {
    match (&release.artifact, &release.source) {
        (Some(Artifact { kind: ArtifactKind::Image { id, .. }, .. }), _)
        | (None, Source::Image { id, .. }) => id.clone(),
        (Some(_), _) | (None, Source::Bundle { .. } | Source::Build { .. }) => String::new(),
    }
}

/// Returns the name under which the event kind is serialized in the replicated log.
fn kind_name(event_kind: &EventKind) -> String {
    let json = serde_json::to_value(event_kind).ok();
    let kind = json
        .as_ref()
        .and_then(|value| value.get("change").unwrap_or(value).get("kind"))
        .and_then(|kind| kind.as_str());
    kind.unwrap_or_default().to_owned()
}

fn stages_to_proto(deployment: &Deployment) -> Option<proto::StageDurations> {
    let stages = deployment.stage_durations();
    (deployment.timings != Timings::default()).then_some(proto::StageDurations {
        upload_ms: stages.upload,
        queue_ms: stages.queue,
        build_ms: stages.build,
        copy_ms: stages.copy,
        release_command_ms: stages.release_command,
        rollout_ms: stages.rollout,
    })
}

pub(crate) fn instance_to_proto(state: &ClusterState, i: &Instance) -> proto::Instance {
    let (project, environment) = project_and_environment(state, state.environments.get(&i.environment));
    proto::Instance {
        id: i.id.to_string(),
        process: i.process.clone(),
        slot: i.slot,
        node: state.node_name(i.node),
        release: i.release.0,
        state: match instance_state(i) {
            InstanceState::Serving if reach::is_on_unreachable_node(state, i) => InstanceState::Unreachable,
            InstanceState::Serving if i.hung => InstanceState::Hung,
            other => other,
        }
        .into(),
        attempts: i.attempts,
        last_check: i.last_check.clone().unwrap_or_default(),
        exit: i.exit.as_ref().filter(|exit| !exit.requested).map(Exit::describe).unwrap_or_default(),
        project,
        environment,
        deployment: i.deployment.map(|d| d.0),
    }
}

/// Summarizes an instance's desired and observed state in one word.
pub(crate) fn instance_state(i: &Instance) -> InstanceState {
    if i.lost {
        return InstanceState::Lost;
    }
    match (i.desired, i.observed) {
        (DesiredState::Gone, _) | (_, ObservedState::Gone) => InstanceState::Gone,
        (_, ObservedState::Exited) => InstanceState::Exited,
        (DesiredState::Stop, _) => InstanceState::Stopping,
        (DesiredState::Drain, _) => InstanceState::Draining,
        (DesiredState::Run, ObservedState::Starting) if i.job().is_some() => InstanceState::Running,
        (DesiredState::Run, ObservedState::Pending | ObservedState::Starting) => InstanceState::Starting,
        (DesiredState::Run, ObservedState::Unready) => InstanceState::Unready,
        (DesiredState::Run, ObservedState::Ready) if i.admitted.is_some() => InstanceState::Serving,
        (DesiredState::Run, ObservedState::Ready) => InstanceState::Ready,
    }
}

pub(crate) fn node_to_proto(state: &ClusterState, n: &Node, leader: Option<NodeId>) -> proto::Node {
    proto::Node {
        leader: leader == Some(n.id),
        instances: count_u32(state.instances_on(n.id).filter(|i| i.occupies_node())),
        reserved_bytes: capacity::reserved_memory(state, n.id),
        trouble: reach::node_problem(state, n).unwrap_or_default(),
        ..node_summary(n)
    }
}

/// Converts a node to its API message. Omits the fields that are derived from the rest of the cluster state,
/// such as leadership and instance count.
pub(crate) fn node_summary(n: &Node) -> proto::Node {
    proto::Node {
        id: n.id.0,
        name: n.name.clone(),
        status: match n.status {
            NodeStatus::Up => NodeState::Up,
            NodeStatus::Lost => NodeState::Lost,
        }
        .into(),
        cordoned: n.cordoned,
        draining: n.draining,
        drained: n.drained,
        control: n.control_addr.clone(),
        edge_http: n.edge_http.clone(),
        version: n.version.clone(),
        runtime: n.facts.runtime.map(|runtime| runtime.as_str().to_owned()).unwrap_or_default(),
        processors: match (&n.facts.arch, n.facts.runtime) {
            (Some(arch), _) => arch.clone(),
            (None, Some(_)) => DEFAULT_ARCH.to_owned(),
            (None, None) => String::new(),
        },
        labels: n.facts.labels.clone(),
        free_bytes: n.facts.free_disk,
        trouble: n.facts.problem.clone().unwrap_or_default(),
        rebooting: n.rebooting.is_some(),
        overdue: n.rebooting.is_some_and(|reboot| reboot.overdue),
        memory_bytes: n.facts.memory.map(|memory| memory.total),
        ..proto::Node::default()
    }
}

pub(crate) fn project_and_environment(
    state: &ClusterState,
    environment: Option<&Environment>,
) -> (String, String) {
    let project = environment.and_then(|e| state.projects.get(&e.project));
    (
        project.map(|p| p.name.clone()).unwrap_or_default(),
        environment.map(|e| e.name.clone()).unwrap_or_default(),
    )
}

pub(crate) fn count_u32<T>(items: impl Iterator<Item = T>) -> u32 {
    u32::try_from(items.count()).unwrap_or(u32::MAX)
}

pub(crate) fn accepted_response(reply: &Reply) -> ApiResult<Accepted> {
    let no_change = matches!(reply.outcome, Outcome::NoChange(_));
    match reply.result() {
        Ok(Resource::Deployment(id)) => Ok(Accepted { deployment: id.0, no_change, ..Accepted::default() }),
        Ok(other) => Err(Status::internal(format!(
            "the idempotency key was already used for a different request ({other:?})"
        ))),
        Err(rejection) => Err(rejection_status(&rejection)),
    }
}

pub(crate) fn overrides_to_proto(overrides: &[SettingOverride]) -> Vec<CoveredSetting> {
    let to_proto = |entry: &SettingOverride| CoveredSetting {
        key: entry.setting.key().to_owned(),
        value: entry.value.clone(),
        file: entry.file_value.clone(),
    };
    overrides.iter().map(to_proto).collect()
}

#[cfg(test)]
mod tests {
    use temps_core::model::{
        DeploymentId, DesiredState, EnvironmentId, EventKind, Instance, InstanceId, NodeId, ObservedState,
        Phase, ReleaseId,
    };

    use super::{instance_state, kind_name};

    fn instance_with_state(desired: DesiredState, observed: ObservedState) -> Instance {
        Instance {
            desired,
            observed,
            deployment: Some(DeploymentId(42)),
            ..Instance::new(InstanceId(7), EnvironmentId(1), ReleaseId(3), "web", NodeId(2))
        }
    }

    #[test]
    fn summarizes_instance_state() {
        for (desired, observed, expected) in [
            (DesiredState::Run, ObservedState::Pending, "starting"),
            (DesiredState::Run, ObservedState::Starting, "starting"),
            (DesiredState::Run, ObservedState::Ready, "ready"),
            (DesiredState::Run, ObservedState::Unready, "unready"),
            (DesiredState::Run, ObservedState::Exited, "exited"),
            (DesiredState::Drain, ObservedState::Ready, "draining"),
            (DesiredState::Stop, ObservedState::Ready, "stopping"),
            (DesiredState::Stop, ObservedState::Exited, "exited"),
            (DesiredState::Stop, ObservedState::Gone, "gone"),
            (DesiredState::Gone, ObservedState::Exited, "gone"),
        ] {
            assert_eq!(
                instance_state(&instance_with_state(desired, observed)).as_str(),
                expected,
                "{desired:?} {observed:?}"
            );
        }
        let serving_instance =
            Instance { admitted: Some(9), ..instance_with_state(DesiredState::Run, ObservedState::Ready) };
        assert_eq!(instance_state(&serving_instance).as_str(), "serving");
        assert_eq!(instance_state(&Instance { lost: true, ..serving_instance }).as_str(), "lost");
    }

    #[test]
    fn event_kind_matches_serialized_name() {
        let (instance, node) = (InstanceId(7), NodeId(2));
        assert_eq!(kind_name(&EventKind::DrainTimedOut { instance, node, aborted: 1 }), "drain_timed_out");
        assert_eq!(kind_name(&EventKind::Building { node }), "building");
        assert_eq!(kind_name(&EventKind::Built { node, id: String::new(), bytes: 1 }), "built");
        assert_eq!(kind_name(&EventKind::ReleaseCommandStarted { instance, node }), "release_started");
        assert_eq!(kind_name(&EventKind::ReleaseCommandDone { instance, node }), "release_done");
        assert_eq!(
            kind_name(&EventKind::Ended {
                phase: Phase::Succeeded,
                errors: Some(0),
                incidents: Default::default()
            }),
            "ended"
        );
    }
}
