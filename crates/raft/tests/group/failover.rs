//! Tests leader failure, partitions and leadership transfer.

use std::time::Duration;

use temps_core::command::Command;
use temps_core::model::NodeId;
use temps_ledger::{Ledger, LedgerError, Proposal};
use tokio::time::Instant;

use crate::cluster::{Cluster, HANG_TIMEOUT, TIMINGS, eventually, has_project, put_project};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn writes_resume_within_two_seconds_of_leader_death_timed() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    put_project(cluster.node(leader), "before").await.unwrap();
    cluster.kill(leader);
    let start = Instant::now();
    put_project(cluster.any_node(), "after").await.unwrap();
    let elapsed = start.elapsed();
    assert!(elapsed < Duration::from_secs(2), "took {elapsed:?}");
    assert!(has_project(cluster.any_node(), "before"));
    cluster.start(leader).await.unwrap();
    cluster.wait_for_convergence().await;
    assert!(cluster.all_have_project("after"));
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_is_elected_although_votes_take_longer_than_the_election_timeout() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    cluster.net.delay_votes(2 * TIMINGS.election_timeout_max);
    cluster.kill(leader);
    let successor = cluster.leader().await;
    put_project(cluster.node(successor), "after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_leader_commits_nothing() {
    write_to_partitioned_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn partitioned_leader_commits_nothing_timed() {
    let elapsed = write_to_partitioned_leader().await;
    assert!(elapsed < Duration::from_secs(8), "took {elapsed:?}");
}

async fn write_to_partitioned_leader() -> Duration {
    let cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let other_ids: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    cluster.net.isolate(leader, other_ids.clone());
    let start = Instant::now();
    let isolated_leader = cluster.node(leader).clone();
    let lost_write = tokio::spawn(async move { put_project(&isolated_leader, "lost").await });
    cluster.leader_among(&other_ids).await;
    put_project(cluster.node(other_ids[0]), "kept").await.expect("the majority accepts writes");
    let result = lost_write.await.expect("the write does not panic");
    assert!(matches!(result, Err(LedgerError::NoQuorum { .. })), "{result:?}");
    let elapsed = start.elapsed();
    assert!(!has_project(cluster.node(leader), "lost") && !has_project(cluster.node(leader), "kept"));
    assert!(cluster.node(leader).barrier().await.is_err(), "the isolated leader must not serve reads");
    cluster.net.heal();
    eventually("the old leader has the new leader's write", || has_project(cluster.node(leader), "kept"))
        .await;
    cluster.wait_for_convergence().await;
    assert!(cluster.ids().iter().all(|id| !has_project(cluster.node(*id), "lost")));
    elapsed
}

/// The election must finish within the five seconds for which the write waits.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn pending_write_on_partitioned_leader_moves_to_new_leader_timed() {
    let cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let other_ids: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    cluster.net.isolate(leader, other_ids.clone());
    let isolated_leader = cluster.node(leader).clone();
    let pending_write = tokio::spawn(async move { put_project(&isolated_leader, "waiting").await });
    cluster.leader_among(&other_ids).await;
    put_project(cluster.node(other_ids[0]), "kept").await.unwrap();
    cluster.net.heal();
    let reply = pending_write.await.unwrap().unwrap();
    assert!(reply.result().is_ok(), "{reply:?}");
    cluster.wait_for_convergence().await;
    assert!(cluster.all_have_project("waiting"));
    assert_eq!(cluster.any_node().state().projects.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn write_without_quorum_fails_within_five_seconds_timed() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.kill(id);
    }
    let start = Instant::now();
    let result = put_project(cluster.node(leader), "lost").await;
    assert!(matches!(result, Err(LedgerError::NoQuorum { .. })), "{result:?}");
    assert!(start.elapsed() < Duration::from_millis(5_500), "took {:?}", start.elapsed());
    let start = Instant::now();
    assert!(matches!(cluster.node(leader).barrier().await, Err(LedgerError::NoQuorum { .. })));
    assert!(start.elapsed() < Duration::from_millis(5_500), "took {:?}", start.elapsed());
    assert!(!cluster.node(leader).status().has_quorum);
}

#[tokio::test(flavor = "multi_thread")]
async fn lone_follower_detects_quorum_loss() {
    write_to_lone_follower().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn lone_follower_detects_quorum_loss_timed() {
    let elapsed = write_to_lone_follower().await;
    assert!(elapsed < Duration::from_secs(2), "took {elapsed:?}");
}

async fn write_to_lone_follower() -> Duration {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let survivor = cluster.follower().await;
    eventually("a follower has a quorum", || cluster.node(survivor).status().has_quorum).await;
    for id in cluster.ids().into_iter().filter(|id| *id != survivor) {
        cluster.kill(id);
    }
    eventually("the follower loses its quorum", || !cluster.node(survivor).status().has_quorum).await;
    eventually("the follower has had no quorum for 3 s", || {
        cluster.node(survivor).time_without_quorum() > Duration::from_secs(3)
    })
    .await;
    let start = Instant::now();
    assert!(put_project(cluster.node(survivor), "lost").await.is_err());
    let elapsed = start.elapsed();
    cluster.start(leader).await.expect("the node opens");
    eventually("the follower regains a quorum", || cluster.node(survivor).time_without_quorum().is_zero())
        .await;
    put_project(cluster.node(survivor), "kept").await.expect("there is a quorum again");
    elapsed
}

#[tokio::test(flavor = "multi_thread")]
async fn rejoining_follower_does_not_depose_leader() {
    let mut cluster = Cluster::without_elections(2).await;
    let follower = 3;
    cluster.timings = TIMINGS;
    cluster.join(follower).await;
    let leader = cluster.leader().await;
    let other_ids: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != follower).collect();
    let initial_leadership = *cluster.node(leader).leadership().borrow();
    cluster.net.isolate(follower, other_ids);
    let (pre_votes_before, start) = (cluster.net.sent_count("pre_vote"), Instant::now());
    let mut round = 0;
    // Wait for three campaigns. In each, the follower sends a pre-vote to both other nodes.
    while cluster.net.sent_count("pre_vote") < pre_votes_before + 6 {
        assert!(start.elapsed() < HANG_TIMEOUT, "the follower does not campaign");
        put_project(cluster.node(leader), &format!("shop-{round}")).await.unwrap();
        round += 1;
    }
    cluster.net.heal();
    cluster.wait_for_convergence().await;
    assert_eq!(*cluster.node(leader).leadership().borrow(), initial_leadership);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn writes_continue_during_leadership_transfer_timed() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let writer = cluster.node(follower).clone();
    let write_task = tokio::spawn(async move {
        let mut max_latency = Duration::ZERO;
        for n in 0..60 {
            let start = Instant::now();
            put_project(&writer, &format!("shop-{n}")).await.unwrap();
            max_latency = max_latency.max(start.elapsed());
        }
        max_latency
    });
    let start = Instant::now();
    let successor = cluster.node(leader).step_down().await;
    assert!(start.elapsed() < Duration::from_millis(2_500), "took {:?}", start.elapsed());
    let successor = successor.expect("another node takes over");
    assert_ne!(successor.0, leader);
    cluster.stop(leader).await;
    let max_latency = write_task.await.unwrap();
    assert!(max_latency < Duration::from_secs(2), "a write took {max_latency:?}");
    cluster.start(leader).await.unwrap();
    cluster.wait_for_convergence().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_fails_pending_writes() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.kill(id);
    }
    let node = cluster.node(leader).clone();
    let pending_write = tokio::spawn(async move { put_project(&node, "lost").await });
    tokio::task::yield_now().await;
    let node = cluster.node(leader).clone();
    cluster.stop(leader).await;
    assert!(pending_write.await.unwrap().is_err());
    assert_eq!(put_project(&node, "later").await, Err(LedgerError::ShuttingDown));
    assert!(node.watch_fatal_error().borrow().is_none(), "a graceful shutdown is not a failure");
}

#[tokio::test(flavor = "multi_thread")]
async fn discards_liveness_verdict_of_partitioned_leader() {
    let cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let other_ids: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    cluster.net.isolate(leader, other_ids.clone());
    let isolated_leader = cluster.node(leader).clone();
    let command =
        Command::Liveness { lost: other_ids.iter().copied().map(NodeId).collect(), returned: Vec::new() };
    let pending_write = tokio::spawn(async move {
        isolated_leader.propose(Proposal { key: None, actor: "planner".to_owned(), command }).await
    });
    cluster.leader_among(&other_ids).await;
    put_project(cluster.node(other_ids[0]), "kept").await.unwrap();
    cluster.net.heal();
    let result = pending_write.await.unwrap();
    assert!(matches!(result, Err(LedgerError::NoQuorum { .. })), "{result:?}");
}
