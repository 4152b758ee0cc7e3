//! Tests for the recovery key and cluster recovery.

use super::{Cluster, deploy, new_node, spec};
use crate::apply::{Recovery, next_node_id, recover};
use crate::command::{Command, LOG_FORMAT, Outcome};
use crate::invariants;
use crate::model::{Era, EventId, EventKind, NodeId};
use crate::nodes::assignment::assignment;

fn set_recovery_key(last_char: char) -> Command {
    let recipient = format!("age1{}{last_char}", "q".repeat(57));
    Command::SetRecoveryKey { recipient, verifier: "ab".repeat(32) }
}

/// Creates a three-node cluster with one queued deployment.
fn three_node_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::CreateJoinToken { hash: "j".to_owned(), ttl: 9_000, uses: 2 });
    for name in ["n2", "n3"] {
        cluster.write_ok(Command::AddNode(new_node(name, Some("j"))));
    }
    cluster.write_ok(deploy('a', spec()));
    cluster
}

#[test]
fn recovery_key_must_be_a_public_key() {
    let mut cluster = Cluster::new();
    cluster.write_ok(set_recovery_key('p'));
    assert_eq!(cluster.state.recovery_key.as_ref().unwrap().set_by, "ann");
    assert!(matches!(cluster.write(set_recovery_key('p')).outcome, Outcome::NoChange(_)));
    cluster.write_ok(set_recovery_key('z'));
    let set_private_key =
        Command::SetRecoveryKey { recipient: "AGE-SECRET-KEY-1".to_owned(), verifier: "ab".repeat(32) };
    assert!(cluster.write_err(set_private_key).contains("age public key"));
}

#[test]
fn recovers_with_one_surviving_node() {
    let mut cluster = three_node_cluster();
    let old_state = cluster.state.clone();
    let recovery = Recovery {
        abandoned_nodes: vec![NodeId(2), NodeId(3)],
        elapsed: 5,
        wall_time: 77,
        ..Recovery::default()
    };
    recover(&mut cluster.state, &recovery);
    let state = &cluster.state;
    invariants::check(state).unwrap();
    assert_eq!(state.nodes.keys().collect::<Vec<_>>(), [&NodeId(1)]);
    assert_eq!(state.node_name(NodeId(3)), "n3", "past events keep the node's name");
    assert!(state.index > old_state.index + 1_000_000 && state.clock == old_state.clock + 5);
    let Era { number, started_at, former_nodes, .. } = &state.era;
    assert_eq!((*number, *started_at, former_nodes.len()), (1, 77, 2));
    assert!(
        state
            .events
            .range(EventId { index: state.index, position: 0 }..)
            .any(|(_, e)| matches!(e.kind, EventKind::NodeRemoved { .. }))
    );
    assert_eq!(state.version, LOG_FORMAT, "the recovered state uses the newest log format");
    assert_eq!((&state.projects, &state.releases), (&old_state.projects, &old_state.releases));
    // New log entries can be applied to the recovered state.
    cluster.clock = cluster.state.clock;
    cluster.write_ok(Command::CreateProject { name: "blog".to_owned() });
}

#[test]
fn recovers_onto_a_new_node() {
    let mut cluster = three_node_cluster();
    let id = next_node_id(&cluster.state);
    let abandoned_nodes: Vec<_> = cluster.state.nodes.keys().copied().collect();
    let new_node = Some(new_node("n1", None));
    recover(
        &mut cluster.state,
        &Recovery { abandoned_nodes, new_node, wall_time: 77, ..Recovery::default() },
    );
    let state = &cluster.state;
    invariants::check(state).unwrap();
    assert_eq!((id, state.nodes.keys().copied().collect::<Vec<_>>()), (NodeId(4), vec![NodeId(4)]));
    assert_eq!(state.era.former_nodes.len(), 3);
    assert!(assignment(state, NodeId(1)).instances.is_empty());
}
