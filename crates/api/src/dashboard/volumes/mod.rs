//! An environment's volumes tab and its forms.

mod actions;

use askama::Template;
use axum::Router;
use axum::extract::Path;
use temps_wire::proto::{
    EnvironmentStatus, EnvironmentVolumes, KeptVolume, ListVolumesRequest, ListVolumesResponse,
};
use temps_wire::states::{KeptState, VolumeState};
use temps_wire::wording::volumes as wording;

use super::choices::Target;
use super::environment::load_environment;
use super::forms::FormRoutes;
use super::layout::Layout;
use super::session::Session;
use super::tabs::Tabs;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;
use crate::result::ApiResult;
use actions::{AdoptVolume, BackUpVolumes, CancelVolumeTask, MoveVolumes, RemoveVolume, RestoreVolumes};

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<BackUpVolumes>()
        .form::<RestoreVolumes>()
        .form::<MoveVolumes>()
        .form::<CancelVolumeTask>()
        .form::<AdoptVolume>()
        .form::<RemoveVolume>()
}

#[derive(Template)]
#[template(path = "volumes.html")]
struct VolumesPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    /// The volumes of the environment, and of removed environments with the same name.
    sets: Vec<EnvironmentVolumes>,
    kept: Vec<KeptVolume>,
    /// The names of the mounted volumes. The user can choose one of them to receive the data of an old volume
    /// in `kept`.
    mounted_names: Vec<String>,
    target: Target,
}

pub(super) async fn list_page(Path(target): Path<Target>, session: Session) -> PageResult {
    let tabs = target.tabs("volumes");
    let (env, _) = load_environment(&session, &tabs).await?;
    let ListVolumesResponse { environments: sets, kept } = list(&session, &target).await?;
    let mounted_names = sets
        .iter()
        .flat_map(|set| &set.volumes)
        .filter(|v| v.state() == Some(VolumeState::InUse))
        .map(|v| v.name.clone())
        .collect();
    render(&VolumesPage {
        layout: Layout::new(&session, "/").await,
        env,
        tabs,
        sets,
        kept,
        mounted_names,
        target,
    })
}

async fn list(session: &Session, target: &Target) -> ApiResult<ListVolumesResponse> {
    let Target { project, environment } = target.clone();
    session.call(Operations::list_volumes, ListVolumesRequest { project, environment }).await
}

/// Whether the newest backup is unavailable while an older one is available. The user must then choose.
fn needs_older_backup(set: &EnvironmentVolumes) -> bool {
    set.backups.iter().position(|backup| backup.available) > Some(0)
}
