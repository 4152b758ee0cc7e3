//! Reports the files that this node's running instances store outside the paths in `[volumes]`.
//!
//! An application cannot flood the Raft log with reports, because each path is reported only once per
//! instance, and the number of paths is limited.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use temps_core::command::DataReport;
use temps_core::container_data::MAX_UNSAVED_PATHS;
use temps_core::databases;
use temps_core::model::{
    ClusterState, Deployment, DeploymentId, Instance, InstanceId, ObservedState, UnsavedData,
};
use tokio::time::sleep;
use tracing::debug;

use crate::{VolumeEngine, VolumeNode};

/// Minimum interval between checks for new instances. It is short, so that an image's `VOLUME` paths are
/// reported before even a quick deployment ends.
const MIN_INSPECT_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between scans of an instance starts at `FIRST_SCAN_DELAY`, and doubles up to
/// `MAX_SCAN_INTERVAL`.
const FIRST_SCAN_DELAY: Duration = Duration::from_secs(15);
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(3_600);
/// The pause between periodic scans, as a multiple of how long the last one took. With 50, they take at most
/// 2 % of the time.
const SCAN_TIME_RATIO: u32 = 50;
/// If a scan takes longer than this, the container is scanned only once a day, because the container engine
/// may lock the container during each scan.
const SLOW_SCAN: Duration = Duration::from_secs(4);
const SLOW_SCAN_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

struct ScanSchedule {
    due_at: Instant,
    interval: Duration,
    /// The deployment that was replacing the instance at its last scan.
    deployment: Option<DeploymentId>,
}

/// Reports the `VOLUME` paths of each instance's image, once per instance. Returns when the ledger closes.
pub(crate) async fn report_image_volumes(node: &VolumeNode, engine: &VolumeEngine) {
    let mut inspected = BTreeSet::new();
    let mut changes = node.ledger.changes();
    loop {
        changes.mark_unchanged();
        let state = node.ledger.state();
        let instances = running_instances(node, &state);
        inspected.retain(|id| instances.contains_key(id));
        for (id, instance) in &instances {
            if !inspected.contains(id)
                && report(node, instance, engine.runtime.image_volumes(*id).await).await
            {
                inspected.insert(*id);
            }
        }
        let has_failed = inspected.len() < instances.len();
        sleep(if has_failed { POLL_INTERVAL } else { MIN_INSPECT_INTERVAL }).await;
        if !has_failed && changes.changed().await.is_err() {
            return;
        }
    }
}

/// Scans each instance's writable layer for application data, and reports the paths found. An instance is
/// scanned periodically, and also when a deployment is about to replace it. The instances that a rollback replaces
/// are left out, because it needs the processor. Only one scan runs at a time. Never returns.
pub(crate) async fn report_layers(node: &VolumeNode, engine: &VolumeEngine) {
    let mut schedules = BTreeMap::new();
    let mut idle_until = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let state = node.ledger.state();
        let now = Instant::now();
        let instances = running_instances(node, &state);
        schedules.retain(|id, _| instances.contains_key(id));
        let mut candidates = Vec::new();
        for (id, instance) in &instances {
            let first =
                ScanSchedule { due_at: now + FIRST_SCAN_DELAY, interval: FIRST_SCAN_DELAY, deployment: None };
            let schedule = schedules.entry(*id).or_insert(first);
            let deployment =
                state.active_deployment(instance.environment).filter(|d| d.to != instance.release);
            if deployment.is_some_and(Deployment::is_rollback) {
                continue;
            }
            let deployment = deployment.map(|d| d.id);
            let is_urgent = deployment > schedule.deployment && schedule.interval < SLOW_SCAN_INTERVAL;
            if is_urgent || now >= schedule.due_at.max(idle_until) {
                candidates.push((!is_urgent, schedule.due_at, *id, deployment));
            }
        }
        let Some((_, _, id, deployment)) = candidates.into_iter().min() else { continue };
        let places = engine.runtime.layer_data(id).await;
        let interval = match now.elapsed() > SLOW_SCAN {
            true => SLOW_SCAN_INTERVAL,
            false => (schedules[&id].interval * 2).min(MAX_SCAN_INTERVAL),
        };
        idle_until = now + now.elapsed() * SCAN_TIME_RATIO;
        schedules.insert(id, ScanSchedule { due_at: now + interval, interval, deployment });
        report(node, instances[&id], places).await;
    }
}

/// Returns the running instances to scan. Excludes jobs, release commands and managed databases.
fn running_instances<'a>(node: &VolumeNode, state: &'a ClusterState) -> BTreeMap<InstanceId, &'a Instance> {
    let is_scanned = |i: &&Instance| {
        (ObservedState::Starting..ObservedState::Exited).contains(&i.observed)
            && !i.is_one_off()
            && databases::owner(state, i.environment).is_none()
    };
    state.instances_on(node.ledger.node()).filter(is_scanned).map(|i| (i.id, i)).collect()
}

/// Reports the paths in `places` that the instance's record does not list yet. Returns whether that
/// succeeded.
async fn report(node: &VolumeNode, instance: &Instance, places: io::Result<Vec<UnsavedData>>) -> bool {
    let places =
        places.inspect_err(|error| debug!(instance = %instance.id, %error, "failed to scan for data"));
    let Ok(mut places) = places else { return false };
    places.retain(|place| instance.unsaved.iter().all(|known| known.path != place.path));
    places.truncate(MAX_UNSAVED_PATHS.saturating_sub(instance.unsaved.len()));
    places.is_empty() || node.report(DataReport::Unsaved { instance: instance.id, places }).await.is_ok()
}
