//! Handlers that show and change the password of the volumes' backups.

use temps_core::command::{Command, VolumeCommand};
use temps_core::model::{ClusterState, PendingPlace};
use temps_core::volumes::{self, key};
use temps_identity::seal::Seal;
use temps_wire::proto::{
    PendingKeyPlace, RotateVolumeKeyRequest, ShowVolumeKeyRequest, VolumeKey, VolumeKeyStatus,
    VolumeKeyStatusRequest,
};

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::result::ApiResult;

pub(crate) async fn show(
    context: &ApiContext,
    caller: Caller,
    request: ShowVolumeKeyRequest,
) -> ApiResult<VolumeKey> {
    context.propose(&caller, Command::Volumes(VolumeCommand::ShowKey)).await?;
    let id = request.id.unwrap_or(key::current(&*context.read_fresh().await?));
    Ok(VolumeKey { password: Seal::from_identity(&context.identity).volume_password(id) })
}

pub(crate) async fn rotate(
    context: &ApiContext,
    caller: Caller,
    _: RotateVolumeKeyRequest,
) -> ApiResult<VolumeKeyStatus> {
    context.propose(&caller, Command::Volumes(VolumeCommand::RotateKey)).await?;
    Ok(status_view(&*context.read_fresh().await?))
}

pub(crate) async fn status(
    context: &ApiContext,
    _: Caller,
    _: VolumeKeyStatusRequest,
) -> ApiResult<VolumeKeyStatus> {
    Ok(status_view(&context.read_best_effort().await.state))
}

fn status_view(state: &ClusterState) -> VolumeKeyStatus {
    let view = |PendingPlace { place, failure }: &PendingPlace| PendingKeyPlace {
        place: volumes::place_name(state, place),
        problem: match volumes::is_available(state, place) {
            true => failure.clone().unwrap_or_default(),
            false => "it is down; bring it back, or remove it".to_owned(),
        },
    };
    VolumeKeyStatus { id: key::current(state), pending: key::pending(state).map(view).collect() }
}
