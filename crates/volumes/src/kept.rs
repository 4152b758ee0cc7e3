//! Reports this node's kept volumes, which hold the data of removed containers. Deletes them when they expire
//! or exceed the disk budget.
//!
//! The node's local records are authoritative, so this works even while the cluster's log format is too old
//! to list kept volumes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use temps_core::command::DataReport;
use temps_core::container_data::{self, budget};
use temps_core::model::{ClusterState, EnvironmentId, KeptData, KeptStatus, KeptVolume, Millis};
use temps_core::volumes::adoptable;
use tracing::{debug, info};

use crate::housekeeping::{Result, Sizes};
use crate::{VolumeEngine, VolumeNode};

/// Grace period before an over-budget kept volume is deleted, so that no data is lost when a build or a
/// preview fills the disk only briefly. It applies only to the volumes in [`budget::principal_copies`].
const EVICTION_DELAY: Duration = Duration::from_secs(15 * 60);

/// Interval for polling the inputs that have no change notification: the time, the free space, and the
/// engine's volumes.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The time at which each volume began to exceed the disk budget.
type ExcessTimes = BTreeMap<String, Instant>;

#[derive(Default)]
pub(crate) struct KeptVolumes {
    excess_times: ExcessTimes,
    last_update: Option<(Instant, Inputs)>,
}

/// The in-memory values that affect an update of the kept volumes. While they are unchanged, an update runs
/// only every `CHECK_INTERVAL`.
#[derive(PartialEq)]
struct Inputs {
    records_revision: u64,
    /// This node's kept volumes in the cluster state, each with whether its environment still exists.
    listed: Vec<(KeptVolume, bool)>,
    /// When the sizes were last measured. `None` if every kept volume already has a size.
    measured_at: Option<Millis>,
}

impl KeptVolumes {
    /// Updates the kept volumes if an input has changed, the last update failed, or the periodic check is
    /// due.
    pub(crate) async fn update_if_due(
        &mut self,
        node: &VolumeNode,
        engine: &VolumeEngine,
        sizes: (Millis, &Sizes),
    ) -> Result {
        let inputs = Inputs::read(node, engine, sizes.0);
        self.last_update.take_if(|(time, known)| time.elapsed() >= CHECK_INTERVAL || *known != inputs);
        if self.last_update.is_none() {
            update(node, engine, sizes, &mut self.excess_times).await?;
            self.last_update = Some((Instant::now(), inputs));
        }
        Ok(())
    }
}

impl Inputs {
    fn read(node: &VolumeNode, engine: &VolumeEngine, measured_at: Millis) -> Self {
        let state = node.ledger.state();
        let listed = || container_data::kept_on(&state, node.ledger.node());
        Self {
            records_revision: engine.runtime.kept_records().revision(),
            listed: listed().map(|kept| (kept.clone(), has_environment(&state, &kept.data))).collect(),
            measured_at: listed().any(|kept| lacks_size(&kept.data)).then_some(measured_at),
        }
    }
}

pub(crate) fn lacks_size(record: &KeptData) -> bool {
    record.bytes.is_none() && !record.is_missing
}

fn has_environment(state: &ClusterState, record: &KeptData) -> bool {
    record.environment_id.is_some_and(|id| state.environments.contains_key(&id))
}

async fn update(
    node: &VolumeNode,
    engine: &VolumeEngine,
    (measured_at, sizes): (Millis, &Sizes),
    excess_times: &mut ExcessTimes,
) -> Result {
    let mut records = engine.runtime.kept_records().list()?;
    if records.is_empty() && listed(node, &node.ledger.state()).is_empty() {
        return Ok(());
    }
    let existing_names = engine.runtime.volume_names().await?;
    // Catch up with the Raft log first, because expiry depends on the cluster state and the cluster clock.
    // Both may be out of date just after the server has started.
    node.ledger.barrier().await?;
    let state = node.ledger.state();
    for record in &mut records {
        let previous = record.clone();
        if record.expires_at.is_none() {
            record.expires_at = Some(node.ledger.now() + budget::KEEP_TIME);
            record.environment_id = find_environment(&state, record);
        }
        record.is_missing = !existing_names.contains(&record.engine_name);
        record.bytes = record
            .bytes
            .or(sizes.get(&record.engine_name).copied().filter(|_| measured_at >= record.removed_at));
        // Continue after a failed write, so that kept volumes can still be deleted when the disk is full.
        if *record != previous
            && let Err(error) = engine.runtime.kept_records().write(record)
        {
            debug!(volume = record.engine_name, %error, "failed to update the record of a kept volume");
        }
    }
    delete_unwanted(node, engine, &records, excess_times).await?;
    report(node, engine.runtime.kept_records().list()?).await
}

async fn delete_unwanted(
    node: &VolumeNode,
    engine: &VolumeEngine,
    records: &[KeptData],
    excess_times: &mut ExcessTimes,
) -> Result {
    let mut excess = budget::excess(records, engine.runtime.free_volume_space().await?, node.ledger.now());
    let principal = budget::principal_copies(&Vec::from_iter(records));
    excess_times.retain(|name, _| excess.contains(name.as_str()));
    let over_any_budget = budget::excess(records, u64::MAX, node.ledger.now());
    excess.retain(|name| {
        let since = excess_times.entry((*name).to_owned()).or_insert_with(Instant::now);
        !principal.contains(name) || over_any_budget.contains(name) || since.elapsed() >= EVICTION_DELAY
    });
    let state = node.ledger.state();
    let listed = listed(node, &state);
    for record @ KeptData { engine_name: volume, project, environment, preview, .. } in records {
        let reason = match listed.get(volume.as_str()) {
            Some(kept) if adoptable::is_being_adopted(&state, kept.id) => continue,
            Some(kept) if kept.status == KeptStatus::Removed => "a user removed it",
            _ if *preview && !has_environment(&state, record) => "its preview was removed",
            _ if excess.contains(volume.as_str()) => "it has expired, or exceeds the budget",
            _ => continue,
        };
        match engine.runtime.delete_kept(volume).await {
            Ok(()) => info!(project, environment, volume, reason, "deleted a kept volume"),
            Err(error) => debug!(project, environment, volume, %error, "failed to delete a kept volume"),
        }
    }
    Ok(())
}

async fn report(node: &VolumeNode, records: Vec<KeptData>) -> Result {
    let state = node.ledger.state();
    let mut listed = listed(node, &state);
    for record in records {
        let known = listed.remove(record.engine_name.as_str());
        if record.expires_at.is_some() && known.is_none_or(|kept| kept.data != record) {
            node.report(DataReport::Kept(Box::new(record))).await?;
        }
    }
    for kept in listed.values() {
        node.report(DataReport::Dropped(kept.id)).await?;
    }
    Ok(())
}

/// Returns this node's kept volumes in the cluster state, keyed by their names in the container engine.
fn listed<'a>(node: &VolumeNode, state: &'a ClusterState) -> BTreeMap<&'a str, &'a KeptVolume> {
    container_data::kept_on(state, node.ledger.node())
        .map(|kept| (kept.data.engine_name.as_str(), kept))
        .collect()
}

/// Returns the ID of the record's environment if it still exists. Also checks that the record's release
/// belongs to that environment, because a newer environment may have reused the name.
fn find_environment(state: &ClusterState, record: &KeptData) -> Option<EnvironmentId> {
    let id = state.environment(&record.project, &record.environment)?.id;
    (state.releases.get(&record.release)?.environment == id).then_some(id)
}
