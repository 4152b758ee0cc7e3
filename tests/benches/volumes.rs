//! Times the backup, move and restore of a volume beside restic alone, and samples the memory of the servers and of restic.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde::Serialize;
use temps_tests::cluster::Cluster;
use temps_tests::console::{Console, Verdict};
use temps_tests::error::Result;
use temps_tests::machine::capture_stdout;
use temps_tests::services::conda;
use temps_tests::stateful::{self, Data};
use temps_tests::{parallel, wait};

use crate::usage::anonymous_memory_bytes;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The second pass reads files again that are younger than a minute, which most of a real volume is not.
const SETTLING_TIME: Duration = Duration::from_secs(61);

#[derive(Debug, Serialize)]
struct Row {
    megabytes: u64,
    task: &'static str,
    seconds: f64,
    /// The time for one pass of restic with a local repository: `backup`, `restore`, or both for a move.
    restic_seconds: f64,
    longest_request_seconds: f64,
    failed_requests: usize,
    server_peak_bytes: u64,
    restic_peak_bytes: u64,
}

pub(crate) fn run(console: Console, sizes: &[u64]) -> Result<Verdict> {
    let mut rows = Vec::new();
    for &megabytes in sizes {
        let cluster = stateful::start_cluster("15s")?;
        stateful::deploy(&cluster, &[])?;
        let data = Data::current(&cluster)?;
        data.add_uploads("first", megabytes * 1_000_000)?;
        let written_at = Instant::now();
        let [save, load] = time_restic(&cluster, &data)?;
        wait::sleep(SETTLING_TIME.saturating_sub(written_at.elapsed()))?;
        for (task, restic_seconds) in [("backup", save), ("move", save + load), ("restore", load)] {
            let row = measure(&cluster, megabytes, task, restic_seconds)?;
            console.print(&format!(
                "{megabytes:>5} MB {task:8} {:6.1} s, {:4.1} times restic alone; longest request {:4.1} s, {} failed; peak of a server {} MB, of restic {} MB",
                row.seconds,
                row.seconds / row.restic_seconds,
                row.longest_request_seconds,
                row.failed_requests,
                row.server_peak_bytes / 1_000_000,
                row.restic_peak_bytes / 1_000_000,
            ));
            rows.push(row);
        }
        cluster.close()?;
    }
    let failures = rows
        .iter()
        .filter(|row| row.failed_requests > 0)
        .map(|row| format!("requests failed during a {}", row.task));
    Ok(Verdict { failures: failures.collect(), json: serde_json::to_value(&rows)? })
}

/// Returns the seconds that restic alone takes to save and to restore the uploads.
fn time_restic(cluster: &Cluster, data: &Data) -> Result<[f64; 2]> {
    let dir = cluster.root().join("by-hand");
    fs::create_dir(&dir)?;
    let time = |arguments: &[&str]| -> Result<f64> {
        let (mut command, started_at) = (Command::new(conda::find_program("restic")?), Instant::now());
        command
            .current_dir(&dir)
            .env("RESTIC_PASSWORD", "bench")
            .args(["--no-cache", "-r", "repository"])
            .args(arguments);
        capture_stdout(command, "restic").map(|_| started_at.elapsed().as_secs_f64())
    };
    time(&["init"])?;
    let times = [
        time(&["backup", &data.uploads.to_string_lossy()])?,
        time(&["restore", "latest", "--target", "restored"])?,
    ];
    fs::remove_dir_all(&dir)?;
    Ok(times)
}

fn measure(cluster: &Cluster, megabytes: u64, task: &'static str, restic_seconds: f64) -> Result<Row> {
    let is_done = AtomicBool::new(false);
    let peak = |pids: &mut dyn Iterator<Item = u32>| {
        pids.filter_map(|pid| anonymous_memory_bytes(pid).ok()).max().unwrap_or(0)
    };
    let is_restic =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "restic");
    let find_peaks = || {
        let (mut server, mut restic) = (0, 0);
        while !is_done.load(Ordering::Relaxed) {
            server = peak(&mut cluster.nodes.iter().filter_map(|node| node.server_pid())).max(server);
            restic = peak(&mut cluster.nodes.iter().flat_map(|node| node.instance_pids()).filter(is_restic))
                .max(restic);
            wait::sleep(SAMPLE_INTERVAL)?;
        }
        Ok((server, restic))
    };
    let load = stateful::start_load(cluster);
    let started_at = Instant::now();
    let ((server_peak_bytes, restic_peak_bytes), _) = parallel::both(find_peaks, || {
        let result = stateful::run_task_ok(cluster, &[task]);
        is_done.store(true, Ordering::Relaxed);
        result
    })?;
    let (seconds, report) = (started_at.elapsed().as_secs_f64(), load.stop()?);
    Ok(Row {
        megabytes,
        task,
        seconds,
        restic_seconds,
        longest_request_seconds: report.kinds.values().map(|kind| kind.max_ms / 1_000.0).fold(0.0, f64::max),
        failed_requests: report.failed,
        server_peak_bytes,
        restic_peak_bytes,
    })
}
