//! Tests nodes whose disks are full.

use std::time::Instant;

use temps_core::model::NodeId;
use temps_ledger::Ledger;
use temps_raft::wait_for_disk_space;

use crate::cluster::{Cluster, HANG_TIMEOUT, bootstrap_command, eventually, has_project, put_project};
use crate::crash;
use crate::small_disk::SmallDisk;

const MIB: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn single_node_reports_full_disk_and_recovers() {
    let directory = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(directory.path(), 96);
    let node = crash::open(directory.path()).await;
    node.bootstrap("test", bootstrap_command()).await.unwrap();
    put_project(&node, "before").await.unwrap();
    disk.fill(MIB);
    let error = put_project(&node, "refused").await.expect_err("the disk is full").to_string();
    assert!(error.contains("no space on node n1: the disk of /") && error.contains("free some"), "{error}");
    node.barrier().await.expect("reads still work");
    assert!(has_project(&node, "before") && !has_project(&node, "refused"));
    disk.remove_filler();
    put_project(&node, "after").await.unwrap().result().expect("disk space was freed");
    assert!(has_project(&node, "after") && node.watch_fatal_error().borrow().is_none());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn full_disk_stops_neither_cluster_nor_node() {
    let mut cluster = Cluster::new(2).await;
    let disk = SmallDisk::mount(&cluster.data_dir(3), 96);
    cluster.join(3).await;
    while cluster.leader().await != 3 {
        cluster.node(cluster.leader().await).step_down().await;
    }
    disk.fill(MIB);
    put_project(cluster.node(1), "elsewhere").await.unwrap().result().expect("another node has space");
    let leader = cluster.leader().await;
    assert_ne!(leader, 3, "the node with the full disk is still the leader");

    let error = put_project(cluster.node(3), "unread").await.expect_err("the disk of n3 is full").to_string();
    assert!(error.contains("the disk of /") && error.contains("is full"), "{error}");
    let refused_at = Instant::now();
    eventually("n3 still responds to the leader", || {
        let since_refusal = refused_at.elapsed();
        let mut contacts = [1, 2].into_iter().map(|id| cluster.node(id).time_since_contact());
        contacts.any(|ages| ages.get(&NodeId(3)).is_some_and(|age| *age < since_refusal))
    })
    .await;
    assert!(!has_project(cluster.node(3), "elsewhere"));

    disk.remove_filler();
    eventually("n3 catches up", || has_project(cluster.node(3), "elsewhere")).await;
    cluster.wait_for_convergence().await;
    cluster.stop(3).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn startup_waits_for_disk_space() {
    let directory = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(directory.path(), 32);
    wait_for_disk_space(directory.path()).await;
    disk.fill(0);
    let wait_task = tokio::spawn({
        let path = directory.path().to_owned();
        async move { wait_for_disk_space(&path).await }
    });
    tokio::task::yield_now().await;
    assert!(!wait_task.is_finished());
    disk.remove_filler();
    tokio::time::timeout(HANG_TIMEOUT, wait_task).await.expect("the wait ends once space is freed").unwrap();
}
