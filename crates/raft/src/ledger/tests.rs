//! Tests that need access to internals: store failures, interrupted membership changes and newer log formats.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft::Membership;
use openraft::raft::VoteRequest;
use sha2::{Digest, Sha256};
use temps_core::command::{Command, Entry, LOG_FORMAT};
use temps_core::model::{ClusterState, DeploymentId, Event, EventId, EventKind, NodeId};
use temps_ledger::{Ledger, LedgerError, Proposal};
use temps_wire::proto::{ProposeRequest, ProposeResponse, ReadIndexResponse};

use super::RaftLedger;
use crate::message::{self, Candidacy, ChunkResponse, Envelope, MessageError, SnapshotChunk};
use crate::options::{OpenError, OpenOptions, SnapshotSettings, Timings};
use crate::store::StoreKey;
use crate::transport::{Peer, Pipeline, Transport, TransportError};
use crate::types::{Member, SharedEntry, Snapshot, Vote};

/// Only guards against a hang, so it is far longer than any wait on a busy machine.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

struct UnreachableTransport;

#[async_trait]
impl Transport for UnreachableTransport {
    async fn raft(&self, _: Peer<'_>, _: &'static str, _: Bytes) -> Result<Bytes, TransportError> {
        Err(TransportError::Unreachable("no peers".to_owned()))
    }

    async fn pipeline(&self, _: Peer<'_>) -> Result<Pipeline, TransportError> {
        Err(TransportError::Unreachable("no peers".to_owned()))
    }

    async fn propose(&self, _: Peer<'_>, _: ProposeRequest) -> Result<ProposeResponse, TransportError> {
        Err(TransportError::Unreachable("no peers".to_owned()))
    }

    async fn read_index(&self, _: Peer<'_>) -> Result<ReadIndexResponse, TransportError> {
        Err(TransportError::Unreachable("no peers".to_owned()))
    }
}

async fn open(data_dir: &Path) -> Result<RaftLedger, OpenError> {
    open_with(data_dir, SnapshotSettings::default()).await
}

async fn open_with(data_dir: &Path, snapshots: SnapshotSettings) -> Result<RaftLedger, OpenError> {
    let options = OpenOptions {
        applier: crate::Applier::default(),
        key: StoreKey::derive("test"),
        node: NodeId(1),
        address: "n1.test:7000".to_owned(),
        data_dir: data_dir.to_owned(),
        timings: Timings::default(),
        snapshots,
        transport: Arc::new(UnreachableTransport),
    };
    RaftLedger::open(options).await
}

async fn bootstrapped_node(data_dir: &Path) -> RaftLedger {
    let node = open(data_dir).await.unwrap();
    let command = Command::Init { domain: "localhost".to_owned(), token_hash: "0".repeat(64) };
    node.bootstrap("test", command).await.unwrap();
    node
}

async fn create_project(node: &RaftLedger, name: &str) -> Result<(), LedgerError> {
    let command = Command::CreateProject { name: name.to_owned() };
    node.propose(Proposal { key: None, actor: "test".to_owned(), command }).await.map(|_| ())
}

async fn wait_for_fatal_error(node: &RaftLedger) -> String {
    let mut fatal_error_rx = node.watch_fatal_error();
    let reason = tokio::time::timeout(HANG_TIMEOUT, fatal_error_rx.wait_for(Option::is_some)).await;
    reason.expect("the node stops").unwrap().clone().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_less_often_when_state_is_large() {
    let event = |position| {
        let (id, kind) = (EventId { index: 1, position }, EventKind::Watching { duration: 1 });
        (id, Event { id, wall_time: 0, deployment: Some(DeploymentId(1)), environment: None, kind })
    };
    let state = ClusterState {
        index: 10,
        version: temps_core::command::LOG_FORMAT,
        events: (0..1_000).map(event).collect(),
        ..ClusterState::default()
    };
    let directory = tempfile::tempdir().unwrap();
    crate::force_new_cluster(
        directory.path(),
        (NodeId(1), &StoreKey::derive("test")),
        "n1.test:7000",
        &state,
    )
    .unwrap();
    let node =
        open_with(directory.path(), SnapshotSettings { interval: 5, retained_entries: 0 }).await.unwrap();
    let mut snapshot_indexes = vec![state.index];
    for n in 0..2_000 {
        create_project(&node, &format!("shop-{n}")).await.unwrap();
        snapshot_indexes.push(node.status().snapshot_index.max(state.index));
        snapshot_indexes.dedup();
        if snapshot_indexes.len() == 3 {
            break;
        }
    }
    assert!(matches!(snapshot_indexes[..], [a, b, c] if b - a >= 50 && c - b >= 50), "{snapshot_indexes:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_failure_stops_node_with_reason() {
    let directory = tempfile::tempdir().unwrap();
    let node = bootstrapped_node(directory.path()).await;
    node.inner.raft.trigger().snapshot().await.unwrap();
    let metrics_waiter = node.inner.raft.wait(Some(HANG_TIMEOUT));
    metrics_waiter.metrics(|m| m.snapshot.is_some(), "a snapshot").await.unwrap();
    node.inner.disk.upgrade().unwrap().corrupt("snapshot", b"about", 12);
    create_project(&node, "shop").await.unwrap();
    node.inner.raft.trigger().snapshot().await.unwrap();
    let reason = wait_for_fatal_error(&node).await;
    assert!(reason.contains("snapshot record \"about\" is damaged"), "{reason}");
    assert_eq!(create_project(&node, "later").await, Err(LedgerError::ShuttingDown));
    assert_eq!(node.barrier().await, Err(LedgerError::ShuttingDown));
    assert_eq!(node.leadership().borrow().leader, None);
    node.shutdown().await;
    let result = open(directory.path()).await;
    assert!(matches!(result, Err(OpenError::Damaged { .. })), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_log_format_stops_node_with_reason() {
    let directory = tempfile::tempdir().unwrap();
    let node = bootstrapped_node(directory.path()).await;
    let entry = Entry {
        version: LOG_FORMAT + 1,
        clock: 0,
        wall_time: 0,
        key: None,
        actor: "test".to_owned(),
        command: Command::CreateProject { name: "shop".to_owned() },
    };
    assert!(node.inner.raft.client_write(SharedEntry(Arc::new(entry))).await.is_err());
    let reason = wait_for_fatal_error(&node).await;
    assert!(reason.contains(&format!("log format {}", LOG_FORMAT + 1)), "{reason}");
    assert!(node.state().project("shop").is_none());
    node.shutdown().await;
    let result = open(directory.path()).await;
    assert!(matches!(&result, Err(OpenError::NewerVersion { .. })), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_completes_membership_change() {
    let directory = tempfile::tempdir().unwrap();
    let node = bootstrapped_node(directory.path()).await;
    let member = node.inner.local_member.clone();
    let joint_config = vec![[1].into(), [1].into()];
    let joint_membership =
        Membership::<u64, Member>::new(joint_config, std::collections::BTreeMap::from([(1, member)]))
            .unwrap();
    node.inner.raft.append_membership(joint_membership, openraft::EntryPayload::Blank, []).await.unwrap();
    let metrics_waiter = node.inner.raft.wait(Some(HANG_TIMEOUT));
    metrics_waiter
        .metrics(|m| super::membership::is_joint(&m.membership_config), "joint consensus")
        .await
        .unwrap();
    node.shutdown().await;
    let node = open(directory.path()).await.unwrap();
    let metrics_waiter = node.inner.raft.wait(Some(HANG_TIMEOUT));
    metrics_waiter
        .metrics(|m| m.state.is_leader() && !super::membership::is_joint(&m.membership_config), "done")
        .await
        .unwrap();
    create_project(&node, "shop").await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_releases_store_files() {
    for bootstrap in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let node = if bootstrap {
            bootstrapped_node(directory.path()).await
        } else {
            open(directory.path()).await.unwrap()
        };
        node.shutdown().await;
        assert_eq!(node.inner.disk.strong_count(), 0, "bootstrapped: {bootstrap}");
        std::fs::remove_dir_all(directory.path().join("raft")).unwrap();
    }
}

/// The response tells the leader that this node follows it and has the entries on its disk.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_of_committed_entries_is_acknowledged_with_the_senders_vote() {
    let directory = tempfile::tempdir().unwrap();
    let node = bootstrapped_node(directory.path()).await;
    node.inner.raft.trigger().snapshot().await.unwrap();
    let metrics_waiter = node.inner.raft.wait(Some(HANG_TIMEOUT));
    metrics_waiter.metrics(|m| m.snapshot.is_some(), "a snapshot").await.unwrap();
    let Snapshot { meta, snapshot } = node.inner.raft.get_snapshot().await.unwrap().unwrap();
    let (vote, data) = (Vote::new_committed(9, 2), snapshot.bytes);
    let (digest, total_bytes) = (Sha256::digest(&data).into(), data.len() as u64);
    let chunk = SnapshotChunk { vote, meta, digest, total_bytes, offset: 0, data };
    let response = node.handle_raft_message("snapshot", Envelope::new(1, None, chunk).encode()).await;
    let response = message::decode(&response.unwrap()).unwrap();
    assert!(matches!(&response, ChunkResponse::Installed(reply) if reply.vote == vote), "{response:?}");
    node.shutdown().await;
}

#[test]
fn transfer_overrides_only_the_lease_of_the_preceding_term() {
    let leader = Vote::new_committed(5, 1);
    let authority_for = |transfer_from, own_vote| {
        let request = VoteRequest::new(Vote::new(6, 2), None);
        let request = VoteRequest { leadership_transfer_from: transfer_from, ..request };
        Candidacy::from(request).into_request(own_vote).leadership_transfer_from
    };
    assert_eq!(authority_for(Some(leader), leader), Some(leader));
    assert_eq!(authority_for(Some(leader), Vote::new_committed(6, 1)), None);
    assert_eq!(authority_for(None, leader), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_malformed_messages() {
    let directory = tempfile::tempdir().unwrap();
    let node = bootstrapped_node(directory.path()).await;
    let kinds = ["append", "vote", "pre_vote", "snapshot", "transfer", "hello", "member", "", "Append"];
    let bodies: [&[u8]; 6] =
        [b"", b"\x01", b"\x02\x80", b"\x01\x80", &[0xff; 64], &[0x01, 0xdd, 0xff, 0xff, 0xff, 0xff]];
    for kind in kinds {
        for body in bodies {
            let response = node.handle_raft_message(kind, Bytes::copy_from_slice(body)).await;
            assert!(matches!(response, Err(MessageError::Malformed(_))), "{kind} {body:?}: {response:?}");
        }
    }
    let request =
        ProposeRequest { key: Some("k".to_owned()), by: "x".to_owned(), command: Bytes::from_static(b"no") };
    assert!(matches!(node.handle_propose(request).await, Err(MessageError::Malformed(_))));
    create_project(&node, "shop").await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_formatting_omits_command() {
    let command = Command::CreateToken(temps_core::command::NewToken {
        name: "x".to_owned(),
        hash: "canary".to_owned(),
        grant: temps_core::model::Role::Admin.into(),
        ttl: None,
    });
    let entry = Entry { version: 1, clock: 0, wall_time: 0, key: None, actor: "test".to_owned(), command };
    let shared_entry = SharedEntry(Arc::new(entry));
    assert!(!format!("{shared_entry} {shared_entry:?}").contains("canary"));
}
