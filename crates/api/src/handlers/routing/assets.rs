//! Handlers that list and purge an environment's asset archives.

use std::collections::BTreeSet;

use temps_core::command::{Command, Lifecycle};
use temps_core::model::{Archive, ArchiveContent, ClusterState, ReleaseId};
use temps_wire::proto::{
    AssetArchive, ListAssetsRequest, ListAssetsResponse, PurgeAssetsRequest, PurgeAssetsResponse,
};
use temps_wire::states::ArchiveState;
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::projects::environments;
use crate::limits;
use crate::result::ApiResult;
use crate::views::count_u32;

pub(crate) async fn list(
    context: &ApiContext,
    _: Caller,
    request: ListAssetsRequest,
) -> ApiResult<ListAssetsResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    let state = context.read_best_effort().await.state;
    let environment = environments::find(&state, &request.project, &request.environment)?;
    let (now, wall_now) = (context.ledger.now().max(state.clock), temps_ledger::wall_clock());
    let archives = environment.archives.iter().rev().map(|(release, archive)| AssetArchive {
        expires_ms: archive.expires_at.map(|at| wall_now.saturating_add(at.saturating_sub(now))),
        ..archive_view(&state, *release, archive)
    });
    Ok(ListAssetsResponse {
        archives: archives.collect(),
        nodes_up: count_u32(state.up_nodes()),
        needs_upgrade: false,
    })
}

pub(crate) async fn purge(
    context: &ApiContext,
    caller: Caller,
    request: PurgeAssetsRequest,
) -> ApiResult<PurgeAssetsResponse> {
    let PurgeAssetsRequest { project, environment, release, all } = request;
    limits::check_environment(&project, &environment)?;
    if release.is_some() == all {
        return Err(Status::invalid_argument("set either `release` or `all`"));
    }
    let release = release.map(ReleaseId);
    let command =
        Lifecycle::PurgeAssets { project: project.clone(), environment: environment.clone(), release };
    let no_change = context.propose_change(&caller, Command::Lifecycle(command)).await?;
    let state = context.read_best_effort().await.state;
    let Some(environment) = state.environment(&project, &environment) else {
        return Ok(PurgeAssetsResponse { no_change, ..PurgeAssetsResponse::default() });
    };
    let has_files =
        |archive: &Archive| archive.stored().is_some() || archive.content == ArchiveContent::Pending;
    let remaining_archives = environment.archives.iter().filter(|(_, archive)| has_files(archive));
    let serving_releases: BTreeSet<_> = state
        .instances_in(environment.id)
        .filter(|instance| instance.is_serving() && release.is_none_or(|release| release == instance.release))
        .map(|instance| instance.release.0)
        .collect();
    Ok(PurgeAssetsResponse {
        no_change,
        remaining: remaining_archives.map(|(release, _)| release.0).collect(),
        serving: serving_releases.into_iter().collect(),
    })
}

fn is_in_use(state: &ClusterState, release: ReleaseId) -> bool {
    let environment = state.releases.get(&release).and_then(|r| state.environments.get(&r.environment));
    environment.is_some_and(|e| {
        e.current == Some(release) || state.active_deployment(e.id).is_some_and(|d| d.to == release)
    })
}

/// Converts an asset archive to its API message. The caller must fill in `expires_ms`.
fn archive_view(state: &ClusterState, release: ReleaseId, archive: &Archive) -> AssetArchive {
    let stored_archive = archive.stored();
    let count_replicas =
        |digest: &String| count_u32(state.up_nodes().filter(|node| node.artifacts.contains(digest)));
    AssetArchive {
        release: release.0,
        state: match archive.content {
            ArchiveContent::Pending => ArchiveState::Pending,
            ArchiveContent::Empty => ArchiveState::Empty,
            ArchiveContent::Purged => ArchiveState::Purged,
            ArchiveContent::Stored(_) => ArchiveState::Stored,
        }
        .into(),
        files: stored_archive.map_or(0, |stored| stored.files),
        bytes: stored_archive.map_or(0, |stored| stored.artifact.bytes),
        in_use: is_in_use(state, release),
        expires_ms: None,
        nodes: stored_archive.map_or(0, |stored| count_replicas(&stored.artifact.digest)),
    }
}
