//! Tests restarts, snapshots and catching up after downtime.

use temps_core::model::NodeId;
use temps_ledger::Ledger;
use tokio::time::{Duration, Instant};

use crate::cluster::{Cluster, FREQUENT_SNAPSHOTS, NO_ELECTIONS, eventually, has_project, put_project};

/// Returns a cluster and a stopped node that needs a snapshot to catch up.
async fn cluster_with_lagging_node() -> (Cluster, u64) {
    let mut cluster = Cluster::with_settings(3, FREQUENT_SNAPSHOTS, NO_ELECTIONS).await;
    let offline_id = cluster.follower().await;
    cluster.stop(offline_id).await;
    for n in 0..500 {
        put_project(cluster.any_node(), &format!("shop-{n}")).await.expect("a majority is still running");
    }
    let leader = cluster.leader().await;
    eventually("the leader has purged its log", || {
        let status = cluster.node(leader).status();
        status.purged_index + 60 > status.last_index
    })
    .await;
    (cluster, offline_id)
}

#[tokio::test(flavor = "multi_thread")]
async fn installs_snapshot_despite_leader_timeout() {
    let (mut cluster, offline_id) = cluster_with_lagging_node().await;
    cluster.net.time_out_calls("snapshot");
    cluster.start(offline_id).await.unwrap();
    eventually("the follower has installed the snapshot", || has_project(cluster.node(offline_id), "shop-0"))
        .await;
    cluster.net.heal();
    cluster.wait_for_convergence().await;
    assert!(has_project(cluster.node(offline_id), "shop-499"));
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_node_catches_up_by_snapshot_without_new_writes() {
    catch_up_by_snapshot().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn lagging_node_catches_up_by_snapshot_without_new_writes_timed() {
    let elapsed = catch_up_by_snapshot().await;
    assert!(elapsed < Duration::from_secs(10), "took {elapsed:?}");
}

async fn catch_up_by_snapshot() -> Duration {
    let (mut cluster, offline_id) = cluster_with_lagging_node().await;
    let leader = cluster.leader().await;
    let last_index = cluster.node(leader).status().last_index;
    let start = Instant::now();
    cluster.start(offline_id).await.expect("the node opens");
    cluster.wait_for_convergence().await;
    let elapsed = start.elapsed();
    assert!(cluster.net.sent_count("snapshot") > 0, "no snapshot was sent");
    assert!(has_project(cluster.node(offline_id), "shop-499"));
    let leader = cluster.leader().await;
    assert!(cluster.node(leader).status().last_index <= last_index + 3, "catching up required new writes");
    elapsed
}

#[tokio::test(flavor = "multi_thread")]
async fn backs_off_reconnecting_to_offline_node() {
    let mut cluster = Cluster::without_elections(3).await;
    let offline_id = cluster.follower().await;
    cluster.kill(offline_id);
    let (attempts_before, start) = (cluster.net.sent_count("stream"), Instant::now());
    let mut write_count = 0;
    while start.elapsed() < Duration::from_secs(1) {
        put_project(cluster.any_node(), &format!("shop-{write_count}")).await.unwrap();
        write_count += 1;
    }
    let attempts = cluster.net.sent_count("stream") - attempts_before;
    let per_second = u128::from(attempts) * 1_000 / start.elapsed().as_millis();
    assert!(per_second < 30, "{per_second} connection attempts per second");
    cluster.start(offline_id).await.unwrap();
    cluster.wait_for_convergence().await;
    assert!(cluster.all_have_project(&format!("shop-{}", write_count - 1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_restart_right_after_a_snapshot() {
    let mut cluster = Cluster::with_snapshots(3, FREQUENT_SNAPSHOTS).await;
    let mut write_count = 0;
    for id in cluster.ids().into_iter().chain(cluster.ids()) {
        let previous_snapshot_index = cluster.node(id).status().snapshot_index;
        while cluster.node(id).status().snapshot_index == previous_snapshot_index {
            put_project(cluster.node(id), &format!("shop-{write_count}")).await.unwrap();
            write_count += 1;
        }
        cluster.kill(id);
        cluster.start(id).await.unwrap();
        cluster.wait_for_convergence().await;
    }
    assert!(cluster.all_have_project(&format!("shop-{}", write_count - 1)));
    assert_eq!(cluster.node(1).state().projects.len(), write_count);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_restart_preserves_state() {
    let mut cluster = Cluster::with_snapshots(3, FREQUENT_SNAPSHOTS).await;
    for n in 0..130 {
        put_project(cluster.node(1), &format!("shop-{n}")).await.unwrap();
    }
    cluster.wait_for_convergence().await;
    let (ids, hash) = (cluster.ids(), cluster.node(1).state().hash());
    let index = cluster.node(1).state().index;
    for id in &ids {
        cluster.kill(*id);
    }
    for id in &ids {
        cluster.start(*id).await.unwrap();
        let state = cluster.node(*id).state();
        assert!(
            state.index > 0 && state.index <= index,
            "the state was rebuilt up to index {} of {index}",
            state.index
        );
    }
    cluster.leader().await;
    eventually("the new leader has committed an entry", || cluster.node(1).state().index > index).await;
    cluster.wait_for_convergence().await;
    assert!(cluster.all_have_project("shop-129"));
    // The only later entry is the no-op entry that the new leader appends.
    let mut state = (*cluster.node(1).state()).clone();
    assert!(state.index > index);
    state.index = index;
    assert_eq!(state.hash(), hash);
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_during_writes_lose_no_acknowledged_entries() {
    let mut cluster = Cluster::with_snapshots(3, FREQUENT_SNAPSHOTS).await;
    let mut acked_names = Vec::new();
    for round in 0..6_u64 {
        let killed_id = round % 3 + 1;
        let node = cluster.node(killed_id % 3 + 1).clone();
        let writer = tokio::spawn(async move {
            let mut acked_names = Vec::new();
            for n in 0..40 {
                let name = format!("shop-{round}-{n}");
                if put_project(&node, &name).await.is_ok() {
                    acked_names.push(name);
                }
            }
            acked_names
        });
        tokio::time::sleep(Duration::from_millis(30 + 17 * round)).await;
        cluster.kill(killed_id);
        cluster.start(killed_id).await.unwrap();
        acked_names.extend(writer.await.unwrap());
    }
    cluster.wait_for_convergence().await;
    assert!(acked_names.len() > 200, "only {} writes were acknowledged", acked_names.len());
    let lost_writes: Vec<&String> =
        acked_names.iter().filter(|name| !cluster.all_have_project(name)).collect();
    assert!(lost_writes.is_empty(), "acknowledged writes were lost: {lost_writes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_survives_repeated_kills_during_snapshot_install() {
    let mut cluster = Cluster::with_snapshots(3, FREQUENT_SNAPSHOTS).await;
    let offline_id = cluster.follower().await;
    for round in 0..5_u64 {
        cluster.kill(offline_id);
        for n in 0..120 {
            put_project(cluster.any_node(), &format!("shop-{round}-{n}")).await.unwrap();
        }
        cluster.start(offline_id).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20 * round)).await;
        cluster.kill(offline_id);
        cluster.start(offline_id).await.unwrap();
        cluster.wait_for_convergence().await;
    }
    assert!(cluster.all_have_project("shop-4-119"));
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_member_lag() {
    let mut cluster = Cluster::without_elections(3).await;
    let offline_id = cluster.follower().await;
    cluster.kill(offline_id);
    for n in 0..50 {
        put_project(cluster.any_node(), &format!("shop-{n}")).await.unwrap();
    }
    let leader = cluster.leader().await;
    eventually("the status shows the lag", || {
        let status = cluster.node(leader).status();
        let member = &status.members[&NodeId(offline_id)];
        let lag = status.last_index - member.matched_index.unwrap_or(0);
        lag >= 50 && member.since_contact.is_some_and(|elapsed| elapsed > Duration::from_millis(300))
    })
    .await;
}
