//! Tracks in memory the data that instances have written outside `[volumes]`: the latest scan of each
//! instance, and the instances whose data is being copied to a volume.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use temps_core::container_data::layer::Finding;
use temps_core::model::InstanceId;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(in crate::runtime::docker) struct Progress {
    last_scans: Mutex<BTreeMap<InstanceId, Scan>>,
    being_kept: watch::Sender<BTreeSet<InstanceId>>,
    /// Held while a path is copied. Copies run one at a time, so that the free space check before each copy
    /// accounts for all earlier copies.
    pub(super) copy_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug)]
pub(super) struct Scan {
    /// The size of the container's writable layer, if the engine has measured it.
    pub(super) size: Option<i64>,
    pub(super) findings: Vec<Finding>,
}

/// Marks an exited instance as having its data saved. The runtime reports the instance as gone until this
/// guard is dropped.
pub(super) struct KeepGuard<'a>(&'a Progress, InstanceId);

impl Progress {
    pub(super) fn last_scan(&self, instance: InstanceId) -> Option<Scan> {
        self.last_scans.lock().get(&instance).cloned()
    }

    pub(super) fn record_scan(&self, instance: InstanceId, scan: Scan) {
        self.last_scans.lock().insert(instance, scan);
    }

    pub(in crate::runtime::docker) fn forget(&self, instance: InstanceId) {
        self.last_scans.lock().remove(&instance);
    }

    pub(super) fn begin_keeping(&self, instance: InstanceId) -> KeepGuard<'_> {
        self.being_kept.send_if_modified(|instances| instances.insert(instance));
        KeepGuard(self, instance)
    }

    pub(in crate::runtime::docker) fn is_being_kept(&self, instance: InstanceId) -> bool {
        self.being_kept.borrow().contains(&instance)
    }

    pub(in crate::runtime::docker) async fn wait_until_being_kept(&self, instance: InstanceId) {
        // Ignore the result: `wait_for` fails only if the sender is dropped, and `self` owns the sender.
        let _ = self.being_kept.subscribe().wait_for(|instances| instances.contains(&instance)).await;
    }
}

impl Drop for KeepGuard<'_> {
    fn drop(&mut self) {
        self.0.being_kept.send_if_modified(|instances| instances.remove(&self.1));
    }
}
