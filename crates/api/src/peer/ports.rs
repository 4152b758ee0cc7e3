//! Checks whether this node can connect to the ports of other nodes.

use std::io;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use temps_ledger::wall_clock;
use temps_wire::proto::{CheckNodeResponse, EngineWarning, JoinRequest};
use tokio::net::TcpStream;

use super::firewall;
use crate::context::ApiContext;

/// Long enough for TCP to retransmit one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Timeout for checking the container engine. Must be shorter than the calling node's timeout for the whole
/// request.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(2_500);

async fn try_connect(address: &str) -> io::Result<()> {
    tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
        .await
        .map_err(|_| io::ErrorKind::TimedOut)?
        .map(drop)
}

/// Tries to connect to the control port and the edge peer port of every other node. The response also reports
/// this node's clock, firewall state, trusted proxies and container engine warnings.
pub(crate) async fn check_peers(context: &ApiContext) -> CheckNodeResponse {
    let wall_ms = wall_clock();
    let start = Instant::now();
    let state = context.ledger.state();
    let peers = state.nodes.values().filter(|node| node.id != context.ledger.node());
    let addresses: Vec<_> =
        peers.flat_map(|node| [node.control_addr.clone(), node.edge_peer.clone()]).collect();
    let attempts = addresses
        .into_iter()
        .map(|address| async { Some((try_connect(&address).await.err()?.kind().to_string(), address)) });
    let (failures, engine_warnings) = tokio::join!(join_all(attempts), check_engine(context));
    let unreachable_addresses =
        failures.into_iter().flatten().map(|(error, address)| (address, error)).collect();
    CheckNodeResponse {
        wall_ms,
        took_ms: u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX),
        unreachable: unreachable_addresses,
        container_firewall: firewall::local_state().to_owned(),
        trusted_proxies: context.trusted_proxies.to_vec(),
        engine_warnings,
    }
}

async fn check_engine(context: &ApiContext) -> Vec<EngineWarning> {
    let Some(engine) = &context.engine_check else { return Vec::new() };
    tokio::time::timeout(ENGINE_TIMEOUT, engine.warnings()).await.ok().flatten().unwrap_or_else(|| {
        vec![EngineWarning {
            text: "Docker did not respond, so its settings were not checked".to_owned(),
            fix: "check `systemctl status docker`, and run `temps doctor` again".to_owned(),
        }]
    })
}

/// Probes the ports of a joining machine, and returns a message for each port that appears to be blocked.
pub(crate) async fn check_joining_node(context: &ApiContext, request: &JoinRequest) -> Vec<String> {
    let (control_result, edge_result) =
        tokio::join!(try_connect(&request.control), try_connect(&request.edge_peer));
    // The machine's edge starts only after the join, so a refused connection to the edge port is expected.
    let edge_error = edge_result.err().filter(|error| error.kind() != io::ErrorKind::ConnectionRefused);
    let local_name = context.node_name(&context.ledger.state());
    let describe_problem = |address: &str, error: io::Error| {
        format!(
            "{local_name} cannot connect to {address} ({}); open that TCP port in the firewall for all nodes",
            error.kind()
        )
    };
    let control_problem = control_result.err().map(|error| describe_problem(&request.control, error));
    control_problem
        .into_iter()
        .chain(edge_error.map(|error| describe_problem(&request.edge_peer, error)))
        .collect()
}
