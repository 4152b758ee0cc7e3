//! Reads a container's resource usage from the engine.

use bollard::models::ContainerStatsResponse;
use bollard::query_parameters::StatsOptionsBuilder;
use futures_util::StreamExt;
use temps_core::history::Usage;

use crate::runtime::docker::engine::{Engine, QUICK_TIMEOUT};

/// Returns a container's cumulative resource usage, or `None` if the engine does not report it.
pub(in crate::runtime::docker) async fn fetch(engine: &Engine, name: &str) -> Option<Usage> {
    let name = name.to_owned();
    let request = engine.call(QUICK_TIMEOUT, |docker| async move {
        // Without `one_shot`, the engine takes two samples a second apart.
        let options = StatsOptionsBuilder::default().stream(false).one_shot(true).build();
        let mut samples = Box::pin(docker.stats(&name, Some(options)));
        samples.next().await.transpose()
    });
    request.await.ok().flatten().map(|stats| to_usage(&stats))
}

fn to_usage(stats: &ContainerStatsResponse) -> Usage {
    let cpu_ns = stats.cpu_stats.as_ref().and_then(|cpu_ns| cpu_ns.cpu_usage.as_ref()?.total_usage);
    let memory = stats.memory_stats.as_ref();
    // Reclaimable page cache does not count as the application's memory.
    let cached_bytes = memory.and_then(|memory| {
        let counters = memory.stats.as_ref()?;
        let bytes = |name: &str| counters.get(name).or_else(|| counters.get(&format!("total_{name}")));
        Some(["active_file", "inactive_file"].into_iter().filter_map(bytes).sum::<u64>())
    });
    let used_bytes = memory.and_then(|memory| memory.usage).unwrap_or_default();
    let disk_stats =
        stats.blkio_stats.as_ref().and_then(|disk_stats| disk_stats.io_service_bytes_recursive.as_ref());
    let disk_kib = |op: &str| {
        let entries = disk_stats
            .into_iter()
            .flatten()
            .filter(|entry| entry.op.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(op)));
        entries.filter_map(|entry| entry.value).sum::<u64>() / 1_024
    };
    let networks = || stats.networks.iter().flat_map(|networks| networks.values());
    Usage {
        cpu_ms: cpu_ns.unwrap_or_default() / 1_000_000,
        read_kib: disk_kib("read"),
        written_kib: disk_kib("write"),
        received_kib: networks().filter_map(|network| network.rx_bytes).sum::<u64>() / 1_024,
        sent_kib: networks().filter_map(|network| network.tx_bytes).sum::<u64>() / 1_024,
        memory_kib: used_bytes.saturating_sub(cached_bytes.unwrap_or_default()) / 1_024,
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ContainerStatsResponse;
    use temps_core::history::Usage;

    use super::to_usage;

    #[test]
    fn converts_engine_stats() {
        let stats: ContainerStatsResponse = serde_json::from_value(serde_json::json!({
            "cpu_stats": { "cpu_usage": { "total_usage": 2_500_000_000_u64 } },
            "memory_stats": { "usage": 11_534_336, "stats": { "inactive_file": 1_048_576, "active_file": 2_097_152 } },
            "blkio_stats": { "io_service_bytes_recursive": [
                { "major": 8, "minor": 0, "op": "Read", "value": 4_096 },
                { "major": 8, "minor": 0, "op": "write", "value": 8_192 },
                { "major": 8, "minor": 0, "op": "Total", "value": 12_288 },
            ] },
            "networks": { "eth0": { "rx_bytes": 2_048, "tx_bytes": 1_024 } },
        }))
        .unwrap();
        let expected = Usage {
            cpu_ms: 2_500,
            read_kib: 4,
            written_kib: 8,
            received_kib: 2,
            sent_kib: 1,
            memory_kib: 8_192,
        };
        assert_eq!(to_usage(&stats), expected);
        assert_eq!(to_usage(&ContainerStatsResponse::default()), Usage::default());
    }
}
