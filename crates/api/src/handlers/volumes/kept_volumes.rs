//! Lists kept volumes, which remain on a node after their containers were removed. Also handles adoption, in
//! which a mounted volume takes over the data of a volume that is not in use.

use temps_core::command::VolumeCommand;
use temps_core::container_data::budget::KEEP_TIME;
use temps_core::model::{ClusterState, KeptStatus, KeptVolume, Role, VolumeId};
use temps_core::volumes;
use temps_core::volumes::adoptable::Adoptable;
use temps_wire::proto::{self, AdoptVolumeRequest, VolumeTaskStarted};
use temps_wire::states::KeptState;
use tonic::Status;

use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

pub(crate) async fn adopt(
    context: &ApiContext,
    caller: Caller,
    request: AdoptVolumeRequest,
) -> ApiResult<VolumeTaskStarted> {
    let AdoptVolumeRequest { project, volume, name, environment } = request;
    limits::check_text_length("the project's name", &project)?;
    limits::check_text_length("the environment's name", &environment)?;
    limits::check_text_length("the volume's name", &name)?;
    let [name, environment] = [name, environment].map(|text| Some(text).filter(|text| !text.is_empty()));
    let volume = VolumeId(volume);
    if environment.is_some() {
        authorize_source(context, &caller, volume).await?;
    }
    super::propose_task(context, &caller, VolumeCommand::Adopt { project, environment, volume, name }).await
}

/// Checks that the caller may give the volume's data to another environment. Roles refer to the names of
/// projects, so a role in a project says nothing about an earlier project with the same name.
async fn authorize_source(context: &ApiContext, caller: &Caller, id: VolumeId) -> ApiResult<()> {
    let state = context.read_fresh().await?;
    let source = Adoptable::find(&state, id).filter(|source| caller.can_view(source.project()));
    let source = source.ok_or_else(|| Status::not_found(format!("there is no volume {id}")))?;
    if source.is_of_current_project(&state) {
        context.authorize(caller, Role::Admin, Scope::Project(source.project()), "adopting a volume")
    } else {
        context.authorize(caller, Role::Admin, Scope::Cluster, "adopting a volume of a removed project")
    }
}

/// Lists the kept volumes, newest first. `is_selected` filters them by project and environment name.
pub(super) fn list(state: &ClusterState, is_selected: impl Fn(&str, &str) -> bool) -> Vec<proto::KeptVolume> {
    let selected = state
        .kept_volumes
        .values()
        .rev()
        .filter(|kept| is_selected(&kept.data.project, &kept.data.environment));
    selected.filter_map(|kept| view(state, kept)).collect()
}

fn view(
    state: &ClusterState,
    KeptVolume { id, node, data, status }: &KeptVolume,
) -> Option<proto::KeptVolume> {
    let kept_state = match status {
        KeptStatus::Removed => return None,
        _ if data.is_missing => KeptState::Missing,
        _ if !volumes::is_up(state, *node) => KeptState::Lost,
        KeptStatus::Kept => KeptState::Kept,
        KeptStatus::Adopted => KeptState::Adopted,
    };
    Some(proto::KeptVolume {
        id: id.0,
        project: data.project.clone(),
        environment: data.environment.clone(),
        path: data.source.path.clone(),
        node: state.node_name(*node),
        bytes: data.bytes,
        state: kept_state.into(),
        process: data.process.clone().unwrap_or_default(),
        release: data.release.0,
        run_time_ms: data.run_time,
        expires_ms: data.removed_at.saturating_add(KEEP_TIME),
        docker_volume: data.engine_name.clone(),
    })
}
