//! Test fixtures: an in-memory ledger and an encryption key.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use temps_core::command::{Command, NewNode};
use temps_core::model::{ClusterState, NodeId};
use temps_identity::NodeIdentity;
use temps_identity::seal::Seal;
use temps_ledger::{Ledger, MemoryLedger, Proposal};
use tokio::net::TcpSocket;

/// Only guards against a hang, so it is far longer than any wait on a busy machine.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a socket that refuses connections, and keeps other tests from listening on its port.
pub(crate) fn closed_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

pub(crate) async fn write(ledger: &MemoryLedger, command: Command) {
    let reply = ledger.propose(Proposal { key: None, actor: "test".to_owned(), command }).await.unwrap();
    reply.result().unwrap();
}

/// Returns the encryption key that all tests share.
pub(crate) fn seal() -> Seal {
    static SEAL: LazyLock<Seal> =
        LazyLock::new(|| Seal::from_identity(&NodeIdentity::bootstrap("test", NodeId(1)).unwrap()));
    SEAL.clone()
}

pub(crate) fn new_node_request(name: &str) -> NewNode {
    NewNode {
        name: name.to_owned(),
        control_addr: String::new(),
        edge_peer: String::new(),
        edge_http: String::new(),
        version: String::new(),
        fingerprint: name.to_owned(),
        token_hash: None,
    }
}

pub(crate) async fn bootstrap_ledger() -> Arc<MemoryLedger> {
    let ledger = Arc::new(MemoryLedger::new(NodeId(1), ClusterState::default()));
    write(&ledger, Command::Init { domain: "localhost".to_owned(), token_hash: "00".to_owned() }).await;
    write(&ledger, Command::AddNode(new_node_request("n1"))).await;
    write(&ledger, Command::CreateProject { name: "shop".to_owned() }).await;
    ledger
}
