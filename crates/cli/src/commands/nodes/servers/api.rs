//! Connects to the API of one particular machine, even if only SSH can reach it.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use temps_identity::token::ApiToken;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{ClusterStatusRequest, ClusterStatusResponse, Node};
use temps_wire::states::NodeState;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::API_PORT;
use super::machine::Machine;
use super::ssh::Ssh;
use crate::exit::{Code, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long `wait_until` waits before it prints what it is waiting for.
const QUIET_TIME: Duration = Duration::from_secs(5);

pub(super) struct NodeApi {
    pub(super) client: Client,
    /// The API addresses to try, in order: the SSH tunnel, and then the machine's own API port in case its
    /// SSH server does not allow forwarding.
    pub(super) endpoints: Vec<String>,
    _tunnel: JoinSet<()>,
}

impl NodeApi {
    pub(super) async fn open(machine: &Machine, token: &ApiToken) -> Result<Self, Failure> {
        let local = match machine.temps.config.address("listen") {
            Some(address) if !address.ip().is_unspecified() => address,
            listen => {
                SocketAddr::from((Ipv4Addr::LOCALHOST, listen.map_or(API_PORT, |address| address.port())))
            }
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let endpoints = vec![listener.local_addr()?.to_string(), machine.endpoint(local.port())];
        let mut tunnel = JoinSet::new();
        tunnel.spawn(forward_connections(listener, machine.ssh.forward(&local.to_string())));
        // Behind a shared address, the API port may lead to another node.
        Ok(Self { client: Client::new(endpoints.clone(), token).in_order(), endpoints, _tunnel: tunnel })
    }

    /// Connects to `machine`, and returns the node that runs on it with its view of the cluster's status. Fails if
    /// that node is not in the cluster that issued `token`.
    pub(super) async fn identify(
        machine: &Machine,
        token: &ApiToken,
    ) -> Result<(Self, Node, ClusterStatusResponse), Failure> {
        let api = Self::open(machine, token).await?;
        let to_failure =
            |reason: &str| machine.ssh.failure(&format!("no node of this cluster responds there: {reason}"));
        let status = status(&api.client).await.map_err(|failure| match failure.code {
            // Replace the error message, because it names the SSH tunnel's local port instead of the machine.
            Code::Unreachable => {
                to_failure("check `systemctl status temps` there, and `temps context list` here")
            }
            code => Failure { code, ..to_failure(&failure.message) },
        })?;
        let node = status.nodes.iter().find(|node| node.name == status.node).cloned();
        Ok((api, node.ok_or_else(|| to_failure("it has not finished joining"))?, status))
    }

    /// Returns this machine's node. Fails unless the node is up, and its replicated log has caught up with
    /// that of the node to which `cluster` is connected.
    pub(super) async fn check_is_current(&self, cluster: &Client) -> Result<Node, Failure> {
        let (expected, own) = (status(cluster).await?, status(&self.client).await?);
        if !own.quorum || own.index < expected.index {
            return Err(Failure::other("the node has not caught up with the cluster"));
        }
        let node = own.nodes.into_iter().find(|node| {
            node.name == own.node && node.status() == Some(NodeState::Up) && !node.runtime.is_empty()
        });
        node.ok_or_else(|| Failure::other("the node has not reported to the leader"))
    }
}

pub(super) async fn status(client: &Client) -> Result<ClusterStatusResponse, Failure> {
    Ok(client.send(&ClusterStatusRequest {}, Api::cluster_status).await?)
}

/// Returns whether this computer reaches the machine's API without SSH.
pub(super) async fn is_reachable(machine: &Machine, token: &ApiToken) -> bool {
    status(&Client::new(vec![machine.endpoint(API_PORT)], token).with_retry_timeout(Duration::ZERO))
        .await
        .is_ok()
}

/// Retries `check` until it succeeds or `limit` has elapsed. If that takes longer than `QUIET_TIME`, prints
/// the check's error as the reason for waiting.
pub(super) async fn wait_until(
    ssh: &Ssh,
    limit: Duration,
    check: impl AsyncFn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (start, mut reported) = (Instant::now(), String::new());
    loop {
        let Err(obstacle) = check().await else { return Ok(()) };
        if start.elapsed() > limit {
            return Err(ssh.failure(&format!("timed out: {}", obstacle.message)));
        }
        if start.elapsed() > QUIET_TIME && reported != obstacle.message {
            ssh.report(&format!("waiting: {}", obstacle.message));
            reported = obstacle.message;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn forward_connections(listener: TcpListener, mut command: Command) {
    let mut connections = JoinSet::new();
    while let Ok((mut socket, _)) = listener.accept().await {
        let Ok(mut child) = command.spawn() else { continue };
        connections.spawn(async move {
            let (mut stdin, mut stdout) =
                child.stdin.take().zip(child.stdout.take()).expect("both are piped");
            let _ = socket.set_nodelay(true);
            let (mut reader, mut writer) = socket.split();
            tokio::select! {
                _ = tokio::io::copy(&mut reader, &mut stdin) => {}
                _ = tokio::io::copy(&mut stdout, &mut writer) => {}
            }
            let _ = child.kill().await;
        });
    }
}
