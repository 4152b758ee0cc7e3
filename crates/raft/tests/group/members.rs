//! Tests members that join, leave, change address or lose their disk.

use std::time::Duration;

use temps_core::model::NodeId;
use temps_ledger::Ledger;
use temps_raft::{MemberError, OpenError};

use crate::cluster::{Cluster, FREQUENT_SNAPSHOTS, NO_ELECTIONS, eventually, put_project};
use crate::net::address;

#[tokio::test(flavor = "multi_thread")]
async fn add_member_is_idempotent_and_works_on_any_node() {
    let mut cluster = Cluster::without_elections(2).await;
    let follower = cluster.follower().await;
    cluster.start(3).await.unwrap();
    cluster.node(follower).add_member(NodeId(3), &address(3)).await.unwrap();
    cluster.node(follower).add_member(NodeId(3), &address(3)).await.unwrap();
    cluster.node(3).add_member(NodeId(3), &address(3)).await.unwrap();
    eventually("all nodes see three voters", || {
        cluster.ids().iter().all(|id| {
            let members = cluster.node(*id).status().members;
            members.len() == 3 && members.values().all(|member| member.is_voter)
        })
    })
    .await;
    put_project(cluster.node(3), "shop").await.unwrap();
    cluster.wait_for_convergence().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn does_not_add_unreachable_node() {
    let cluster = Cluster::new(1).await;
    let result = cluster.node(1).add_member(NodeId(2), "nowhere.test:7000").await;
    assert!(matches!(result, Err(MemberError::NotReady { .. })), "{result:?}");
    put_project(cluster.node(1), "shop").await.unwrap();
    assert_eq!(cluster.node(1).status().members.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_learner_does_not_cost_the_quorum() {
    let mut cluster = Cluster::new(1).await;
    cluster.start(2).await.unwrap();
    // The learner cannot catch up, because it acknowledges nothing from the first of these entries on.
    for n in 0..20 {
        put_project(cluster.node(1), &format!("unacknowledged-{n}")).await.unwrap();
    }
    cluster.net.hold_responses_to("unacknowledged");
    let (leader, address) = (cluster.node(1), address(2));
    let silence = || leader.status().members.get(&NodeId(2)).and_then(|member| member.since_contact);
    let cut_off = async {
        eventually("the learner is a member", || silence().is_some()).await;
        cluster.net.isolate(2, [1]);
        eventually("the learner is silent", || silence() > Some(Duration::from_secs(2))).await;
    };
    tokio::select! {
        result = leader.add_member(NodeId(2), &address) => panic!("the learner caught up: {result:?}"),
        () = cut_off => {}
    }
    assert_eq!(leader.time_without_quorum(), Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_address_of_another_node() {
    let mut cluster = Cluster::without_elections(2).await;
    cluster.start(3).await.unwrap();
    let result = cluster.any_node().add_member(NodeId(4), &address(3)).await;
    assert!(result.is_err(), "{result:?}");
    let result = cluster.any_node().update_address(NodeId(2), &address(3)).await;
    assert!(result.is_err(), "{result:?}");
    assert_eq!(cluster.any_node().status().members.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn removes_members_including_leader() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    cluster.node(leader).remove_member(NodeId(leader)).await.unwrap();
    cluster.stop(leader).await;
    let new_leader = cluster.leader().await;
    assert_ne!(new_leader, leader);
    assert_eq!(cluster.node(new_leader).status().members.len(), 2);
    cluster.node(new_leader).remove_member(NodeId(leader)).await.unwrap();
    put_project(cluster.node(new_leader), "shop").await.unwrap();
    let follower = cluster.follower().await;
    cluster.node(follower).remove_member(NodeId(follower)).await.unwrap();
    cluster.stop(follower).await;
    put_project(cluster.node(new_leader), "alone").await.unwrap();
    let result = cluster.node(new_leader).remove_member(NodeId(new_leader)).await;
    assert!(matches!(result, Err(MemberError::Refused { .. })), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn yield_moves_leadership_and_is_noop_for_follower() {
    let cluster = Cluster::without_elections(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    cluster.node(leader).yield_leadership(NodeId(follower)).await.unwrap();
    assert_eq!(cluster.leader().await, leader);
    cluster.node(follower).yield_leadership(NodeId(leader)).await.unwrap();
    let new_leader = cluster.leader().await;
    assert_ne!(new_leader, leader);
    cluster.node(leader).remove_member(NodeId(leader)).await.unwrap();
    put_project(cluster.node(new_leader), "shop").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_stays_out_after_restart() {
    let mut cluster = Cluster::new(3).await;
    let removed_id = cluster.follower().await;
    cluster.stop(removed_id).await;
    cluster.any_node().remove_member(NodeId(removed_id)).await.unwrap();
    put_project(cluster.any_node(), "meanwhile").await.unwrap();
    // The removed node restarts unaware of its removal, and must not become leader or voter.
    cluster.start(removed_id).await.unwrap();
    let pre_votes_before = cluster.net.sent_count("pre_vote");
    eventually("the removed node has campaigned three times", || {
        cluster.net.sent_count("pre_vote") >= pre_votes_before + 6
    })
    .await;
    let other_ids: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != removed_id).collect();
    for id in other_ids {
        put_project(cluster.node(id), &format!("after-{id}")).await.unwrap();
        assert!(!cluster.node(id).status().members.contains_key(&NodeId(removed_id)));
    }
    assert!(!cluster.node(removed_id).state().projects.values().any(|p| p.name == "meanwhile"));
}

#[tokio::test(flavor = "multi_thread")]
async fn reaches_member_after_address_change() {
    let cluster = Cluster::without_elections(3).await;
    let follower = cluster.follower().await;
    let leader = cluster.leader().await;
    cluster.net.disconnect(&address(follower));
    cluster.net.listen("elsewhere.test:7000", cluster.node(follower).clone());
    put_project(cluster.node(leader), "while-away").await.unwrap();
    cluster.node(follower).update_address(NodeId(follower), "elsewhere.test:7000").await.unwrap();
    cluster.wait_for_convergence().await;
    put_project(cluster.node(follower), "back").await.unwrap();
    cluster.wait_for_convergence().await;
    let member = &cluster.node(leader).status().members[&NodeId(follower)];
    assert_eq!(member.address, "elsewhere.test:7000");
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_node_must_rejoin_with_new_id() {
    let mut cluster = Cluster::with_settings(3, FREQUENT_SNAPSHOTS, NO_ELECTIONS).await;
    for n in 0..120 {
        put_project(cluster.node(1), &format!("shop-{n}")).await.unwrap();
    }
    let wiped_id = cluster.follower().await;
    cluster.stop(wiped_id).await;
    std::fs::remove_dir_all(cluster.data_dir(wiped_id)).unwrap();
    cluster.start(wiped_id).await.unwrap();
    let leader = cluster.any_node().clone();
    let result = leader.add_member(NodeId(wiped_id), &address(wiped_id)).await;
    assert!(matches!(result, Err(MemberError::Refused { .. })), "{result:?}");
    put_project(&leader, "meanwhile").await.unwrap();
    assert_eq!(
        cluster.node(wiped_id).state().index,
        0,
        "an empty store must not be mistaken for the original"
    );
    cluster.stop(wiped_id).await;
    std::fs::remove_dir_all(cluster.data_dir(wiped_id)).unwrap();
    leader.remove_member(NodeId(wiped_id)).await.unwrap();
    cluster.join(4).await;
    cluster.wait_for_convergence().await;
    assert!(cluster.all_have_project("shop-119") && cluster.all_have_project("meanwhile"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_store_of_another_node() {
    let mut cluster = Cluster::new(1).await;
    cluster.stop(1).await;
    std::fs::rename(cluster.data_dir(1), cluster.data_dir(2)).unwrap();
    let result = cluster.start(2).await;
    assert!(matches!(result, Err(OpenError::WrongNode { owner: NodeId(1), .. })), "{result:?}");
}
