//! Collects asset archives from this node's instances.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::command::{ArchiveResult, Observation};
use temps_core::databases::failover;
use temps_core::model::InstanceId;
use tokio::task::AbortHandle;

use super::{Event, Reconciler};
use crate::assets::{AssetClient, AssetCollector};
use crate::local::LifecycleStage;

/// Maximum time that an asset collection may delay stopping its instance, measured from the start of the
/// collection. The assets are needed even if the release is rolled back within seconds, because browsers may
/// already have loaded its pages.
const MAX_STOP_DELAY: Duration = Duration::from_secs(20);

#[derive(Debug)]
enum CollectionState {
    Running(AbortHandle, Instant),
    Done(ArchiveResult),
}

/// Asset collections, keyed by source instance.
#[derive(Debug, Default)]
pub(super) struct AssetCollections(BTreeMap<InstanceId, CollectionState>);

impl AssetCollections {
    pub(super) fn on_assets_collected(&mut self, instance: InstanceId, result: ArchiveResult) {
        if let Some(collection) = self.0.get_mut(&instance) {
            *collection = CollectionState::Done(result);
        }
    }

    pub(super) fn delays_stop(&self, instance: InstanceId, now: Instant) -> bool {
        matches!(self.0.get(&instance), Some(CollectionState::Running(_, since)) if now < *since + MAX_STOP_DELAY)
    }

    /// Returns the finished collections to report to the cluster.
    pub(super) fn results(&self) -> Vec<(InstanceId, Observation)> {
        let to_observation = |(instance, collection): (&InstanceId, &CollectionState)| match collection {
            CollectionState::Done(archive_result) => Some((
                *instance,
                Observation::Archived { instance: *instance, result: archive_result.clone() },
            )),
            CollectionState::Running(..) => None,
        };
        self.0.iter().filter_map(to_observation).collect()
    }
}

impl Reconciler {
    pub(super) fn collect_assets(&mut self, now: Instant) {
        let assigned_instances = &self.assignment.instances;
        self.archives.0.retain(|id, collection| {
            let needs_archive =
                assigned_instances.get(id).is_some_and(|instance_task| instance_task.archive.is_some());
            if let (false, CollectionState::Running(task, _)) = (needs_archive, collection) {
                task.abort();
            }
            needs_archive
        });
        for (id, instance_task) in assigned_instances {
            let Some(archive) = instance_task.archive.as_ref().filter(|_| !self.archives.0.contains_key(id))
            else {
                continue;
            };
            let Some(LifecycleStage::Up(running, _)) = self.local_instances.get(id).map(|local| &local.stage)
            else {
                continue;
            };
            let Some(address) = running.endpoint.as_ref().and_then(|endpoint| endpoint.address.parse().ok())
            else {
                continue;
            };
            let (ledger, environment) = (Arc::clone(&self.ledger), instance_task.instance.environment);
            let collector = AssetCollector {
                runtime: Arc::clone(&self.runtime),
                store: Arc::clone(&self.store),
                instance: *id,
                client: AssetClient {
                    address,
                    host: instance_task.host.clone(),
                    protocol: instance_task.process.protocol,
                },
                task: archive.clone(),
                is_excused: Box::new(move || {
                    failover::affects_requests(&ledger.state(), environment, ledger.now())
                }),
            };
            let id = *id;
            let event_tx = self.event_tx.clone();
            let runtime = Arc::clone(&self.runtime);
            let incarnation = running.incarnation.clone();
            let task = self.tasks.spawn(async move {
                let archive_result = collector.run().await;
                // Discard the result if the instance has exited, because its address may now belong to
                // another project. The assets are then collected from the next instance.
                if runtime.has_incarnation(id, &incarnation).await {
                    let _ = event_tx.send(Event::AssetsCollected(id, archive_result));
                }
            });
            self.archives.0.insert(id, CollectionState::Running(task, now));
        }
    }
}
