//! Measures how long writes are unavailable after the leader is killed.

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::task::JoinSet;

use crate::Result;
use crate::group::{Member, find_leader};
use crate::store::NodeClient;

/// Interval between probe writes. A probe does not wait for earlier probes to finish.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for a background write, after which its client moves to the next node.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the load runs before the leader is killed.
const WARM_UP: Duration = Duration::from_secs(1);
/// The measurement fails if no write succeeds within this time.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Kills the leader while `clients` clients are writing. Returns JSON with the leader's PID and the failover
/// time in milliseconds. The failover ends when another node acknowledges a write issued after the kill.
pub(crate) async fn measure(group: &[Member], clients: usize) -> Result<String> {
    let leader_pid = find_leader(group).await?.pid;
    let followers = group.iter().filter(|member| member.pid != leader_pid);
    let followers: Vec<NodeClient> = followers.map(Member::connect).collect::<Result<_>>()?;

    let mut load_tasks = JoinSet::new();
    for client in 0..clients {
        let followers = followers.clone();
        load_tasks.spawn(async move {
            for node in followers.iter().cycle().skip(client) {
                let mut write_count = 0;
                while let Ok(Ok(())) =
                    tokio::time::timeout(WRITE_TIMEOUT, node.write(client, write_count)).await
                {
                    write_count += 1;
                }
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        });
    }
    if clients > 0 {
        tokio::time::sleep(WARM_UP).await;
    }

    let killed_at = Instant::now();
    kill(Pid::from_raw(leader_pid), Signal::SIGKILL)?;
    let mut probes = JoinSet::new();
    let mut ticker = tokio::time::interval(PROBE_INTERVAL);
    let mut probe_count = 0;
    loop {
        tokio::select! {
            _ = ticker.tick() => {
                for node in &followers {
                    let node = node.clone();
                    probes.spawn(async move { node.write(clients, probe_count).await });
                }
                probe_count += 1;
            }
            Some(Ok(Ok(()))) = probes.join_next() => break,
        }
        if killed_at.elapsed() > FAILOVER_TIMEOUT {
            return Err(format!("no write was acknowledged in {FAILOVER_TIMEOUT:?}").into());
        }
    }
    let elapsed_ms = killed_at.elapsed().as_secs_f64() * 1_000.0;
    Ok(format!(r#"{{"killed":{leader_pid},"ms":{elapsed_ms}}}"#))
}
