//! Lists kept volumes, which remain on a node after their containers were removed. Also handles adoption, in
//! which a mounted volume takes over the data of a kept volume.

use temps_core::command::VolumeCommand;
use temps_core::container_data::budget::KEEP_TIME;
use temps_core::model::{ClusterState, KeptStatus, KeptVolume, VolumeId};
use temps_core::volumes;
use temps_wire::proto::{self, AdoptVolumeRequest, VolumeTaskStarted};
use temps_wire::states::KeptState;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

pub(crate) async fn adopt(
    context: &ApiContext,
    caller: Caller,
    request: AdoptVolumeRequest,
) -> ApiResult<VolumeTaskStarted> {
    let AdoptVolumeRequest { project, volume, name } = request;
    limits::check_text_length("the project's name", &project)?;
    limits::check_text_length("the volume's name", &name)?;
    let name = Some(name).filter(|name| !name.is_empty());
    super::propose_task(context, &caller, VolumeCommand::Adopt { project, volume: VolumeId(volume), name })
        .await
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
