//! Handlers for a deployment's request metrics and for deployment dry runs.

use temps_core::model::{ClusterState, DeploymentId, ReleaseCounts, ReleaseId, Step};
use temps_core::releasing::{Prepared, prepare};
use temps_core::rollout::dry_run::{self, DryRun, simulate};
use temps_core::rollout::metrics::{CountsByRelease, Metrics, metrics};
use temps_wire::proto;
use temps_wire::proto::{DeployRequest, DeploymentMetrics, DeploymentPreview, GetMetricsRequest};

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::deployments;
use crate::handlers::deployments::releasing;
use crate::refusal::rejection_status;
use crate::result::ApiResult;
use crate::views;
use crate::views::ViewBuilder;

pub(crate) async fn get_metrics(
    context: &ApiContext,
    caller: Caller,
    request: GetMetricsRequest,
) -> ApiResult<DeploymentMetrics> {
    let state = context.read_best_effort().await.state;
    let id = DeploymentId(request.number);
    let deployment = deployments::find(&state, id)?;
    let view = ViewBuilder::new(&state, context.ledger.now()).for_caller(&caller).deployment(deployment);
    Ok(metrics_view(&state, view, &metrics(&state, deployment)))
}

fn metrics_view(state: &ClusterState, deployment: proto::Deployment, metrics: &Metrics) -> DeploymentMetrics {
    let served_counts = metrics.requests_by_node.iter().map(|(release, node, requests)| proto::Served {
        release: release.0,
        node: state.node_name(*node),
        requests: *requests,
    });
    DeploymentMetrics {
        build_ms: metrics.build_time,
        time_to_healthy_ms: metrics.time_to_healthy,
        drain_ms: metrics.drain_time,
        before_span_ms: metrics.before.0,
        before: release_views(&metrics.before.1),
        during: release_views(&metrics.rollout_counts),
        after: metrics.watch_counts.as_ref().map(release_views).unwrap_or_default(),
        receipt: metrics.client_traffic.map(|traffic| proto::MetricsReceipt {
            requests: traffic.requests,
            app_errors: traffic.app_errors,
            refused: traffic.refused,
            reset: traffic.reset,
            cut: traffic.cut,
            shed: traffic.shed,
            unanswered: traffic.unanswered,
            overloaded: traffic.overloaded,
            cancelled: traffic.cancelled,
            platform_caused: traffic.platform_failures(),
            served: served_counts.collect(),
            assets_recovered: traffic.assets_recovered,
            assets_missed: traffic.assets_missed,
            pages_missed: traffic.pages_missed,
            sockets_closed: deployment.sockets_closed.unwrap_or_default(),
            errors: traffic.errors(),
        }),
        deployment: Some(deployment),
    }
}

fn release_views(by_release: &CountsByRelease) -> Vec<proto::ReleaseMetrics> {
    let to_view = |(id, counts): (&ReleaseId, &ReleaseCounts)| proto::ReleaseMetrics {
        client_errors: Some(counts.client_errors),
        unanswered: Some(counts.unanswered),
        requests: counts.requests.saturating_add(counts.unanswered),
        ..release_view(*id, counts)
    };
    by_release.iter().map(to_view).collect()
}

/// Converts a release's counters to their API message. Includes only the counters that are also stored in the
/// metrics history.
pub(crate) fn release_view(id: ReleaseId, counts: &ReleaseCounts) -> proto::ReleaseMetrics {
    proto::ReleaseMetrics {
        release: id.0,
        requests: counts.requests,
        app_errors: counts.errors,
        refused: counts.refused,
        reset: counts.reset,
        aborted: counts.aborted,
        p50_ms: counts.latency.quantile(500),
        p95_ms: counts.latency.quantile(950),
        p99_ms: counts.latency.quantile(990),
        client_errors: None,
        unanswered: None,
    }
}

/// Simulates a deployment without writing anything. The source does not need to have been uploaded.
pub(crate) async fn preview_deployment(
    context: &ApiContext,
    caller: Caller,
    request: DeployRequest,
) -> ApiResult<DeploymentPreview> {
    let request = releasing::from_deploy(context, &caller, request).await?;
    // Run one simulation at a time, because each can keep a core busy for seconds, even after its client has
    // disconnected.
    static SIMULATION: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let turn = tokio::time::timeout(std::time::Duration::from_secs(5), SIMULATION.lock()).await;
    let turn =
        turn.map_err(|_| tonic::Status::unavailable("this node is busy with other dry runs; try again"))?;
    let state = context.read_fresh().await?;
    let now = context.ledger.now();
    let simulation = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let preview = || {
            let Prepared { command, comparison } = prepare(&state, &caller.name, &request)?;
            let comparison = Some(releasing::view(&comparison?, &request, &caller));
            let dry_run = simulate(&state, now, &caller.name, command)?;
            Ok(DeploymentPreview { comparison, ..dry_run_view(&state, dry_run) })
        };
        preview().map_err(|rejection| rejection_status(&rejection))
    });
    simulation.await.map_err(|error| tonic::Status::internal(format!("the simulation failed: {error}")))?
}

fn dry_run_view(state: &ClusterState, dry_run: DryRun) -> DeploymentPreview {
    DeploymentPreview {
        no_change: dry_run.no_change,
        partial: dry_run.is_partial,
        after: dry_run.queued_behind.map(|id| id.0),
        contracts: dry_run.contracts_schema,
        processes: dry_run
            .processes
            .iter()
            .map(|(name, rollout)| process_view(state, name, rollout))
            .collect(),
        stuck: dry_run.blocked_on.unwrap_or_default(),
        covered: views::overrides_to_proto(&dry_run.overrides),
        comparison: None,
    }
}

fn process_view(
    state: &ClusterState,
    name: &str,
    rollout: &dry_run::ProcessRollout,
) -> proto::ProcessPreview {
    let step_view = |step: &Step| proto::PreviewStep {
        ready: step.ready,
        keep_old: step.keep_old,
        weight: step.weight,
        hold_ms: step.hold,
    };
    proto::ProcessPreview {
        name: name.to_owned(),
        steps: rollout.steps.iter().map(step_view).collect(),
        nodes: rollout.nodes.iter().map(|node| state.node_name(*node)).collect(),
        peak: rollout.peak,
        after: rollout.after.iter().cloned().collect(),
        least_serving: rollout.min_serving,
        critical_nodes: rollout.single_points_of_failure.iter().map(|node| state.node_name(*node)).collect(),
    }
}
