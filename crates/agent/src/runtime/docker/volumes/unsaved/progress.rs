//! Tracks the scans and copies of instances' unsaved data, in memory.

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

/// Held while the data of an instance that has exited is being saved.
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
        // The sender outlives this call, so waiting cannot fail.
        let _ = self.being_kept.subscribe().wait_for(|instances| instances.contains(&instance)).await;
    }
}

impl Drop for KeepGuard<'_> {
    fn drop(&mut self) {
        self.0.being_kept.send_if_modified(|instances| instances.remove(&self.1));
    }
}
