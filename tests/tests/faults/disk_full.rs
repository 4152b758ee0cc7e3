//! A node whose disk fills up and is later freed.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq, wait};

const LEASE: &str = "3s";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Free space to leave on the disk, in bytes.
const MIN_FREE_BYTES: u64 = 8 << 20;

/// Grows a file until the disk is nearly full. Checks the free space after each write, because the server
/// writes to the same disk.
fn fill_disk(filler_path: &Path) -> Result {
    let mut file = File::create(filler_path)?;
    loop {
        let disk_stats = nix::sys::statvfs::statvfs(filler_path)?;
        if disk_stats.blocks_available() * disk_stats.fragment_size() <= MIN_FREE_BYTES {
            return Ok(());
        }
        file.write_all(&[1; 1 << 18])?;
    }
}

/// The node reports its full disk and keeps running, and the other nodes keep accepting writes. The node
/// recovers automatically once space is freed, even after a restart.
#[test]
#[ignore = "needs root"]
fn full_disk_on_one_node_does_not_block_cluster() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 2, LEASE)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let mut node = cluster.new_node("n3", LEASE)?;
    let mount_output =
        Command::new("mount").args(["-t", "tmpfs", "-o", "size=256m", "tmpfs"]).arg(node.dir()).output()?;
    if !mount_output.status.success() {
        return Err(TestError::new("mounting a small tmpfs requires root"));
    }
    let (first_node_address, token) =
        (cluster.nodes[0].config.listen_addr.to_string(), cluster.join_token()?);
    node.launch(&["--join", &first_node_address, "--token", &token])?;
    cluster.nodes.push(node);
    wait::until("the node to join", TIMEOUT, || cluster.up_node_count() == 3)?;
    // The node cannot report to its peers until it has received the replicated log.
    wait::until("the node to receive the replicated log", TIMEOUT, || {
        cluster.cli_at(&[2]).text(&["projects", "list"]).is_ok_and(|projects| projects.contains("hello"))
    })?;

    let filler_path = cluster.nodes[2].dir().join("filler");
    fill_disk(&filler_path)?;
    let cli = cluster.cli_at(&[0, 1]);
    let is_reported =
        || cli.text(&["nodes", "list"]).is_ok_and(|nodes| nodes.contains("n3: its disk is full"));
    wait::until("the node to report that its disk is full", TIMEOUT, is_reported)?;
    for name in ["first", "second", "third"] {
        let output = cli.run(&["projects", "create", name])?;
        check_eq!(output.code, 0, "a full disk on one node blocked writes on the other nodes: {output:#?}");
    }
    check_eq!(cluster.up_node_count(), 3, "live nodes");
    check!(cluster.nodes[2].is_up(), "the server exited: {}", cluster.nodes[2].log_tail(20));

    cluster.nodes[2].kill()?;
    cluster.nodes[2].restart()?;
    wait::until("the restarted server to log that it needs disk space", TIMEOUT, || {
        cluster.nodes[2].log_tail(5).contains("this node starts as soon as there is space")
    })?;
    fs::remove_file(&filler_path)?;
    let cli = cluster.cli_at(&[2]);
    wait::until("the node to catch up", TIMEOUT, || {
        cli.text(&["projects", "list"]).is_ok_and(|projects| projects.contains("third"))
    })?;
    check!(cluster.nodes[2].is_up(), "the server exited: {}", cluster.nodes[2].log_tail(20));
    wait::until("the disk warning to clear", TIMEOUT, || {
        cli.text(&["nodes", "list"]).is_ok_and(|nodes| !nodes.contains("disk is full"))
    })?;
    cluster.nodes[2].destroy()?;
    check!(
        Command::new("umount").arg(cluster.nodes[2].dir()).status()?.success(),
        "cannot unmount the test disk"
    );
    cluster.close()
}
