//! Handlers that list, back up, restore, move and remove volumes.

pub(crate) mod kept_volumes;
pub(super) mod remaining_volumes;
pub(crate) mod volume_key;

use temps_core::command::{Command, Rejection, Resource, TaskRequest, VolumeCommand};
use temps_core::model::{
    Adoption, ClusterState, FinishedTask, NodeId, Snapshot, TaskFailure, TaskKind, Volume, VolumeBackup,
    VolumeId, VolumeSet, VolumeTask,
};
use temps_core::volumes;
use temps_schedule::Schedule;
use temps_wire::proto::{
    self, EnvironmentVolumes, ListVolumesRequest, ListVolumesResponse, MoveVolumesRequest,
    RemoveVolumeRequest, RestoreVolumesRequest, VolumeTaskStarted, VolumesChanged, VolumesRequest,
};
use temps_wire::states::{TaskState, TaskType, VolumeState};
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::refusal::rejection_status;
use crate::result::ApiResult;

pub(crate) async fn list(
    context: &ApiContext,
    caller: Caller,
    request: ListVolumesRequest,
) -> ApiResult<ListVolumesResponse> {
    limits::check_text_length("the project's name", &request.project)?;
    let state = context.read_best_effort().await.state;
    let project = &request.project;
    // The volumes of a removed project are still listed.
    let exists = state.project(project).is_some()
        || state.volumes.values().any(|set| set.project == *project)
        || state.kept_volumes.values().any(|kept| kept.data.project == *project);
    if !project.is_empty() && (!exists || !caller.can_view(project)) {
        return Err(Status::not_found(format!("there is no project {project:?}")));
    }
    let matches = |filter: &str, name: &str| filter.is_empty() || filter == name;
    let is_selected = |project: &str, environment: &str| {
        caller.can_view(project)
            && matches(&request.project, project)
            && matches(&request.environment, environment)
    };
    let mut environments: Vec<_> = state
        .volumes
        .values()
        .filter(|set| is_selected(&set.project, &set.environment))
        .map(|set| set_view(&state, set, context.ledger.now()))
        .collect();
    environments.retain(|e| !e.removed || !e.volumes.is_empty());
    environments.sort_by(|a, b| {
        (&a.project, &a.environment, a.removed).cmp(&(&b.project, &b.environment, b.removed))
    });
    Ok(ListVolumesResponse { environments, kept: kept_volumes::list(&state, is_selected) })
}

pub(crate) async fn back_up(
    context: &ApiContext,
    caller: Caller,
    request: VolumesRequest,
) -> ApiResult<VolumeTaskStarted> {
    begin(context, &caller, (request.project, request.environment), TaskRequest::Backup).await
}

pub(crate) async fn restore(
    context: &ApiContext,
    caller: Caller,
    request: RestoreVolumesRequest,
) -> ApiResult<VolumeTaskStarted> {
    let RestoreVolumesRequest { project, environment, backup, node } = request;
    limits::check_text_length("the backup's ID", &backup)?;
    let backup = Some(backup).filter(|id| !id.is_empty());
    let node = find_node(context, &node).await?;
    if backup.is_none() && caller.can_view(&project) {
        let state = context.read_best_effort().await.state;
        let set = state.environment(&project, &environment).and_then(|e| state.volumes.get(&e.id));
        set.map_or(Ok(()), |set| volumes::prepare::check_newest_backup(&state, set))
            .map_err(|reason| rejection_status(&Rejection::Conflict { reason }))?;
    }
    begin(context, &caller, (project, environment), TaskRequest::Restore { backup, node }).await
}

pub(crate) async fn move_to(
    context: &ApiContext,
    caller: Caller,
    request: MoveVolumesRequest,
) -> ApiResult<VolumeTaskStarted> {
    let node = find_node(context, &request.node).await?;
    begin(context, &caller, (request.project, request.environment), TaskRequest::Move { node }).await
}

pub(crate) async fn cancel(
    context: &ApiContext,
    caller: Caller,
    request: VolumesRequest,
) -> ApiResult<VolumesChanged> {
    let VolumesRequest { project, environment } = request;
    limits::check_environment(&project, &environment)?;
    let command = Command::Volumes(VolumeCommand::Cancel { project, environment });
    Ok(VolumesChanged { no_change: context.propose_change(&caller, command).await? })
}

pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemoveVolumeRequest,
) -> ApiResult<VolumesChanged> {
    limits::check_text_length("the project's name", &request.project)?;
    let command = Command::Volumes(VolumeCommand::Remove {
        project: request.project,
        volume: VolumeId(request.volume),
    });
    Ok(VolumesChanged { no_change: context.propose_change(&caller, command).await? })
}

async fn begin(
    context: &ApiContext,
    caller: &Caller,
    (project, environment): (String, String),
    request: TaskRequest,
) -> ApiResult<VolumeTaskStarted> {
    limits::check_environment(&project, &environment)?;
    propose_task(context, caller, VolumeCommand::Request { project, environment, request }).await
}

pub(super) async fn propose_task(
    context: &ApiContext,
    caller: &Caller,
    command: VolumeCommand,
) -> ApiResult<VolumeTaskStarted> {
    match context.propose(caller, Command::Volumes(command)).await?.result() {
        Ok(Resource::VolumeTask(task)) => Ok(VolumeTaskStarted { task }),
        _ => Err(Status::internal("the cluster began no task")),
    }
}

async fn find_node(context: &ApiContext, name: &str) -> ApiResult<Option<NodeId>> {
    if name.is_empty() {
        return Ok(None);
    }
    limits::check_text_length("the node's name", name)?;
    let state = context.read_best_effort().await.state;
    let node = state.nodes.values().find(|node| node.name == name).map(|node| node.id);
    node.map(Some)
        .ok_or_else(|| Status::not_found(format!("there is no node {name:?}; see `temps nodes list`")))
}

fn set_view(state: &ClusterState, set: &VolumeSet, now: u64) -> EnvironmentVolumes {
    let environment = state.environments.get(&set.id);
    let schedule = volumes::schedule(state, set);
    let parsed_schedule = schedule.as_ref().and_then(|s| Schedule::parse(&s.expression, &s.timezone).ok());
    let (schedule, timezone) = schedule.map(|s| (s.expression, s.timezone)).unwrap_or_default();
    let scheduled_ms = parsed_schedule.and_then(|schedule| schedule.times_after(set.handled_until).next());
    let first_ms = volumes::first_backup_at(state, set)
        .map(|due_at| temps_ledger::wall_clock() + due_at.saturating_sub(now));
    let running_task = set.task.iter().map(|task| running_task_view(state, set, task));
    EnvironmentVolumes {
        project: set.project.clone(),
        environment: set.environment.clone(),
        removed: environment.is_none(),
        database: temps_core::databases::part_of(state, set.id).is_some(),
        node: volumes::node_of(state, set).map(|node| state.node_name(node)).unwrap_or_default(),
        volumes: set.volumes.iter().map(|volume| volume_view(state, set, volume)).collect(),
        schedule,
        timezone,
        next_backup_ms: scheduled_ms
            .map(|scheduled| first_ms.map_or(scheduled, |first| first.min(scheduled))),
        backups: set.backups.iter().map(|backup| backup_view(state, backup)).collect(),
        tasks: running_task.chain(set.history.iter().map(|task| finished_task_view(state, task))).collect(),
        move_pause: if temps_core::databases::is_copy(state, set.id) {
            String::new()
        } else {
            volumes::describe_move_pause(set)
        },
        warnings: environment.map(|environment| volumes::warnings(state, environment)).unwrap_or_default(),
    }
}

fn volume_view(state: &ClusterState, set: &VolumeSet, volume: &Volume) -> proto::Volume {
    let replaced = volume.generation != set.generation;
    let volume_state = if replaced {
        if volume.is_missing { VolumeState::Missing } else { VolumeState::Replaced }
    } else if !volumes::is_up(state, volume.node) {
        VolumeState::Lost
    } else if volume.is_missing {
        VolumeState::Missing
    } else if volumes::is_in_use(state, set, volume) {
        VolumeState::InUse
    } else {
        VolumeState::Unused
    };
    proto::Volume {
        id: volume.id.0,
        name: volume.name.clone(),
        node: state.node_name(volume.node),
        bytes: volume.bytes,
        state: volume_state.into(),
        replaced,
    }
}

fn backup_view(state: &ClusterState, VolumeBackup { snapshot, place }: &VolumeBackup) -> proto::VolumeBackup {
    proto::VolumeBackup {
        id: snapshot.id.clone(),
        taken_ms: snapshot.taken_at,
        bytes: snapshot.bytes,
        place: volumes::place_name(state, place),
        available: volumes::is_available(state, place),
    }
}

fn running_task_view(state: &ClusterState, set: &VolumeSet, task: &VolumeTask) -> proto::VolumeTask {
    proto::VolumeTask {
        id: task.id,
        state: TaskState::Running.into(),
        detail: volumes::describe_stage(state, set, task),
        requested_by: task.requested_by.clone().unwrap_or_default(),
        started_ms: task.started_at,
        node: state.node_name(task.target),
        ..kind_view(task.kind, task.adoption.as_ref(), task.snapshot.as_ref())
    }
}

fn finished_task_view(state: &ClusterState, task: &FinishedTask) -> proto::VolumeTask {
    let (outcome, detail) = match &task.failure {
        None => (TaskState::Succeeded, String::new()),
        Some(TaskFailure::Cancelled) => (TaskState::Cancelled, String::new()),
        Some(failure) => (TaskState::Failed, failure.describe(&|node| state.node_name(node))),
    };
    proto::VolumeTask {
        id: task.id,
        state: outcome.into(),
        detail,
        requested_by: task.requested_by.clone().unwrap_or_default(),
        started_ms: task.started_at,
        ended_ms: Some(task.ended_at),
        node: task.target.map(|node| state.node_name(node)).unwrap_or_default(),
        ..kind_view(task.kind, task.adoption.as_ref(), task.snapshot.as_ref())
    }
}

/// Returns a `VolumeTask` with only its kind and backup fields set. A move or an adoption shows no
/// backup, because its snapshot is temporary.
fn kind_view(kind: TaskKind, adoption: Option<&Adoption>, snapshot: Option<&Snapshot>) -> proto::VolumeTask {
    let backup = snapshot.filter(|_| kind != TaskKind::Move && adoption.is_none());
    proto::VolumeTask {
        kind: adoption.map_or(TaskType::from(kind), |_| TaskType::Adoption).into(),
        backup: backup.map(|snapshot| snapshot.id.clone()).unwrap_or_default(),
        backup_ms: backup.map(|snapshot| snapshot.taken_at),
        ..proto::VolumeTask::default()
    }
}
