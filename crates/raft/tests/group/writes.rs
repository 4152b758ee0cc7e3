//! Tests writes and reads in a healthy group.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use temps_core::command::{Outcome, Resource};
use temps_core::model::{NodeId, ProjectId};
use temps_ledger::Ledger;

use crate::cluster::{Cluster, bootstrap_command, eventually, has_project, propose, put_project};

#[tokio::test(flavor = "multi_thread")]
async fn write_is_visible_locally_at_once_and_replicates() {
    let cluster = Cluster::without_elections(3).await;
    for (i, id) in cluster.ids().into_iter().enumerate() {
        let name = format!("shop-{id}");
        let reply = put_project(cluster.node(id), &name).await.unwrap();
        assert_eq!(reply.result(), Ok(Resource::Project(ProjectId(i as u64 + 1))));
        assert!(has_project(cluster.node(id), &name), "the reply arrived before the entry was applied");
        assert!(cluster.node(id).state().index >= reply.index);
    }
    cluster.wait_for_convergence().await;
    assert!(["shop-1", "shop-2", "shop-3"].iter().all(|name| cluster.all_have_project(name)));
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_forms_quorum() {
    let cluster = Cluster::new(1).await;
    let reply = put_project(cluster.node(1), "shop").await.unwrap();
    assert_eq!(cluster.node(1).barrier().await.unwrap(), reply.index);
    assert!(cluster.node(1).status().has_quorum);
    assert!(cluster.node(1).step_down().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_is_idempotent() {
    let cluster = Cluster::new(1).await;
    let node = cluster.node(1);
    let first = node.bootstrap("test", bootstrap_command()).await.unwrap();
    assert_eq!(node.bootstrap("test", bootstrap_command()).await.unwrap(), first);
    assert!(matches!(first.outcome, Outcome::Done(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_applies_once_across_nodes() {
    let cluster = Cluster::without_elections(3).await;
    let first = propose(cluster.node(2), Some("key-1"), "shop").await.unwrap();
    let second_reply = propose(cluster.node(3), Some("key-1"), "shop").await.unwrap();
    let third_reply = propose(cluster.node(1), Some("key-1"), "another").await.unwrap();
    assert_eq!((&second_reply, &third_reply), (&first, &first));
    cluster.wait_for_convergence().await;
    assert_eq!(cluster.node(1).state().projects.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_command_returns_reply() {
    let cluster = Cluster::without_elections(3).await;
    let follower = cluster.follower().await;
    let reply = put_project(cluster.node(follower), "Not A Name!").await.unwrap();
    assert!(reply.result().is_err(), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_sees_writes_acknowledged_on_other_nodes() {
    let cluster = Cluster::without_elections(3).await;
    for round in 0..30 {
        let (writer, reader) = (round % 3 + 1, (round + 1) % 3 + 1);
        let name = format!("shop-{round}");
        let reply = put_project(cluster.node(writer), &name).await.unwrap();
        let index = cluster.node(reader).barrier().await.unwrap();
        assert!(index >= reply.index, "read index {index} after index {} was acknowledged", reply.index);
        assert!(has_project(cluster.node(reader), &name));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_get_distinct_replies() {
    let cluster = Cluster::without_elections(3).await;
    let writers = (0..90_u64).map(|n| {
        let node = cluster.node(n % 3 + 1).clone();
        tokio::spawn(async move { put_project(&node, &format!("shop-{n}")).await.unwrap().result().unwrap() })
    });
    let mut created_ids = Vec::new();
    for writer in writers.collect::<Vec<_>>() {
        created_ids.push(writer.await.unwrap());
    }
    created_ids.sort_by_key(|created_ids| format!("{created_ids:?}"));
    created_ids.dedup();
    assert_eq!(created_ids.len(), 90, "two writers got the same project");
    cluster.wait_for_convergence().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn change_watcher_reports_applied_index() {
    let cluster = Cluster::new(1).await;
    let mut changes = cluster.node(1).changes();
    changes.borrow_and_update();
    let reply = put_project(cluster.node(1), "shop").await.unwrap();
    let index = *changes.wait_for(|index| *index >= reply.index).await.unwrap();
    assert_eq!(index, cluster.node(1).state().index);
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_tracks_time_since_contact() {
    let mut cluster = Cluster::without_elections(3).await;
    let leader = cluster.leader().await;
    let follower_ids: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    assert!(
        cluster.node(follower_ids[0]).time_since_contact().is_empty(),
        "only the leader tracks contact times"
    );
    eventually("both followers respond", || {
        let contact_ages = cluster.node(leader).time_since_contact();
        contact_ages.len() == 2 && contact_ages.values().all(|age| *age < Duration::from_millis(500))
    })
    .await;
    cluster.kill(follower_ids[0]);
    eventually("only the killed follower stops responding", || {
        let contact_ages = cluster.node(leader).time_since_contact();
        let age_of = |id: u64| contact_ages.get(&NodeId(id)).copied().unwrap_or_default();
        age_of(follower_ids[0]) > Duration::from_secs(1)
            && age_of(follower_ids[1]) < Duration::from_millis(500)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_starts_at_wall_time_and_survives_leader_change() {
    let mut cluster = Cluster::new(3).await;
    let wall_time = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    let leader = cluster.leader().await;
    let time_before = cluster.node(leader).now();
    assert!(
        time_before.abs_diff(wall_time) < 60_000,
        "cluster time {time_before} is far from wall time {wall_time}"
    );
    put_project(cluster.node(leader), "shop").await.unwrap();
    let entry_time = cluster.node(leader).state().clock;
    assert!(entry_time >= time_before);
    cluster.kill(leader);
    let new_leader = cluster.leader().await;
    let time_after = cluster.node(new_leader).now();
    assert!(
        time_after >= entry_time && time_after < entry_time + 30_000,
        "the clock jumped from {entry_time} to {time_after}"
    );
    // The clock must advance on every node even without writes, so that deadlines expire everywhere.
    let follower = cluster.follower().await;
    let state_clock = cluster.node(follower).state().clock;
    eventually("the follower's clock advances", || cluster.node(follower).now() > state_clock + 500).await;
    let (follower_now, leader_now) = (cluster.node(follower).now(), cluster.node(new_leader).now());
    assert!(follower_now.abs_diff(leader_now) < 5_000, "{follower_now} is too far from {leader_now}");
    assert_eq!(cluster.node(follower).state().clock, state_clock, "no entry was written");
}
