//! Tests log limits and full disks.

use std::fs;
use std::path::Path;
use std::time::Duration;

use http::Method;
use temps_tests::app::App;
use temps_tests::clients::http_client::{self, HttpClient};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, wait};

/// Size of the Docker data disk in the full-disk test.
const DISK_BYTES: u64 = 900 << 20;

/// Free space that remains after the test fills the disk.
const FREE_BYTES_AFTER_FILL: u64 = 100 << 20;

/// Maximum size of one container's logs.
const MAX_LOG_BYTES: u64 = 64 << 20;

/// Returns the total size of the files directly in a directory, ignoring subdirectories.
fn dir_size(dir: &Path) -> Result<u64> {
    let mut size = 0;
    for entry in fs::read_dir(dir)? {
        let metadata = entry?.metadata()?;
        size += if metadata.is_file() { metadata.len() } else { 0 };
    }
    Ok(size)
}

/// Logs stay small however much an application writes, and the newest lines remain available.
#[test]
#[ignore = "needs Docker"]
fn caps_log_size_under_flood() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&App::named("talker", "v1")?.set("processes.web.instances", 1)?)?;
        let edge = cluster.nodes[0].config.edge_addr;
        for _ in 0..4 {
            let page =
                HttpClient::connect(edge, "talker.localhost")?.send(Method::POST, "/flood?mb=40", &[], "")?;
            check!(page.status == 200, "{}", page.text());
        }
        let containers = cluster.containers_of("talker")?;
        for entry in &containers {
            let dir = cluster.engine(entry.node)?.log_dir(&entry.container.id);
            let size = dir_size(&dir)?;
            check!(size < MAX_LOG_BYTES, "the log of {} takes {size} bytes", entry.container.name);
        }
        let logs = cluster.cli().text(&["logs", "-p", "talker"])?;
        check!(logs.contains("flood"), "the logs contain no recent lines: {logs}");
        Ok(())
    })
}

/// A deployment to a node without free space fails immediately, with an error that names the node. Running
/// instances are unaffected.
#[test]
#[ignore = "needs Docker"]
fn reports_full_disk_before_deploying() -> Result {
    let cluster = Cluster::start_with_small_disk(DISK_BYTES)?;
    let app = |version: &str| App::named("tight", version)?.set("processes.web.instances", 1);
    cluster.deploy_ok(&app("v1")?)?;
    let filler_path = cluster.engine(0)?.data_dir().join("filler");
    let await_free_space = |limit: u64, expect_below: bool| {
        wait::until("the node to report its free space", Duration::from_secs(60), || {
            let nodes = cluster.cli().json(&["nodes", "list"]).unwrap_or_default();
            let free_bytes = nodes.pointer("/nodes/0/free_bytes").and_then(serde_json::Value::as_u64);
            free_bytes.is_some_and(|free_bytes| (free_bytes < limit) == expect_below)
        })
    };
    let free_bytes = cluster.engine(0)?.free_bytes()?;
    fs::write(&filler_path, vec![1_u8; usize::try_from(free_bytes.saturating_sub(FREE_BYTES_AFTER_FILL))?])?;
    await_free_space(2 * FREE_BYTES_AFTER_FILL, true)?;
    let containers_before = cluster.containers_of("tight")?;
    let dir = cluster.write_app(&app("v2")?)?;
    let output = cluster.cli().run(&["deploy", "-p", "tight", &dir, "-y"])?;
    check!(output.code != 0, "{output:#?}");
    check!(output.stderr.contains("no space on node n1"), "unexpected error: {}", output.stderr);
    let containers_after = cluster.containers_of("tight")?;
    check!(
        containers_before.len() == containers_after.len()
            && containers_before[0].container.id == containers_after[0].container.id,
        "{containers_after:?}"
    );
    let page = http_client::get(cluster.nodes[0].config.edge_addr, "tight.localhost", "/")?;
    check!(page.version() == "v1", "unexpected version {}", page.version());

    fs::remove_file(&filler_path)?;
    await_free_space(4 * FREE_BYTES_AFTER_FILL, false)?;
    cluster.deploy_ok(&app("v2")?)?;
    cluster.close()
}
