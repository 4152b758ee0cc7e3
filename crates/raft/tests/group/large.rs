//! Groups so large that their nodes take turns to stand for election.

use temps_ledger::Ledger;
use tokio::time::Instant;

use crate::cluster::{Cluster, TIMINGS, eventually, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_large_group_survives_the_loss_of_any_minority_and_asks_for_few_votes_without_a_majority() {
    let mut cluster = Cluster::of(11).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    for id in cluster.ids().into_iter().take(4) {
        cluster.kill(id);
    }
    let leader = cluster.leader().await;
    put(cluster.any(), "six-of-eleven").await.unwrap();

    let (before, began) = (cluster.net.sent("pre_vote"), Instant::now());
    cluster.kill(leader);
    eventually("the five that are left have each asked ten others", || {
        cluster.net.sent("pre_vote") >= before + 50
    })
    .await;
    assert!(began.elapsed() > 5 * TIMINGS.election_max, "they did not take turns: {:?}", began.elapsed());

    cluster.start(leader).await.unwrap();
    eventually("there is a majority again", || {
        cluster.ids().into_iter().all(|id| cluster.node(id).status().quorum)
    })
    .await;
    put(cluster.any(), "back").await.unwrap();
    cluster.converge().await;
    assert!(cluster.all_have("six-of-eleven"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_was_large_elects_a_leader_when_it_is_small_again() {
    let mut cluster = Cluster::of(8).await;
    let leader = cluster.leader().await;
    let other = cluster.follower().await;
    cluster.node(other).remove_member(cluster.node(leader).node()).await.unwrap();
    cluster.stop(leader).await;
    cluster.kill(cluster.leader().await);
    cluster.leader().await;
    put(cluster.any(), "six-of-seven").await.unwrap();
}
