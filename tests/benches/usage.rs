//! Measures the CPU and memory use of processes.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use nix::unistd::{SysconfVar, sysconf};
use serde_json::{Value, json};
use temps_tests::cluster::Cluster;
use temps_tests::error::{Context, Result, TestError};
use temps_tests::{faults, wait};

/// Number of idle connections over which memory use is averaged.
const IDLE_CONNECTION_COUNT: u64 = 800;
/// How long the CPU use of an idle cluster is measured.
const IDLE_WINDOW: Duration = Duration::from_secs(30);
/// Positions in the result of [`faults::read_stat`].
const USER_TIME_FIELD: usize = 11;
const KERNEL_TIME_FIELD: usize = 12;

/// Returns the total CPU time that the processes have used so far.
pub(super) fn cpu_time(pids: &[u32]) -> Result<Duration> {
    sum_ticks(pids, &[USER_TIME_FIELD, KERNEL_TIME_FIELD])
}

/// Returns the part of [`cpu_time`] that was spent outside the kernel.
pub(super) fn user_time(pids: &[u32]) -> Result<Duration> {
    sum_ticks(pids, &[USER_TIME_FIELD])
}

fn sum_ticks(pids: &[u32], positions: &[usize]) -> Result<Duration> {
    let ticks_per_second = sysconf(SysconfVar::CLK_TCK)?.unwrap_or(100);
    let mut ticks = 0.0;
    for pid in pids {
        let fields = faults::read_stat(Path::new(&format!("/proc/{pid}")));
        let fields = fields.ok_or_else(|| TestError::new(format!("process {pid} has exited")))?;
        for &field in positions {
            ticks += fields.get(field).and_then(|n| n.parse::<f64>().ok()).unwrap_or_default();
        }
    }
    Ok(Duration::from_secs_f64(ticks / ticks_per_second as f64))
}

/// Returns the idle CPU use of the leader's server, the leader's edge and a follower's server, in percent of
/// a core.
pub(super) fn idle_cluster_cpu(cluster: &Cluster) -> Result<Value> {
    let leader = cluster.leader()?;
    let follower = (leader + 1) % cluster.nodes.len();
    let server_and_edge_pids = |node: usize| {
        let node = &cluster.nodes[node];
        node.server_pid().zip(node.edge_pid()).ok_or_else(|| TestError::new("a node has exited"))
    };
    let ((server_pid, edge_pid), (follower_pid, _)) =
        (server_and_edge_pids(leader)?, server_and_edge_pids(follower)?);
    let cpu_times = || -> Result<_> {
        Ok([cpu_time(&[server_pid])?, cpu_time(&[edge_pid])?, cpu_time(&[follower_pid])?])
    };
    // Let the remaining work from the last update finish.
    wait::sleep(IDLE_WINDOW / 6)?;
    let cpu_before = cpu_times()?;
    wait::sleep(IDLE_WINDOW)?;
    let cpu_after = cpu_times()?;
    if cluster.leader()? != leader {
        return Err(TestError::new("the leader of an idle cluster has changed"));
    }
    let cpu_percent =
        |n: usize| (cpu_after[n] - cpu_before[n]).as_secs_f64() / IDLE_WINDOW.as_secs_f64() * 100.0;
    Ok(json!({ "leader": cpu_percent(0), "its_edge": cpu_percent(1), "follower": cpu_percent(2) }))
}

/// Returns the proportional set size (PSS) of a process in bytes.
pub(super) fn memory_bytes(pid: u32) -> Result<u64> {
    read_memory_entry(pid, "smaps_rollup", "Pss:")
}

/// Returns the resident memory of a process in bytes, without the pages that files back.
pub(super) fn anonymous_memory_bytes(pid: u32) -> Result<u64> {
    read_memory_entry(pid, "status", "RssAnon:")
}

fn read_memory_entry(pid: u32, file: &str, prefix: &str) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).context(format!("process {pid}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(prefix));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")).and_then(|n| n.parse::<u64>().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| TestError::new(format!("no `{prefix}` entry for process {pid}")))
}

/// Returns the memory in bytes per idle keep-alive connection that has served one request.
pub(super) fn idle_connection_memory(port: u16, host: &str, pid: u32) -> Result<u64> {
    let memory_before = memory_bytes(pid)?;
    let mut connections = Vec::new();
    for _ in 0..IDLE_CONNECTION_COUNT {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(format!("GET /small HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())?;
        let mut buf = [0; 4096];
        let len = stream.read(&mut buf)?;
        if !buf[..len].starts_with(b"HTTP/1.1 200") {
            return Err(TestError::new(format!("port {port}: {}", String::from_utf8_lossy(&buf[..len]))));
        }
        connections.push(stream);
    }
    wait::sleep(Duration::from_millis(500))?;
    Ok(memory_bytes(pid)?.saturating_sub(memory_before) / IDLE_CONNECTION_COUNT)
}
