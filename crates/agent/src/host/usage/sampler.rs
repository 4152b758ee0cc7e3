//! Samples the resource usage of instances and the machine every ten seconds, and reports the instances that are
//! near their memory limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use temps_core::history::{Resolution, Usage};
use temps_core::model::{EnvironmentId, Instance, InstanceId};
use temps_ledger::{Ledger, Proposal};

use super::{machine_usage, memory_limits};
use crate::runtime::Runtime;

/// Key under which the whole machine's usage is recorded.
const MACHINE_KEY: (EnvironmentId, InstanceId) = (EnvironmentId(0), InstanceId(0));
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Samples resource usage forever. Calls `record` with the usage since the previous sample (`None` the first
/// time) and the Unix time in seconds.
pub async fn run_sampler(
    ledger: Arc<dyn Ledger>,
    runtime: Arc<dyn Runtime>,
    record: impl Fn(EnvironmentId, InstanceId, Option<Usage>, u64),
) {
    let interval_secs = Resolution::TenSeconds.seconds();
    let mut previous_usage = BTreeMap::<(EnvironmentId, InstanceId), Usage>::new();
    loop {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        // Align to clock boundaries so that each sample covers exactly one interval.
        let sample_delay = Duration::from_secs(interval_secs - since_epoch.as_secs() % interval_secs)
            - Duration::from_nanos(since_epoch.subsec_nanos().into());
        tokio::time::sleep(sample_delay).await;
        let state = ledger.state();
        let node = ledger.node();
        // Each instance gets its own time series, so the runs of a frequent job would evict the others.
        let local_instances = state.instances_on(node).filter(|i| i.occupies_node() && i.job().is_none());
        let environments: BTreeMap<_, _> = local_instances.map(|i| (i.id, i.environment)).collect();
        let ids: Vec<_> = environments.keys().copied().collect();
        let samples = runtime.usage(&ids).await.into_iter();
        let mut current_usage: BTreeMap<_, _> =
            samples.filter_map(|(id, usage)| Some(((*environments.get(&id)?, id), usage))).collect();
        current_usage
            .insert(MACHINE_KEY, tokio::task::spawn_blocking(machine_usage).await.unwrap_or_default());
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        for ((environment, instance), usage) in &current_usage {
            let usage_delta =
                previous_usage.get(&(*environment, *instance)).map(|previous| usage.since(*previous));
            record(*environment, *instance, usage_delta, now - now % interval_secs);
        }
        let used_kib = |i: &Instance| current_usage.get(&(i.environment, i.id)).map(|usage| usage.memory_kib);
        if let Some(command) = memory_limits::next_report(&state, node, used_kib) {
            let proposal = Proposal { key: None, actor: format!("node {node}"), command };
            // The next sample tries again.
            let _ = tokio::time::timeout(REPORT_TIMEOUT, ledger.propose(proposal)).await;
        }
        previous_usage = current_usage;
    }
}
