//! Samples the memory of the servers while they store, copy and load one large image.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use temps_tests::cluster::Cluster;
use temps_tests::error::{Context, Result, TestError};
use temps_tests::{parallel, wait};

use super::NODE_COUNT;
use super::command::{self, Build};
use super::source::BENCH_DIR;
use crate::usage::anonymous_memory_bytes;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// The anonymous memory of each node's server during one deployment.
#[derive(Debug, Serialize)]
pub(super) struct MemoryUse {
    pub(super) image_megabytes: u32,
    pub(super) build_node: String,
    pub(super) idle_bytes: Vec<u64>,
    pub(super) peak_bytes: Vec<u64>,
}

/// Builds an image of the given size on the cluster, and starts it on every node. No two rounds share any content.
pub(super) fn measure(cluster: &Cluster, round: usize, image_megabytes: u32) -> Result<MemoryUse> {
    let dir = cluster.root().join("source");
    fs::create_dir_all(&dir)?;
    fs::write(dir.join("round"), round.to_string())?;
    fs::copy(format!("{BENCH_DIR}/apps/payload/Dockerfile"), dir.join("Dockerfile"))?;
    fs::copy("/bin/busybox", dir.join("busybox")).context("/bin/busybox")?;
    fs::write(dir.join("megabytes"), image_megabytes.to_string())?;
    let deadline = command::TIMEOUT.as_secs();
    let config =
        format!("[processes.web]\ninstances = {NODE_COUNT}\n\n[deploy]\ndeadline = \"{deadline}s\"\n");
    fs::write(dir.join("temps.toml"), config)?;

    let pids: Option<Vec<u32>> = cluster.nodes.iter().map(|node| node.server_pid()).collect();
    let pids = pids.ok_or_else(|| TestError::new("a server has exited"))?;
    let sample = || pids.iter().map(|pid| anonymous_memory_bytes(*pid)).collect::<Result<Vec<_>>>();
    let idle_bytes = sample()?;
    let is_done = AtomicBool::new(false);
    let find_peaks = || {
        let mut peaks = idle_bytes.clone();
        while !is_done.load(Ordering::Relaxed) {
            peaks.iter_mut().zip(sample()?).for_each(|(peak, bytes)| *peak = bytes.max(*peak));
            wait::sleep(SAMPLE_INTERVAL)?;
        }
        Ok(peaks)
    };
    let (peak_bytes, deployment) = parallel::both(find_peaks, || {
        let result = command::roll_out(cluster, &["deploy", &dir.to_string_lossy()]);
        is_done.store(true, Ordering::Relaxed);
        result
    })?;
    let build_node = cluster.nodes[Build::read(cluster, deployment.number)?.node].name.clone();
    Ok(MemoryUse { image_megabytes, build_node, idle_bytes, peak_bytes })
}
