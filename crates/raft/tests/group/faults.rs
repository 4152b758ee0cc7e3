//! Long, seeded runs with message loss, delays and node crashes.

use std::time::Duration;

use temps_ledger::Ledger;

use crate::cluster::{Cluster, FREQUENT_SNAPSHOTS, propose};
use crate::net::Faults;

/// Each write has an idempotency key and is retried until it succeeds. It must be applied exactly once.
#[tokio::test(flavor = "multi_thread")]
async fn applies_each_write_once_under_network_faults() {
    let mut cluster = Cluster::with_snapshots(3, FREQUENT_SNAPSHOTS).await;
    cluster.net.set_faults(Faults { drops_per_mille: 30, max_delay: Duration::from_millis(8) });
    let writers: Vec<_> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != 3)
        .map(|id| {
            let node = cluster.node(id).clone();
            tokio::spawn(async move {
                for n in 0..60 {
                    let name = format!("shop-{id}-{n}");
                    let mut attempts = 0;
                    while propose(&node, Some(&name), &name).await.is_err() {
                        attempts += 1;
                        assert!(attempts < 20, "{name} never succeeded");
                    }
                }
            })
        })
        .collect();
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_millis(400)).await;
        cluster.kill(3);
        cluster.start(3).await.unwrap();
    }
    for writer in writers {
        writer.await.unwrap();
    }
    cluster.net.set_faults(Faults::default());
    cluster.wait_for_convergence().await;
    assert_eq!(cluster.node(3).state().projects.len(), 120);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_are_never_stale_while_leaders_change() {
    read_while_leaders_change(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn reads_are_never_stale_while_leaders_change_many_times() {
    read_while_leaders_change(12).await;
}

async fn read_while_leaders_change(rounds: u64) {
    let cluster = Cluster::with_snapshots(3, FREQUENT_SNAPSHOTS).await;
    for round in 0..rounds {
        let leader = cluster.leader().await;
        let other_ids: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
        if round % 2 == 0 {
            cluster.net.isolate(leader, other_ids.clone());
            cluster.leader_among(&other_ids).await;
        } else {
            cluster.node(leader).step_down().await;
        }
        let name = format!("shop-{round}");
        let reply = propose(cluster.node(other_ids[0]), Some(&name), &name)
            .await
            .expect("the majority accepts writes");
        // Any node that serves the read must see the write. The read must fail on the partitioned node.
        for id in cluster.ids() {
            if let Ok(index) = cluster.node(id).barrier().await {
                assert!(
                    index >= reply.index,
                    "n{id} read index {index}, but {} was acknowledged",
                    reply.index
                );
            }
        }
        cluster.net.heal();
    }
    cluster.wait_for_convergence().await;
}
