//! Tests the resource usage metrics of containers and machines.

use std::time::Duration;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::{check, wait};

/// Timeout for usage metrics. Nodes sample usage every ten seconds and need two samples.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Memory usage is reported for each instance and each machine.
#[test]
#[ignore = "needs Docker"]
fn reports_container_and_machine_resource_usage() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&App::named("heavy", "v1")?)?;
        let memory_series = |args: &[&str]| -> Result<Vec<Value>> {
            let metrics = cluster.cli().json(args)?;
            let series = metrics["usage"].as_array().cloned().unwrap_or_default();
            let has_memory = |entry: &Value| {
                let points = entry["points"].as_array().into_iter().flatten();
                points.filter_map(|point| point["memory_bytes"].as_u64()).any(|bytes| bytes > 100_000)
            };
            Ok(series.into_iter().filter(has_memory).collect())
        };
        let instance_count = cluster.instances("heavy")?.len();
        wait::until("memory usage of every instance", TIMEOUT, || {
            memory_series(&["metrics", "-p", "heavy"]).is_ok_and(|series| series.len() == instance_count)
        })?;
        let machine_series = memory_series(&["metrics", "--all"])?;
        check!(machine_series.len() == cluster.nodes.len(), "{machine_series:#?}");
        Ok(())
    })
}
