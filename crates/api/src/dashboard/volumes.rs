//! An environment's volumes tab and its forms.

use askama::Template;
use axum::extract::{Path, Query, State};
use temps_wire::proto::{
    AdoptVolumeRequest, EnvironmentStatus, EnvironmentVolumes, KeptVolume, ListVolumesRequest,
    ListVolumesResponse, MoveVolumesRequest, RemoveVolumeRequest, RestoreVolumesRequest, VolumesRequest,
};
use temps_wire::states::{KeptState, VolumeState};
use temps_wire::wording::volumes as wording;
use tonic::Status;

use super::environment::load_environment;
use super::layout::Layout;
use super::outcome::{FormOutcome, OUTCOME_UNCHANGED, redirect_with_outcome};
use super::session::{PostedForm, Session};
use super::tabs::Tabs;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;

#[derive(Template)]
#[template(path = "volumes.html")]
struct VolumesPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    notice: &'static str,
    /// The volumes of the environment, and of removed environments with the same name.
    sets: Vec<EnvironmentVolumes>,
    kept: Vec<KeptVolume>,
    /// The names of the mounted volumes. The user can choose one of them to receive the data of an old volume
    /// in `kept`.
    mounted_names: Vec<String>,
    path: String,
}

pub(super) async fn list_page(
    Path((project, environment)): Path<(String, String)>,
    Query(outcome): Query<FormOutcome>,
    session: Session,
) -> PageResult {
    let tabs = Tabs::new(&project, &environment, "volumes");
    let path = format!("/projects/{project}/{environment}/volumes");
    let (env, _) = load_environment(&session, &tabs).await?;
    let request = ListVolumesRequest { project, environment };
    let ListVolumesResponse { environments: sets, kept } =
        Operations::list_volumes(&session.context, session.caller.clone(), request).await?;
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
        notice: outcome.notice(),
        sets,
        kept,
        mounted_names,
        path,
    })
}

pub(super) async fn handle_action(
    State(context): State<ApiContext>,
    Path((project, environment, action)): Path<(String, String, String)>,
    PostedForm { session, fields }: PostedForm,
) -> PageResult {
    let path = format!("/projects/{project}/{environment}/volumes");
    let caller = session.caller;
    let node = fields.get("node").to_owned();
    let backup = fields.get("backup").to_owned();
    let volume =
        fields.get("volume").parse().map_err(|_| Status::invalid_argument("the volume's number is missing"));
    let no_change = match action.as_str() {
        "backup" => Operations::back_up_volumes(&context, caller, VolumesRequest { project, environment })
            .await
            .map(|_| false)?,
        "restore" => {
            let request = RestoreVolumesRequest { project, environment, backup, node };
            Operations::restore_volumes(&context, caller, request).await.map(|_| false)?
        }
        "move" => {
            Operations::move_volumes(&context, caller, MoveVolumesRequest { project, environment, node })
                .await
                .map(|_| false)?
        }
        "cancel" => {
            Operations::cancel_volume_task(&context, caller, VolumesRequest { project, environment })
                .await?
                .no_change
        }
        "adopt" => {
            let name = fields.get("name").to_owned();
            // Only the form for the volume of a removed environment hands data to this page's environment.
            let environment = if fields.is_set("inherit") { environment } else { String::new() };
            let request = AdoptVolumeRequest { project, volume: volume?, name, environment };
            Operations::adopt_volume(&context, caller, request).await.map(|_| false)?
        }
        "remove" => {
            Operations::remove_volume(&context, caller, RemoveVolumeRequest { project, volume: volume? })
                .await?
                .no_change
        }
        other => return Err(Status::not_found(format!("unknown action {other:?}")).into()),
    };
    redirect_with_outcome(&path, if no_change { OUTCOME_UNCHANGED } else { "" }, "")
}
