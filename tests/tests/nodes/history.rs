//! Request metrics over time, which any node aggregates from all nodes.

use std::time::Duration;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client::get;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

/// Timeout for operations that normally take seconds, with slack for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

fn fetch_history(cluster: &Cluster, node: usize) -> Result<Value> {
    cluster.cli_at(&[node]).json(&["metrics", "-p", "counted", "--step", "10s"])
}

/// Waits until `node` reports exactly `requests` requests, and returns its history.
fn await_request_count(cluster: &Cluster, node: usize, requests: u64) -> Result<Value> {
    wait::find(&format!("{requests} requests in the history"), TIMEOUT, || {
        fetch_history(cluster, node).ok().filter(|history| history["total"]["requests"] == requests)
    })
}

fn send_requests(cluster: &Cluster, node: usize, count: usize) -> Result {
    for _ in 0..count {
        let page = get(cluster.nodes[node].config.edge_addr, "counted.localhost", "/")?;
        check_eq!(page.status, 200, "{page:?}");
    }
    Ok(())
}

fn sum<'a>(numbers: impl Iterator<Item = &'a Value>) -> u64 {
    numbers.filter_map(Value::as_u64).sum()
}

/// Requests sent through two edges are each counted exactly once, on every node, even if a server was down in
/// the meantime.
#[test]
fn every_node_reports_exact_request_counts() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let deployment = cluster.deploy_ok(&App::named("counted", "v1")?)?;
        send_requests(cluster, 0, 20)?;
        send_requests(cluster, 1, 15)?;
        for node in 0..3 {
            let history = await_request_count(cluster, node, 35)?;
            check_eq!(history["missing"].as_array().map(Vec::len), Some(0), "{history}");
            check_eq!(history["total"]["failed"], 0, "{history}");
            let points = history["points"].as_array().cloned().unwrap_or_default();
            check_eq!(sum(points.iter().map(|point| &point["requests"])), 35, "{history}");
            let releases = history["releases"].as_array().cloned().unwrap_or_default();
            check_eq!(sum(releases.iter().map(|release| &release["requests"])), 35, "{history}");
            let markers = history["markers"].as_array().cloned().unwrap_or_default();
            let is_end_marker =
                |marker: &Value| marker["kind"] == "ended" && marker["deployment"] == deployment.number;
            check!(markers.iter().any(is_end_marker), "{history}");
        }

        // With one server killed, the other nodes report partial data and name the missing node. That node's edge
        // keeps counting requests, and its server reports them after a restart.
        cluster.nodes[1].kill()?;
        let name = cluster.nodes[1].name.clone();
        let partial_history = await_request_count(cluster, 0, 20)?;
        check_eq!(partial_history["missing"].as_array().map(Vec::len), Some(1), "{partial_history}");
        check_eq!(partial_history["missing"][0]["node"], name.as_str(), "{partial_history}");
        send_requests(cluster, 1, 7)?;
        cluster.heal()?;
        for node in 0..3 {
            let history = await_request_count(cluster, node, 42)?;
            check_eq!(history["missing"].as_array().map(Vec::len), Some(0), "{history}");
        }
        Ok(())
    })
}

/// Returns the peak number of in-flight requests of `release` for each second. Seconds without data are
/// `None`.
fn peak_in_flight(history: &Value, release: u64) -> Vec<Option<u64>> {
    let peak_at = |point: &Value| {
        let entries = point["in_flight"].as_array()?;
        entries.iter().find(|entry| entry["release"] == release)?["most"].as_u64()
    };
    history["points"].as_array().into_iter().flatten().map(peak_at).collect()
}

/// Every node's per-second metrics show the old release draining: its in-flight requests fall to zero while
/// the new release already serves.
#[test]
#[ignore = "slow"]
fn per_second_metrics_show_release_draining() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |version: &str| {
            let app = App::named("draining", version)?;
            app.set("deploy.drain_timeout", "30s")
        };
        let per_second_history = |cluster: &Cluster, node: usize| {
            cluster.cli_at(&[node]).json(&["metrics", "-p", "draining", "--since", "5m", "--step", "1s"])
        };
        let old_release = cluster.deploy_ok(&app("v1")?)?.release;
        let edge = cluster.nodes[0].config.edge_addr;
        let send_slow_request = |ms: u64| {
            let path = format!("/slow?ms={ms}");
            std::thread::spawn(move || get(edge, "draining.localhost", &path).map_or(0, |page| page.status))
        };
        let requests = [4_000, 8_000, 12_000, 12_000].map(send_slow_request);
        wait::until("all four requests to be in flight", TIMEOUT, || {
            per_second_history(cluster, 0)
                .is_ok_and(|history| peak_in_flight(&history, old_release).contains(&Some(4)))
        })?;
        let new_release = cluster.deploy_ok(&app("v2")?)?.release;
        for request in requests {
            check_eq!(request.join().unwrap_or_default(), 200, "a slow request");
        }
        for node in 0..3 {
            let history = wait::find("the old release to have nothing in flight", TIMEOUT, || {
                let last_in_flight =
                    |history: &Value| peak_in_flight(history, old_release).into_iter().flatten().next_back();
                per_second_history(cluster, node).ok().filter(|history| last_in_flight(history) == Some(0))
            })?;
            let (old_in_flight, new_in_flight) =
                (peak_in_flight(&history, old_release), peak_in_flight(&history, new_release));
            check!(old_in_flight.iter().flatten().all(|n| *n <= 4), "{old_in_flight:?}");
            let is_gradual =
                old_in_flight.iter().skip_while(|n| **n != Some(4)).any(|n| matches!(n, Some(1..=3)));
            check!(is_gradual, "in-flight requests dropped from 4 to 0 at once: {old_in_flight:?}");
            let releases_overlap = old_in_flight
                .iter()
                .zip(&new_in_flight)
                .any(|(old, new)| old.is_some_and(|n| n > 0) && new.is_some());
            check!(releases_overlap, "{old_in_flight:?}, {new_in_flight:?}");
        }
        Ok(())
    })
}
