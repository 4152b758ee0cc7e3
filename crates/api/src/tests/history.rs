use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use temps_core::command::{Action, Command, Observation};
use temps_core::history::{InFlight, NodeSeries, Point, Usage};
use temps_core::model::{
    DeploymentId, EnvironmentId, InstanceId, LatencyHistogram, NodeId, Phase, ReleaseCounts, ReleaseId,
    Traffic,
};
use temps_wire::client::{Api, ClientError};
use temps_wire::proto::{
    GetHistoryRequest, GetHistoryResponse, GetNodeUsageRequest, GetTrafficRequest, GetUsageRequest,
    UsageHistory,
};

use super::cluster::{Cluster, deploy};

fn now_secs() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Builds the time series of client traffic and of release r1 from `(second, requests)` pairs.
fn request_series(points: &[(u64, u64)], latency_bucket: u8) -> NodeSeries {
    let traffic_point = |(at, requests): &(u64, u64)| Point {
        at: *at,
        seconds: 1,
        value: Traffic { requests: *requests, app_errors: 1, ..Traffic::default() },
    };
    let release_point = |(at, requests): &(u64, u64)| Point {
        at: *at,
        seconds: 1,
        value: ReleaseCounts {
            requests: *requests,
            latency: LatencyHistogram([(latency_bucket, *requests)].into()),
            ..ReleaseCounts::default()
        },
    };
    NodeSeries {
        traffic: points.iter().map(traffic_point).collect(),
        releases: [(ReleaseId(1), points.iter().map(release_point).collect())].into(),
        ..NodeSeries::default()
    }
}

/// Builds per-second in-flight request counts for releases r1 (`old`) and r2 (`new`). `at` is the start time
/// in seconds.
fn in_flight_series(at: u64, old: &[u64], new: &[u64]) -> NodeSeries {
    let to_points = |counts: &[u64]| {
        let point = |(at, n): (u64, &u64)| Point { at, seconds: 1, value: InFlight(*n) };
        (at..).zip(counts).map(point).collect()
    };
    let in_flight_by_release = [(ReleaseId(1), to_points(old)), (ReleaseId(2), to_points(new))].into();
    NodeSeries { in_flight: in_flight_by_release, ..NodeSeries::default() }
}

async fn get_history(
    cluster: &Cluster,
    node: usize,
    configure: impl FnOnce(&mut GetHistoryRequest),
) -> Result<GetHistoryResponse, ClientError> {
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let mut request = GetHistoryRequest { project, environment, ..GetHistoryRequest::default() };
    configure(&mut request);
    let client = cluster.client_for_node(node);
    client.send(&request, Api::get_history).await
}

#[tokio::test]
async fn any_node_merges_history_of_all_nodes() {
    let cluster = Cluster::start(3).await;
    deploy(&cluster.client(), "v1").await;
    let start_secs = now_secs() - now_secs() % 10 - 100;
    for (node, points, latency_bucket) in [
        (0, vec![(start_secs, 5), (start_secs + 1, 6), (start_secs + 20, 1)], 2),
        (1, vec![(start_secs + 2, 7)], 9),
        (2, vec![(start_secs + 21, 2)], 2),
    ] {
        let series = (EnvironmentId(1), request_series(&points, latency_bucket));
        cluster.nodes[node].history.series.lock().extend([series]);
    }
    for node in 0..3 {
        let response = get_history(&cluster, node, |request| request.step_ms = 10_000).await.unwrap();
        assert_eq!((response.step_ms, response.missing.len()), (10_000, 0));
        let points: Vec<_> = response.points.iter().map(|p| (p.at_ms / 1_000, p.traffic.unwrap())).collect();
        let totals: Vec<_> = points.iter().map(|(at, t)| (*at, t.requests, t.app_errors)).collect();
        assert_eq!(totals, [(start_secs, 18, 3), (start_secs + 20, 3, 2)]);
        let first_point = &response.points[0];
        let requests_per_node =
            first_point.nodes.iter().map(|entry| (entry.node.as_str(), entry.traffic.unwrap().requests));
        assert_eq!(requests_per_node.collect::<Vec<_>>(), [("node-1", 11), ("node-2", 7)]);
        let release = &first_point.releases[0];
        assert_eq!((release.release, release.requests), (1, 18));
        assert_eq!((release.p50_ms, release.p95_ms), (Some(3), Some(50)), "percentiles cover both nodes");
        let total = response.total.unwrap();
        assert_eq!((total.requests, total.platform_caused, response.releases[0].requests), (21, 0, 21));
    }
}

#[tokio::test]
async fn reports_recent_traffic_by_environment_and_node() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    let start_secs = now_secs() - now_secs() % 60 - 120;
    for (node, requests) in [(0, 5), (1, 7)] {
        let series = (EnvironmentId(1), request_series(&[(start_secs, requests), (start_secs + 30, 1)], 2));
        cluster.nodes[node].history.series.lock().extend([series]);
    }
    let client = cluster.client();
    let response =
        client.call(|mut api| async move { api.get_traffic(GetTrafficRequest {}).await }).await.unwrap();
    let [shop] = &response.environments[..] else { panic!("{response:?}") };
    assert_eq!((shop.project.as_str(), shop.environment.as_str()), ("shop", "production"));
    let minutes: Vec<_> = shop.minutes.iter().map(|m| (m.at_ms / 1_000, m.requests, m.failed)).collect();
    assert_eq!(minutes, [(start_secs, 14, 4)]);
    let nodes: Vec<_> =
        response.nodes.iter().map(|entry| (&*entry.node, entry.total.unwrap().requests)).collect();
    assert_eq!(nodes, [("node-1", 6), ("node-2", 8)]);

    let per_node_history =
        get_history(&cluster, 0, |request| (request.step_ms, request.by_node) = (60_000, true)).await;
    let node_entries = per_node_history.unwrap().points.remove(0).nodes;
    let requests_per_node: Vec<_> =
        node_entries.iter().map(|entry| (entry.node.as_str(), entry.releases[0].requests)).collect();
    assert_eq!(requests_per_node, [("node-1", 6), ("node-2", 8)]);
}

#[tokio::test]
async fn reports_instance_and_node_usage_from_all_nodes() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    let start_secs = now_secs() - now_secs() % 30 - 60;
    let usage_points =
        |cpu_ms| vec![Point { at: start_secs, seconds: 10, value: Usage { cpu_ms, ..Usage::default() } }];
    for (node, cpu_ms) in [(0, 5_000), (1, 10_000)] {
        let id = node as u64;
        let mut usage = cluster.nodes[node].history.usage.lock();
        usage.insert(EnvironmentId(1), [(InstanceId(7 + id), usage_points(cpu_ms))].into());
        usage.insert(EnvironmentId(0), [(InstanceId(0), usage_points(2 * cpu_ms))].into());
    }
    let client = cluster.client();
    let request = GetUsageRequest {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        ..GetUsageRequest::default()
    };
    let instance_usage_call = client.send(&request, Api::get_usage);
    let node_usage_call =
        client.call(|mut api| async move { api.get_node_usage(GetNodeUsageRequest::default()).await });
    let cpu_usage = |history: UsageHistory| {
        let series = history
            .used
            .iter()
            .map(|series| (series.node.clone(), series.instance.clone(), series.points[0].processor));
        series.collect::<Vec<_>>()
    };
    let row = |node: &str, instance: &str, cpu| (node.to_owned(), instance.to_owned(), cpu);
    assert_eq!(
        cpu_usage(instance_usage_call.await.unwrap()),
        [row("node-1", "i7", 500), row("node-2", "i8", 1_000)]
    );
    assert_eq!(
        cpu_usage(node_usage_call.await.unwrap()),
        [row("node-1", "", 1_000), row("node-2", "", 2_000)]
    );
}

#[tokio::test]
async fn sums_in_flight_requests_across_nodes() {
    let cluster = Cluster::start(3).await;
    deploy(&cluster.client(), "v1").await;
    let start_secs = now_secs() - now_secs() % 10 - 100;
    for (node, old, new) in [(0, vec![8, 6, 2, 0, 0], vec![]), (1, vec![4, 3, 1, 0], vec![0, 2, 5, 9, 9])] {
        let series = (EnvironmentId(1), in_flight_series(start_secs, &old, &new));
        cluster.nodes[node].history.series.lock().extend([series]);
    }
    let in_flight_of = |response: &GetHistoryResponse, release: u64| {
        let in_flight =
            response.points.iter().map(|p| p.in_flight.iter().find(|in_flight| in_flight.release == release));
        in_flight.map(|in_flight| in_flight.map(|in_flight| in_flight.most)).collect::<Vec<_>>()
    };
    for node in 0..3 {
        let set_range = |request: &mut GetHistoryRequest| {
            (request.from_ms, request.to_ms) = (Some(start_secs * 1_000), Some((start_secs + 60) * 1_000));
        };
        let response = get_history(&cluster, node, set_range).await.unwrap();
        assert_eq!((response.step_ms, response.points.len(), response.missing.len()), (1_000, 5, 0));
        assert_eq!(in_flight_of(&response, 1), [Some(12), Some(9), Some(3), Some(0), Some(0)]);
        assert_eq!(in_flight_of(&response, 2), [Some(0), Some(2), Some(5), Some(9), Some(9)]);
        let has_no_traffic = response.points.iter().all(|p| p.traffic.is_none() && p.releases.is_empty());
        assert!(has_no_traffic, "no client traffic was recorded: {response:?}");
        let coarse_history = get_history(&cluster, node, |request| request.step_ms = 10_000).await.unwrap();
        assert_eq!(
            (in_flight_of(&coarse_history, 1), in_flight_of(&coarse_history, 2)),
            (vec![Some(12)], vec![Some(9)])
        );
    }
}

#[tokio::test]
async fn reports_missing_nodes_after_two_second_timeout() {
    query_with_missing_nodes().await;
}

#[tokio::test]
#[ignore = "timed"]
async fn reports_missing_nodes_after_two_second_timeout_timed() {
    let elapsed = query_with_missing_nodes().await;
    assert!(elapsed < Duration::from_secs(6), "took {elapsed:?}");
}

async fn query_with_missing_nodes() -> Duration {
    let mut cluster = Cluster::start(4).await;
    deploy(&cluster.client(), "v1").await;
    let start_secs = now_secs() - 100;
    for node in &cluster.nodes {
        node.history.series.lock().insert(EnvironmentId(1), request_series(&[(start_secs, 5)], 2));
    }
    cluster.nodes[1].history.should_hang.store(true, Ordering::SeqCst);
    cluster.nodes[2].stop().await;
    cluster.write(Command::Liveness { lost: vec![NodeId(4)], returned: Vec::new() }).await;
    let start = Instant::now();
    let response = get_history(&cluster, 0, |_| {}).await.unwrap();
    let elapsed = start.elapsed();
    assert_eq!(response.total.unwrap().requests, 5);
    let reason = |node: &str| &response.missing.iter().find(|missing| missing.node == node).unwrap().why;
    assert_eq!(response.missing.len(), 3);
    assert_eq!(reason("node-2"), "no response within 2 s");
    assert!(!reason("node-3").is_empty());
    assert_eq!(reason("node-4"), "the node is lost");
    elapsed
}

#[tokio::test]
async fn includes_deployment_markers() {
    let cluster = Cluster::start(1).await;
    let id = DeploymentId(deploy(&cluster.client(), "v1").await);
    let start_action = |slot| Action::Start {
        environment: EnvironmentId(1),
        deployment: Some(id),
        release: ReleaseId(1),
        process: "web".to_owned(),
        slot,
        node: NodeId(1),
        reason: None,
    };
    cluster.apply_plan(vec![Action::Begin { deployment: id }, start_action(0), start_action(1)]).await;
    for number in [1, 2] {
        let instance = InstanceId(number);
        let observation = Observation::Instance {
            instance,
            observed: temps_core::model::ObservedState::Ready,
            endpoint: None,
            attempts: 1,
            last_check: None,
            log_tail: Vec::new(),
            exit: None,
        };
        cluster.report(1, observation).await;
        cluster.apply_plan(vec![Action::Admit { instance }]).await;
    }
    cluster.apply_plan(vec![Action::End { deployment: id, phase: Phase::Failed }]).await;
    // Marker times come from the replicated log's clock, which does not follow the wall clock in this test.
    let response =
        get_history(&cluster, 0, |request| (request.from_ms, request.to_ms) = (Some(0), None)).await;
    let kinds: Vec<_> = response.unwrap().markers.into_iter().map(|m| (m.deployment, m.kind)).collect();
    let marker = |kind: &str| (id.0, kind.to_owned());
    assert_eq!(
        kinds,
        [marker("accepted"), marker("admitted"), marker("ended")],
        "only the first instance added to routing gets a marker"
    );
}

#[tokio::test]
async fn rejects_unknown_environment_and_too_many_points() {
    let cluster = Cluster::start(1).await;
    let result = get_history(&cluster, 0, |_| {}).await;
    assert!(matches!(result, Err(ClientError::NotFound { .. })), "{result:?}");
    deploy(&cluster.client(), "v1").await;
    let empty_history = get_history(&cluster, 0, |_| {}).await.unwrap();
    assert_eq!((empty_history.points.len(), empty_history.total.unwrap().requests), (0, 0));
    let oversized_result =
        get_history(&cluster, 0, |request| (request.since_ms, request.step_ms) = (86_400_000, 1_000)).await;
    let message = oversized_result.unwrap_err().to_string();
    assert!(message.contains("the limit is 4000; use a larger step or a shorter range"), "{message}");
}
