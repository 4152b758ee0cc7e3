//! Linearizable reads while responses are delayed.

use std::pin::pin;

use futures_util::FutureExt;

use crate::cluster::{Cluster, TIMINGS, eventually, has_project, put_project};

/// Both followers acknowledge a log entry, then are partitioned from the leader before their responses
/// arrive. By then, the followers may have elected another leader, so the responses must not confirm a read
/// that starts later.
#[tokio::test(flavor = "multi_thread")]
async fn stale_responses_do_not_confirm_later_read() {
    let cluster = Cluster::without_elections(3).await;
    cluster.wait_for_convergence().await;
    let id = cluster.leader().await;
    let leader = cluster.node(id).clone();
    let followers: Vec<u64> = cluster.ids().into_iter().filter(|other| *other != id).collect();
    cluster.net.hold_responses_to("delayed-entry");
    let writer = leader.clone();
    tokio::spawn(async move { put_project(&writer, "delayed-entry").await });
    eventually("both followers have responded", || cluster.net.held_count() == 2).await;
    cluster.net.isolate(id, followers.clone());

    let mut read_future = pin!(leader.handle_read_index());
    assert!((&mut read_future).now_or_never().is_none());
    // The first response commits the entry, so openraft queues a commit notification for the other follower.
    cluster.net.release_response(followers[0]);
    eventually("the entry is committed", || has_project(&leader, "delayed-entry")).await;
    cluster.net.release_response(followers[1]);
    let index = tokio::time::timeout(TIMINGS.election_timeout_max, read_future)
        .await
        .ok()
        .and_then(|read| read.ok()?.index);
    assert_eq!(index, None, "a leader without a quorum confirmed a read");
}
