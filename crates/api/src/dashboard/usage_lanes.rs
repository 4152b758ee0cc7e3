//! Charts of the resource usage of instances or nodes.

use std::collections::BTreeMap;

use temps_core::text;
use temps_wire::proto::{UsageHistory, UsageOf, UsagePoint};
use temps_wire::wording::usage::{cpu_cores, rate};

use super::canvas::{DataTable, Lane, TimeAxis};
use super::plot::{Plot, Sample, VALUE_SCALE};
use super::traffic_lanes::{chart_lane, latest_readouts};

/// Formats the latest CPU and memory usage of the first series that matches `filter`.
pub(super) fn current_usage(usage: &UsageHistory, filter: impl Fn(&UsageOf) -> bool) -> Option<String> {
    let point = usage.used.iter().find(|series| filter(series))?.points.last()?;
    Some(format!("{} CPU, {}", cpu_cores(point.processor), text::bytes(point.memory)))
}

/// Returns charts of the total resource usage of all series that match `filter`. Empty if there is no data.
pub(super) fn lanes(axis: &TimeAxis, usage: &UsageHistory, filter: impl Fn(&UsageOf) -> bool) -> Vec<Lane> {
    let points: Vec<_> =
        usage.used.iter().filter(|series| filter(series)).flat_map(|series| &series.points).collect();
    if points.is_empty() {
        return Vec::new();
    }
    let sum_by_time = |value: fn(&UsagePoint) -> u64| -> Vec<Sample> {
        let mut totals = BTreeMap::<u64, u64>::new();
        for point in &points {
            let sum = totals.entry(point.at_ms).or_default();
            *sum = sum.saturating_add(value(point));
        }
        totals.into_iter().collect()
    };
    let build_lane = |name: &str,
                      min_y_max: u64,
                      format_value: fn(u64) -> String,
                      lines: [(&'static str, Vec<Sample>); 2]| {
        let max_value =
            lines.iter().flat_map(|(_, values)| values).map(|(_, value)| *value).max().unwrap_or_default();
        let plot = Plot::new(axis.span, 64, max_value.max(min_y_max), usage.step_ms);
        let [(first_name, first), (second_name, second)] = &lines;
        let area: Vec<_> = first.iter().map(|(at, value)| (*at, 0, *value)).collect();
        let paths = plot.area(&area, "all") + &plot.line(first, "all") + &plot.line(second, "thin");
        let readouts = latest_readouts(&[(first_name, first), (second_name, second)], format_value);
        chart_lane(axis, name, 64, readouts, &(plot.grid(1, format_value) + &plot.stretched_svg(&paths)))
    };
    let empty_series = || ("", Vec::new());
    let mut lanes = vec![
        build_lane("CPU", VALUE_SCALE / 10, cpu_cores, [("", sum_by_time(|p| p.processor)), empty_series()]),
        build_lane("Memory", 1_000_000, text::bytes, [("", sum_by_time(|p| p.memory)), empty_series()]),
        build_lane(
            "Disk",
            1_000,
            rate,
            [("written", sum_by_time(|p| p.disk_written)), ("read", sum_by_time(|p| p.disk_read))],
        ),
    ];
    // Network usage is not available for applications that run as plain processes.
    if points.iter().any(|p| p.sent > 0 || p.received > 0) {
        let lines = [("sent", sum_by_time(|p| p.sent)), ("received", sum_by_time(|p| p.received))];
        lanes.push(build_lane("Network", 1_000, rate, lines));
    }
    lanes
}

/// Returns a table with the latest sample of each series that matches `filter`.
pub(super) fn table(
    usage: &UsageHistory,
    filter: impl Fn(&UsageOf) -> bool,
    format_time: impl Fn(u64) -> String,
) -> Option<DataTable> {
    let to_row = |series: &UsageOf| {
        let point = series.points.last()?;
        let name = if series.instance.is_empty() {
            series.node.clone()
        } else {
            format!("{} on {}", series.instance, series.node)
        };
        let disk_rate = point.disk_read.saturating_add(point.disk_written);
        let network_rate = point.received.saturating_add(point.sent);
        let cells =
            [cpu_cores(point.processor), text::bytes(point.memory), rate(disk_rate), rate(network_rate)];
        Some([name, format_time(point.at_ms)].into_iter().chain(cells).collect())
    };
    let rows: Vec<_> = usage.used.iter().filter(|series| filter(series)).filter_map(to_row).collect();
    let headers = ["", "At", "CPU", "Memory", "Disk", "Network"].map(str::to_owned).into();
    (!rows.is_empty()).then_some(DataTable { caption: "Load", headers, rows })
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{UsageHistory, UsageOf, UsagePoint};

    use super::super::canvas::TimeAxis;
    use super::super::plot::Span;
    use super::{current_usage, lanes, table};

    #[test]
    fn chart_sums_instances_and_table_lists_each() {
        let point =
            |at_ms, cpu| UsagePoint { at_ms, processor: cpu, memory: 2_000_000, ..UsagePoint::default() };
        let series = |id: &str, cpu| UsageOf {
            instance: id.to_owned(),
            points: vec![point(0, 10), point(10_000, cpu)],
            ..UsageOf::default()
        };
        let usage = UsageHistory {
            step_ms: 10_000,
            used: vec![series("i1", 120), series("i2", 1_300)],
            ..UsageHistory::default()
        };
        let axis = TimeAxis { span: Span { from: 0, to: 20_000, now: 20_000 }, markers: Vec::new() };
        let all_lanes = lanes(&axis, &usage, |_| true);
        let descriptions: Vec<_> = all_lanes.iter().map(|lane| lane.description.as_str()).collect();
        assert_eq!(descriptions[..2], ["CPU: 1.42", "Memory: 4.0MB"]);
        assert_eq!(
            current_usage(&usage, |series| series.instance == "i1").as_deref(),
            Some("0.12 CPU, 2.0MB")
        );
        assert_eq!((all_lanes.len(), lanes(&axis, &usage, |_| false).len()), (3, 0));
        let rows = table(&usage, |_| true, |at| at.to_string()).unwrap().rows;
        assert_eq!(rows[0], ["i1 on ", "10000", "0.12", "2.0MB", "0B/s", "0B/s"]);
    }
}
