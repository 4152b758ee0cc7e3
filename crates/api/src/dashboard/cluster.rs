//! The cluster page: backups, registry logins and the certificate authority.

use askama::Template;
use axum::extract::State;
use axum::response::{IntoResponse, Redirect};
use temps_core::model::RecoveryKey;
use temps_core::text::parse::duration;
use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, Exposure, ListBackupPlacesRequest, ListBackupPlacesResponse,
    ListRegistriesRequest, ProtectDataRequest, RecoveryReport, Registry, RemoveBackupPlaceRequest,
    RemoveRegistryRequest, RotateCaRequest, RotateVolumeKeyRequest, RunBackupRequest, SaveBackupRequest,
    SetRegistryRequest, VolumeKeyStatus, VolumeKeyStatusRequest,
};
use temps_wire::states::RecoveryState;
use temps_wire::wording::backups::describe_loss;
use tonic::Status;

use super::layout::Layout;
use super::session::{PostedForm, Session};
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::http::backup::attachment_response;
use crate::operations::Operations;

const CLUSTER_PATH: &str = "/cluster";

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage {
    layout: Layout,
    /// The public key that encrypts backups, or `None` if none has been created yet.
    recovery_key: Option<RecoveryKey>,
    destinations: Vec<BackupPlace>,
    exposures: Vec<Exposure>,
    recovery: Option<RecoveryReport>,
    registries: Vec<Registry>,
    is_rotating_ca: bool,
    /// The status of the password of the volume backups. `None` unless the user is an admin.
    volume_key: Option<VolumeKeyStatus>,
}

pub(super) async fn cluster_page(session: Session) -> PageResult {
    let (context, caller) = (&session.context, || session.caller.clone());
    let ListBackupPlacesResponse { places: destinations, exposures, recovery } =
        Operations::list_backup_places(context, caller(), ListBackupPlacesRequest {}).await?;
    let registries =
        Operations::list_registries(context, caller(), ListRegistriesRequest {}).await?.registries;
    let state = context.ledger.state();
    let (recovery_key, is_rotating_ca) = (state.recovery_key.clone(), state.authorities.next.is_some());
    let layout = Layout::new(&session, CLUSTER_PATH).await;
    let volume_key = match layout.is_admin() {
        true => Some(Operations::get_volume_key_status(context, caller(), VolumeKeyStatusRequest {}).await?),
        false => None,
    };
    render(&ClusterPage {
        layout,
        recovery_key,
        destinations,
        exposures,
        recovery,
        registries,
        is_rotating_ca,
        volume_key,
    })
}

/// Adds, changes or removes a backup destination, or saves a backup.
pub(super) async fn update_backups(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    let PostedForm { session, fields } = form;
    let field = |name: &str| fields.get(name).to_owned();
    let (caller, name) = (session.caller, field("name"));
    let accept = Vec::from_iter(fields.is_set("abandon").then(|| format!("abandon:{name}")));
    match fields.get("act") {
        "run" => Operations::run_backup(&context, caller, RunBackupRequest { name }).await?,
        "protect" => Operations::protect_data(&context, caller, ProtectDataRequest { name }).await?,
        "remove" => {
            Operations::remove_backup_place(&context, caller, RemoveBackupPlaceRequest { name, accept })
                .await?
        }
        _ => {
            let every = Some(fields.get("every")).filter(|text| !text.is_empty());
            let interval_ms = (every.map(duration::parse).transpose())
                .map_err(|error| Status::invalid_argument(format!("invalid backup interval: {error}")))?;
            let request = AddBackupPlaceRequest {
                name,
                to: field("to"),
                every_ms: interval_ms.unwrap_or_default(),
                endpoint: field("endpoint"),
                region: field("region"),
                access_key: field("access_key"),
                secret_key: fields.raw("secret_key").trim().to_owned(),
                is_write_only: fields.get("write_only").parse().ok(),
                accept,
            };
            Operations::add_backup_place(&context, caller, request).await?
        }
    };
    Ok(Redirect::to(CLUSTER_PATH).into_response())
}

/// Sets or removes the credentials for a container registry.
pub(super) async fn update_registries(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    let PostedForm { session, fields } = form;
    let host = fields.get("host").to_owned();
    if fields.is_set("remove") {
        Operations::remove_registry(&context, session.caller, RemoveRegistryRequest { host }).await?;
    } else {
        let (user, password) = (fields.get("user").to_owned(), fields.raw("password").to_owned());
        Operations::set_registry(&context, session.caller, SetRegistryRequest { host, user, password })
            .await?;
    }
    Ok(Redirect::to(CLUSTER_PATH).into_response())
}

/// Starts or finishes a CA rotation.
pub(super) async fn rotate_ca(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    let finish = form.fields.is_set("finish");
    Operations::rotate_ca(&context, form.session.caller, RotateCaRequest { finish }).await?;
    Ok(Redirect::to(CLUSTER_PATH).into_response())
}

pub(super) async fn rotate_volume_key(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    Operations::rotate_volume_key(&context, form.session.caller, RotateVolumeKeyRequest {}).await?;
    Ok(Redirect::to(CLUSTER_PATH).into_response())
}

/// Streams a backup as a download.
pub(super) async fn download_backup(session: Session) -> PageResult {
    let chunks = Operations::save_backup(&session.context, session.caller, SaveBackupRequest {}).await?;
    Ok(attachment_response(chunks))
}
