//! Formats the resource usage of instances and nodes for `temps metrics`.

use serde_json::{Value, json};
use temps_core::text;
use temps_wire::proto::{UsageHistory, UsageOf, UsagePoint};
use temps_wire::wording::usage::{cpu_cores, rate};

use crate::json::time;
use crate::screen::Table;

/// Formats a table with one row per instance or node. Returns an empty string if there is no data.
pub(super) fn format_table(usage: &UsageHistory) -> String {
    if usage.used.is_empty() {
        return String::new();
    }
    if usage.used.iter().all(|series| series.instance.is_empty()) {
        let mut table = Table::new(["NODE", "CPU", "MEMORY", "DISK", "NETWORK"]);
        for series in &usage.used {
            let [cpu, memory, disk, network] = usage_cells(series);
            table.add_row([series.node.clone(), cpu, memory, disk, network]);
        }
        return table.render();
    }
    let mut table = Table::new(["INSTANCE", "PROCESS", "NODE", "CPU", "MEMORY", "DISK", "NETWORK"]);
    for series in &usage.used {
        let [cpu, memory, disk, network] = usage_cells(series);
        let (instance, process, node) =
            (series.instance.clone(), series.process.clone(), series.node.clone());
        table.add_row([instance, process, node, cpu, memory, disk, network]);
    }
    table.render()
}

/// Returns the CPU, memory, disk and network cells. Memory shows the peak over the period; the other cells
/// show the mean.
fn usage_cells(series: &UsageOf) -> [String; 4] {
    let point_count = series.points.len().max(1) as u64;
    let mean = |value: fn(&UsagePoint) -> u64| series.points.iter().map(value).sum::<u64>() / point_count;
    let peak_memory = series.points.iter().map(|p| p.memory).max().unwrap_or_default();
    [
        cpu_cores(mean(|p| p.processor)),
        text::bytes(peak_memory),
        rate(mean(|p| p.disk_read.saturating_add(p.disk_written))),
        rate(mean(|p| p.received.saturating_add(p.sent))),
    ]
}

pub(super) fn to_json(usage: &UsageHistory) -> Value {
    let point_json = |p: &UsagePoint| {
        json!({
            "time": time(Some(p.at_ms)),
            "processor_thousandths": p.processor,
            "memory_bytes": p.memory,
            "disk_read_bytes_per_second": p.disk_read,
            "disk_written_bytes_per_second": p.disk_written,
            "received_bytes_per_second": p.received,
            "sent_bytes_per_second": p.sent,
        })
    };
    let series = |series: &UsageOf| {
        json!({
            "node": series.node,
            "instance": Some(&series.instance).filter(|id| !id.is_empty()),
            "process": Some(&series.process).filter(|name| !name.is_empty()),
            "release": series.release,
            "points": series.points.iter().map(point_json).collect::<Vec<_>>(),
        })
    };
    usage.used.iter().map(series).collect()
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{UsageHistory, UsageOf, UsagePoint};

    use super::{format_table, to_json};

    #[test]
    fn formats_instance_and_node_usage() {
        let point = |cpu, memory| UsagePoint {
            processor: cpu,
            memory,
            disk_read: 500,
            received: 2_000,
            ..UsagePoint::default()
        };
        let points = vec![point(100, 84_000_000), point(300, 90_000_000)];
        let node = UsageOf { node: "n1".to_owned(), points, ..UsageOf::default() };
        let instance = UsageOf {
            instance: "i7".to_owned(),
            process: "web".to_owned(),
            release: Some(3),
            ..node.clone()
        };
        let history = |series| UsageHistory { used: vec![series], ..UsageHistory::default() };
        assert_eq!(
            format_table(&history(instance.clone())),
            "\
INSTANCE  PROCESS  NODE  CPU   MEMORY  DISK    NETWORK
i7        web      n1    0.20  90MB    500B/s  2.0kB/s"
        );
        assert_eq!(
            format_table(&history(node)),
            "NODE  CPU   MEMORY  DISK    NETWORK\nn1    0.20  90MB    500B/s  2.0kB/s"
        );
        assert_eq!(format_table(&UsageHistory::default()), "");
        let json = to_json(&history(instance));
        assert_eq!(
            (&json[0]["instance"], &json[0]["points"][1]["processor_thousandths"]),
            (&"i7".into(), &300.into())
        );
    }
}
