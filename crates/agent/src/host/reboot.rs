//! Node side of a reboot: drains the node before the machine shuts down, triggers reboots that an operator
//! requested, and reports when a reboot is complete.
//!
//! The server has no permission to reboot the machine. Instead, it writes [`REQUEST_FILE`], which the systemd
//! unit `temps-reboot.path` watches.

use std::fs;
use std::path::Path;
use std::time::Duration;

use temps_core::command::{Command, Reboot};
use temps_core::model::{NodeStatus, Rebooting};
use temps_core::nodes::drain::may_power_off;
use temps_ledger::{Ledger, Proposal};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::files;

/// File that triggers a reboot. It contains the current boot ID, which prevents it from triggering a second
/// reboot.
const REQUEST_FILE: &str = "reboot-request";
/// File written once this node is drained. It contains the ID of the pending reboot.
const READY_FILE: &str = "reboot-ready";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a shutdown waits for the drain to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Triggers the reboots that operators request, and reports a finished reboot to the cluster. Never returns.
pub async fn handle_requests(ledger: &dyn Ledger, data_dir: &Path) {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let read_marker = |name| fs::read_to_string(data_dir.join(name)).ok();
    // If the request file still holds the current boot ID, the machine did not reboot; only the server
    // restarted.
    let completed_reboot_id =
        read_marker(READY_FILE).filter(|_| read_marker(REQUEST_FILE).as_ref() != Some(&boot_id));
    while ledger.barrier().await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    let mut has_marker_files = true;
    loop {
        let state = ledger.state();
        let node = ledger.node();
        match state.nodes.get(&node).and_then(|local_node| Some((local_node.rebooting?, local_node.status))) {
            None if has_marker_files => {
                has_marker_files = false;
                // The files may not exist.
                let _ = [REQUEST_FILE, READY_FILE].map(|name| fs::remove_file(data_dir.join(name)));
            }
            Some((reboot, NodeStatus::Up))
                if !reboot.requested || completed_reboot_id == Some(reboot_id(reboot)) =>
            {
                propose(ledger, Reboot::End { node }).await;
            }
            Some((reboot, NodeStatus::Up))
                if read_marker(READY_FILE) != Some(reboot_id(reboot)) && may_power_off(&state, node) =>
            {
                has_marker_files = true;
                info!("node is drained; requesting a reboot");
                // Write `READY_FILE` last. If the reboot starts in between, `drain_for_shutdown` writes that
                // file.
                write_marker(data_dir, REQUEST_FILE, &boot_id);
                write_marker(data_dir, READY_FILE, &reboot_id(reboot));
            }
            Some(_) | None => {}
        }
        drop(state);
        sleep(POLL_INTERVAL).await;
    }
}

/// Moves as many instances as possible to other nodes before the machine shuts down.
pub async fn drain_for_shutdown(ledger: &dyn Ledger, data_dir: &Path) {
    let node = ledger.node();
    // In an older format, the node's agent does not run.
    if !ledger.state().format().can_run() {
        return;
    }
    info!("the system is shutting down; draining this node");
    let drain_future = async {
        while ledger.time_without_quorum() < QUORUM_TIMEOUT {
            let state = ledger.state();
            match state.nodes.get(&node).and_then(|local_node| local_node.rebooting) {
                None => propose(ledger, Reboot::Shutdown { node }).await,
                Some(_) if may_power_off(&state, node) => return true,
                Some(_) => {}
            }
            drop(state);
            sleep(POLL_INTERVAL).await;
        }
        false
    };
    if timeout(DRAIN_TIMEOUT, drain_future).await != Ok(true) {
        warn!("this node could not be drained before the shutdown");
    }
    if let Some(reboot) = ledger.state().nodes.get(&node).and_then(|local_node| local_node.rebooting) {
        write_marker(data_dir, READY_FILE, &reboot_id(reboot));
    }
}

fn reboot_id(reboot: Rebooting) -> String {
    reboot.since.to_string()
}

fn write_marker(data_dir: &Path, name: &str, content: &str) {
    let written = files::write(&data_dir.join(name), content.as_bytes());
    // Sync the directory too: a marker that is lost in a hard reset would cause a second reboot.
    if let Err(error) = written.and_then(|()| files::sync_dir(data_dir)) {
        warn!(name, %error, "cannot write reboot marker file");
    }
}

/// Proposes a reboot step. A failed proposal is retried at the next check.
async fn propose(ledger: &dyn Ledger, step: Reboot) {
    let proposal =
        Proposal { key: None, actor: format!("node {}", ledger.node()), command: Command::Reboot(step) };
    if let Err(error) = ledger.propose(proposal).await {
        warn!(%error, ?step, "failed to record reboot progress");
    }
}
