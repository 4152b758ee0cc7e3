//! The cluster page: backups, registry logins and the certificate authority.

mod destinations;
mod keys;
mod registries;

use std::collections::BTreeMap;

use askama::Template;
use axum::Router;
use temps_core::model::RecoveryKey;
use temps_wire::proto::{
    BackupPlace, Exposure, ListBackupPlacesRequest, ListBackupPlacesResponse, ListRegistriesRequest,
    RecoveryReport, Registry, SaveBackupRequest, VolumeKeyStatus, VolumeKeyStatusRequest,
};
use temps_wire::states::RecoveryState;
use temps_wire::wording::backups::describe_loss;

use super::forms::{FormRoutes, FormView};
use super::layout::Layout;
use super::session::Session;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::http::backup::attachment_response;
use crate::operations::Operations;
use destinations::{BackUpNow, MakeDefaultDestination, RemoveDestination, SaveDestination};
use keys::{FinishCaRotation, RotateCa, RotateVolumeKey};
use registries::{RemoveRegistry, SetRegistry};

const CLUSTER_PATH: &str = "/cluster";

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<SaveDestination>()
        .form::<BackUpNow>()
        .form::<MakeDefaultDestination>()
        .form::<RemoveDestination>()
        .form::<SetRegistry>()
        .form::<RemoveRegistry>()
        .form::<RotateVolumeKey>()
        .form::<RotateCa>()
        .form::<FinishCaRotation>()
}

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage {
    layout: Layout,
    /// The public key that encrypts backups, or `None` if none has been created yet.
    recovery_key: Option<RecoveryKey>,
    destinations: Vec<BackupPlace>,
    /// The form that changes each destination, by name. Empty unless the user is an admin.
    change_forms: BTreeMap<String, FormView>,
    exposures: Vec<Exposure>,
    recovery: Option<RecoveryReport>,
    registries: Vec<Registry>,
    /// When the new CA was created, while a rotation is in progress.
    rotation_began_ms: Option<u64>,
    /// The status of the password of the volume backups. `None` unless the user is an admin.
    volume_key: Option<VolumeKeyStatus>,
}

pub(super) async fn cluster_page(session: Session) -> PageResult {
    let ListBackupPlacesResponse { places: destinations, exposures, recovery } =
        session.call(Operations::list_backup_places, ListBackupPlacesRequest {}).await?;
    let registries = session.call(Operations::list_registries, ListRegistriesRequest {}).await?.registries;
    let state = session.context.ledger.state();
    let layout = Layout::new(&session, CLUSTER_PATH).await;
    let volume_key = match layout.is_admin() {
        true => Some(session.call(Operations::get_volume_key_status, VolumeKeyStatusRequest {}).await?),
        false => None,
    };
    let changeable = state.backup_destinations.iter().filter(|_| layout.is_admin());
    let change_forms = changeable
        .map(|(name, stored)| (name.clone(), SaveDestination::show(&layout, Some((name.as_str(), stored)))))
        .collect();
    render(&ClusterPage {
        layout,
        recovery_key: state.recovery_key.clone(),
        change_forms,
        destinations,
        exposures,
        recovery,
        registries,
        rotation_began_ms: state.authorities.next.as_ref().map(|ca| ca.created_at),
        volume_key,
    })
}

/// Streams a backup as a download.
pub(super) async fn download_backup(session: Session) -> PageResult {
    let chunks = session.call(Operations::save_backup, SaveBackupRequest {}).await?;
    Ok(attachment_response(chunks))
}
