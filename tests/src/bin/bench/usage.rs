//! What processes take of the machine.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use nix::unistd::{SysconfVar, sysconf};
use serde_json::{Value, json};
use temps_tests::cluster::Cluster;
use temps_tests::trouble::{Context, Result, Trouble};
use temps_tests::{faults, wait};

/// Connections among which memory is divided.
const IDLE: u64 = 800;
/// For so long it is measured what a cluster takes while nothing changes.
const QUIET: Duration = Duration::from_secs(30);

/// Processor time of processes until now.
pub(super) fn cpu(pids: &[u32]) -> Result<Duration> {
    let per_second = sysconf(SysconfVar::CLK_TCK)?.unwrap_or(100);
    let mut ticks = 0.0;
    for pid in pids {
        let fields = faults::stat(Path::new(&format!("/proc/{pid}")));
        let fields = fields.ok_or_else(|| Trouble::new(format!("process {pid} is gone")))?;
        for field in [11, 12] {
            ticks += fields.get(field).and_then(|n| n.parse::<f64>().ok()).unwrap_or_default();
        }
    }
    Ok(Duration::from_secs_f64(ticks / per_second as f64))
}

/// What the server and the edge of the leader, and the server of another node, take of a core while nothing changes, in percent.
pub(super) fn of_idle_cluster(cluster: &Cluster) -> Result<Value> {
    let leader = cluster.leader()?;
    let other = (leader + 1) % cluster.nodes.len();
    let pids = |node: usize| {
        let node = &cluster.nodes[node];
        node.server_pid().zip(node.edge_pid()).ok_or_else(|| Trouble::new("a node has ended"))
    };
    let ((server, edge), (other, _)) = (pids(leader)?, pids(other)?);
    let used = || -> Result<_> { Ok([cpu(&[server])?, cpu(&[edge])?, cpu(&[other])?]) };
    // What the last update left to do ends first.
    wait::nap(QUIET / 6)?;
    let before = used()?;
    wait::nap(QUIET)?;
    let after = used()?;
    if cluster.leader()? != leader {
        return Err(Trouble::new("the leader of an idle cluster has changed"));
    }
    let percent = |n: usize| (after[n] - before[n]).as_secs_f64() / QUIET.as_secs_f64() * 100.0;
    Ok(json!({ "leader": percent(0), "its_edge": percent(1), "follower": percent(2) }))
}

/// The memory of a process in bytes, its share of what it shares with others included.
pub(super) fn memory(pid: u32) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).context(format!("process {pid}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")).and_then(|n| n.parse::<u64>().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| Trouble::new(format!("no Pss of process {pid}")))
}

/// Bytes for one connection on which one request was answered, and which waits for another.
pub(super) fn of_idle_connection(port: u16, host: &str, pid: u32) -> Result<u64> {
    let before = memory(pid)?;
    let mut idle = Vec::new();
    for _ in 0..IDLE {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(format!("GET /small HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())?;
        let mut bytes = [0; 4096];
        let read = stream.read(&mut bytes)?;
        if !bytes[..read].starts_with(b"HTTP/1.1 200") {
            return Err(Trouble::new(format!("port {port}: {}", String::from_utf8_lossy(&bytes[..read]))));
        }
        idle.push(stream);
    }
    wait::nap(Duration::from_millis(500))?;
    Ok(memory(pid)?.saturating_sub(before) / IDLE)
}
