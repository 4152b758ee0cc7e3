//! Lists an environment's paths with the most failed requests and the most time, from the counts of all edges.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use temps_core::model::{EnvironmentId, HOUR, MINUTE, Millis, ReleaseId};
use temps_core::text::path_search;
use temps_ledger::wall_clock;
use temps_logs::NANOS_PER_MS;
use temps_logs::requests::{NOT_FOUND, OTHER, PathCounts, PathRow};
use temps_wire::proto::{GetPathsRequest, GetPathsResponse, HistoryMissing, PathMetrics};
use tonic::Status;

use super::archives::{PathQuery, ask};
use super::history::{NodeResults, query_nodes};
use super::logs::parse_period;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::projects::environments;
use crate::limits;
use crate::result::ApiResult;

const LISTED_PATHS: usize = 20;

pub(crate) async fn get_paths(
    context: &ApiContext,
    _: Caller,
    request: GetPathsRequest,
) -> ApiResult<GetPathsResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    let period = parse_period(&request.since, &request.until)?;
    let to_ms = period.end.div_ceil(NANOS_PER_MS).min(wall_clock() + 1);
    let from_ms =
        if request.since.is_empty() { to_ms.saturating_sub(HOUR) } else { period.start / NANOS_PER_MS };
    let (from_ms, to_ms) = (from_ms - from_ms % MINUTE, to_ms.next_multiple_of(MINUTE));
    let state = context.read_best_effort().await.state;
    let environment = environments::find(&state, &request.project, &request.environment)?.id;
    // The clocks of other nodes may be ahead of this one.
    let end = if request.until.is_empty() { Millis::MAX } else { to_ms };
    let (mut rows, missing) = count_paths(context, environment, from_ms..end).await;
    if let Some(release) = request.release.map(ReleaseId) {
        rows.retain(|row| row.release == Some(release));
        if rows.is_empty() && state.releases.get(&release).is_none_or(|r| r.environment != environment) {
            let target = format!("{} ({})", request.project, request.environment);
            return Err(Status::not_found(format!(
                "there is no release {release} of {target}, or it has expired"
            )));
        }
    }
    let most_failed = ranked(&rows, |row| row.release, |counts| counts.failed);
    let most_time = ranked(&rows, |_| request.release.map(ReleaseId), |counts| counts.micros);
    Ok(GetPathsResponse { from_ms, to_ms, most_failed, most_time, missing })
}

/// Returns the rows of all nodes, and the nodes whose rows are missing.
pub async fn count_paths(
    context: &ApiContext,
    environment: EnvironmentId,
    period: Range<Millis>,
) -> (Vec<PathRow>, Vec<HistoryMissing>) {
    let (state, query) = (context.ledger.state(), PathQuery { environment, period });
    let NodeResults { by_node, missing_nodes } = query_nodes(&state, |node| ask(context, node, &query)).await;
    (by_node.into_values().flatten().collect(), missing_nodes)
}

/// Adds up the rows with the same path and `release_of`, and returns those with the highest `rank`.
fn ranked(
    rows: &[PathRow],
    release_of: impl Fn(&PathRow) -> Option<ReleaseId>,
    rank: fn(&PathCounts) -> u64,
) -> Vec<PathMetrics> {
    let mut sums = BTreeMap::<_, PathCounts>::new();
    for row in rows {
        sums.entry((row.path.as_str(), release_of(row))).or_default().add(row.counts);
    }
    let mut sums = Vec::from_iter(sums.into_iter().filter(|(_, counts)| rank(counts) > 0));
    sums.sort_by_key(|(_, counts)| Reverse(rank(counts)));
    let to_view = |((path, release), counts): ((&str, Option<ReleaseId>), PathCounts)| PathMetrics {
        path: path.to_owned(),
        release: release.map(|id| id.0),
        requests: counts.requests,
        failed: counts.failed,
        total_ms: counts.micros / 1_000,
        mean_ms: counts.micros / counts.requests.max(1) / 1_000,
        search: if [NOT_FOUND, OTHER].contains(&path) { String::new() } else { path_search(path) },
    };
    sums.into_iter().take(LISTED_PATHS).map(to_view).collect()
}
