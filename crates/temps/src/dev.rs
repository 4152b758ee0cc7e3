//! `temps dev`: a throwaway cluster on this machine, in one terminal.
//!
//! Each node is a real server process. This process supervises the servers and restarts them when they exit.

mod node;
mod ports;

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use temps_identity::token::ApiToken;
use temps_wire::client::{Client, ClientError};
use temps_wire::proto::{CreateJoinTokenRequest, CreateSetupCodeRequest, WhoAmIRequest};
use tokio::signal::unix::{SignalKind, signal};

use crate::server::{REMOVED_EXIT_CODE, admin_token_file};
use node::{DevNode, node_id_file, saved_control_port};
use ports::Reservations;

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for exited servers to restart.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// Lifetime of the first admin's setup code.
const SETUP_CODE_TTL_MS: u64 = 24 * 60 * 60 * 1_000;
/// Server flag that restores a backup for inspection only.
const TRIAL_FLAG: &str = "--trial";

/// Start a temporary cluster on this machine, to try things out.
#[derive(Debug, Args)]
pub(crate) struct DevArguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Run applications in Docker containers instead of as local processes.
    #[arg(long)]
    docker: bool,
    /// Store all data in this directory and reuse it on the next run; defaults to a temporary directory.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// HTTP port of the first node's edge; the other nodes use consecutive ports after it. Defaults to
    /// 8081, or to free ports above it.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Inspect a backup by restoring it to a single node, which starts no applications, sends no
    /// notifications, orders no certificates, and contacts no other machines.
    #[arg(long, value_name = "FILE", requires = "key_file", conflicts_with_all = ["nodes", "data_dir"])]
    restore: Option<PathBuf>,
    /// File with the recovery key that decrypts the backup.
    #[arg(long, value_name = "FILE", requires = "restore")]
    key_file: Option<PathBuf>,
}

impl DevArguments {
    /// Returns the flags that make the first node bootstrap or restore a cluster.
    fn bootstrap_flags(&self) -> Result<Vec<String>> {
        let (Some(backup), Some(key)) = (&self.restore, &self.key_file) else {
            return Ok(vec!["--bootstrap".to_owned()]);
        };
        let mut flags = vec![TRIAL_FLAG.to_owned()];
        for (flag, file) in [("--restore", backup), ("--key-file", key)] {
            let file = fs::canonicalize(file).with_context(|| format!("cannot read {}", file.display()))?;
            flags.extend([flag.to_owned(), file.to_string_lossy().into_owned()]);
        }
        Ok(flags)
    }
}

/// Runs the cluster until Ctrl-C.
pub(crate) fn main(arguments: &DevArguments) -> Result<()> {
    let (root, temp_dir) = match &arguments.data_dir {
        None => {
            let temp_dir = tempfile::Builder::new().prefix("temps-dev-").tempdir()?;
            (temp_dir.path().to_owned(), Some(temp_dir))
        }
        Some(dir) => {
            fs::create_dir_all(dir)?;
            (dir.clone(), None)
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let bootstrap_flags = arguments.bootstrap_flags()?;
    let node_count = if arguments.restore.is_some() { 1 } else { arguments.nodes };
    let names: Vec<_> = (1..=node_count).map(|n| format!("n{n}")).collect();
    let control_ports: Vec<_> = names.iter().map(|name| saved_control_port(&root.join(name))).collect();
    let mut reservations = Reservations::default();
    let ports = reservations.choose(&control_ports, arguments.port)?;
    let nodes = names.into_iter().zip(ports).map(|(name, ports)| DevNode::new(&root, name, ports, arguments));
    let mut nodes = nodes.collect::<Result<Vec<_>>>()?;
    let result = runtime.block_on(run(&mut nodes, &bootstrap_flags));
    for node in &mut nodes {
        node.stop();
    }
    // Remove the directory explicitly. Unless the user is root, dropping `temp_dir` would fail to delete the
    // read-only directories of unpacked application bundles.
    if temp_dir.is_some()
        && let Err(error) = temps_agent::remove_tree(&root)
    {
        writeln!(std::io::stderr(), "cannot delete the cluster's data in {}: {error}", root.display())?;
    }
    result
}

async fn run(nodes: &mut [DevNode], bootstrap_flags: &[String]) -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let credentials = tokio::select! {
        credentials = start_cluster(nodes, bootstrap_flags) => credentials?,
        _ = interrupt.recv() => return Ok(()),
        _ = terminate.recv() => return Ok(()),
    };
    print_summary(nodes, &credentials.0, &credentials.1, bootstrap_flags.contains(&TRIAL_FLAG.to_owned()))?;
    loop {
        tokio::select! {
            () = tokio::time::sleep(RESTART_INTERVAL) => {}
            _ = interrupt.recv() => return Ok(()),
            _ = terminate.recv() => return Ok(()),
        }
        for node in nodes.iter_mut() {
            let Some(status) = node.exit_status()? else { continue };
            if status.code() == Some(REMOVED_EXIT_CODE.into()) {
                writeln!(std::io::stderr(), "{} was removed from the cluster", node.name)?;
                node.server = None;
                continue;
            }
            writeln!(std::io::stderr(), "{}: server exited ({status}), restarting it", node.name)?;
            node.start(&[])?;
        }
    }
}

/// Starts the nodes. New nodes join one at a time. Returns the admin token and the first admin's setup code.
async fn start_cluster(nodes: &mut [DevNode], bootstrap_flags: &[String]) -> Result<(ApiToken, String)> {
    let Some((first_node, other_nodes)) = nodes.split_first_mut() else {
        bail!("a cluster needs at least one node")
    };
    first_node.start(bootstrap_flags)?;
    // In an existing cluster, the first node has no quorum without the others.
    for node in other_nodes.iter_mut().filter(|node| node.is_member()) {
        node.start(&[])?;
    }
    let token_path = admin_token_file(&first_node.dir);
    first_node.wait_for("the admin token", || token_path.exists()).await?;
    let token: ApiToken = fs::read_to_string(&token_path)?.trim().parse()?;
    let client = Client::new(vec![first_node.control_addr()], &token);
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let response = client.call(|mut api| async move { api.who_am_i(WhoAmIRequest {}).await }).await;
        match response {
            // The token file is written before the cluster has committed the token.
            Err(ClientError::Unauthenticated { .. }) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            response => {
                response?;
                break;
            }
        }
    }
    // The original setup code is only in the server's log, so create a new one.
    let request = CreateSetupCodeRequest { ttl_ms: SETUP_CODE_TTL_MS };
    let setup_code = client.call(|mut api| async move { api.create_setup_code(request).await }).await?.code;
    let new_nodes: Vec<_> = other_nodes.iter_mut().filter(|node| !node.is_member()).collect();
    let token_uses = u32::try_from(new_nodes.len()).unwrap_or(u32::MAX);
    if token_uses > 0 {
        let request = CreateJoinTokenRequest { ttl_ms: 3_600_000, uses: token_uses };
        let join_token =
            client.call(|mut api| async move { api.create_join_token(request).await }).await?.token;
        let token_file = first_node.dir.join("join-token");
        fs::write(&token_file, &join_token)?;
        for node in new_nodes {
            let file = token_file.to_string_lossy().into_owned();
            node.start(&["--join".to_owned(), first_node.control_addr(), "--token-file".to_owned(), file])?;
            // Join one at a time so that node IDs match node names.
            let id_file = node_id_file(&node.dir);
            node.wait_for("its identity", || id_file.exists()).await?;
        }
    }
    let expected_node_count = other_nodes.len() + 1;
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let status_call = client.call(|mut api| async move {
            api.cluster_status(temps_wire::proto::ClusterStatusRequest {}).await
        });
        // An existing cluster may have more nodes than this run requested.
        if status_call.await.is_ok_and(|s| s.quorum && s.nodes.len() >= expected_node_count) {
            return Ok((token, setup_code));
        }
        ensure!(
            Instant::now() < deadline,
            "the nodes did not form a cluster within {} s; see server.log in {}",
            START_TIMEOUT.as_secs(),
            first_node.dir.display()
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn print_summary(nodes: &[DevNode], token: &ApiToken, setup_code: &str, is_trial: bool) -> Result<()> {
    let endpoints: Vec<_> = nodes.iter().map(DevNode::control_addr).collect();
    let mut out = std::io::stdout().lock();
    if is_trial {
        writeln!(out, "The backup was restored to a temporary node. Ctrl-C stops and deletes the node.\n")?;
    } else {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        writeln!(out, "A cluster of {} {noun} is running. Ctrl-C stops it.\n", nodes.len())?;
    }
    for node in nodes {
        writeln!(
            out,
            "  {}  API {}  applications http://127.0.0.1:{}  logs {}",
            node.name,
            node.control_addr(),
            node.ports.http,
            node.log_file().display()
        )?;
    }
    writeln!(out, "\nIn another terminal:\n")?;
    writeln!(out, "  export TEMPS_ENDPOINTS={}", endpoints.join(","))?;
    writeln!(out, "  export TEMPS_TOKEN={}", token.reveal())?;
    if is_trial {
        writeln!(out, "  temps status")?;
        writeln!(out, "  temps deployments")?;
    } else {
        writeln!(out, "  temps deploy my-app PATH -y")?;
        writeln!(out, "  curl http://my-app.localhost:{}/", nodes[0].ports.http)?;
    }
    writeln!(
        out,
        "\nThe dashboard is at https://{}/. Use this one-time code within a day to become an admin and set a password:\n\n  https://{}/code  {setup_code}",
        nodes[0].control_addr(),
        nodes[0].control_addr()
    )?;
    out.flush()?;
    Ok(())
}
