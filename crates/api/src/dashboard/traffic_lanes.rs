//! Charts of request traffic over time.

use temps_core::model::Phase;
use temps_core::text;
use temps_wire::proto::{Deployment, GetHistoryResponse, HistoryPoint, HistoryTraffic, ReleaseMetrics};
use temps_wire::wording::responses::{failed_share, total_failed};

use super::canvas::{DataTable, Lane, Readout, TimeAxis};
use super::format::{optional_duration, per_second, thousands, whole_seconds};
use super::plot::{Plot, Sample, VALUE_SCALE, escape_html};

const MAX_TABLE_ROWS: usize = 12;

/// Traffic data that compares a new release with the previous ones.
pub(super) struct ReleaseTraffic<'a> {
    pub(super) history: &'a GetHistoryResponse,
    /// The release being deployed. All other releases count as old.
    pub(super) new_release: u64,
    pub(super) old_release: Option<u64>,
    /// Whether the summary values show current values instead of totals for the whole range.
    pub(super) in_progress: bool,
}

fn scaled_rate(n: u64, point: &HistoryPoint) -> u64 {
    n.saturating_mul(VALUE_SCALE) / point.seconds.max(1)
}

fn format_latency(thousandths: u64) -> String {
    match thousandths / VALUE_SCALE {
        ms @ 0..1_000 => format!("{ms} ms"),
        ms => text::duration(ms),
    }
}

impl ReleaseTraffic<'_> {
    /// Returns `(time, value of the old releases, value of the new release)` for each data point.
    fn series(&self, value: impl Fn(&HistoryPoint, bool) -> u64) -> Vec<(u64, u64, u64)> {
        self.history.points.iter().map(|p| (p.at_ms, value(p, false), value(p, true))).collect()
    }

    fn request_rate(&self, point: &HistoryPoint, is_new: bool) -> u64 {
        let matching_releases = point.releases.iter().filter(|r| (r.release == self.new_release) == is_new);
        scaled_rate(matching_releases.map(|r| r.requests).sum(), point)
    }

    fn in_flight(&self, point: &HistoryPoint, is_new: bool) -> u64 {
        let matching_releases = point.in_flight.iter().filter(|r| (r.release == self.new_release) == is_new);
        matching_releases.map(|r| r.most).fold(0, u64::saturating_add).saturating_mul(VALUE_SCALE)
    }

    fn p95_series(&self, is_new: bool) -> Vec<Sample> {
        let to_sample =
            |p: &HistoryPoint| Some((p.at_ms, self.max_p95(p, is_new)?.saturating_mul(VALUE_SCALE)));
        self.history.points.iter().filter_map(to_sample).collect()
    }

    fn max_p95(&self, point: &HistoryPoint, is_new: bool) -> Option<u64> {
        let matching_releases = point.releases.iter().filter(|r| (r.release == self.new_release) == is_new);
        matching_releases.filter_map(|r| r.p95_ms).max()
    }

    fn release_name(&self, is_new: bool) -> String {
        match (is_new, self.old_release) {
            (true, _) => format!("r{}", self.new_release),
            (false, Some(old)) => format!("r{old}"),
            (false, None) => "others".to_owned(),
        }
    }

    /// Returns the summary values of the new and the old release, in that order.
    fn readouts(&self, value: impl Fn(bool) -> Option<String>) -> Vec<Readout> {
        let readout = |is_new| {
            let legend_class = if is_new { "new" } else { "old" };
            Some(Readout {
                legend_class,
                name: self.release_name(is_new),
                value: value(is_new)?,
                ..Readout::default()
            })
        };
        [true, false].into_iter().filter_map(readout).collect()
    }

    fn last_value(values: &[(u64, u64, u64)], is_new: bool) -> Option<u64> {
        let (_, old, new) = values.last()?;
        Some(if is_new { *new } else { *old })
    }

    fn totals(&self, is_new: bool) -> Vec<ReleaseMetrics> {
        self.history.releases.iter().filter(|r| (r.release == self.new_release) == is_new).copied().collect()
    }

    /// Draws the new release's area stacked on top of the old release's area.
    fn stacked_areas(plot: &Plot, values: &[(u64, u64, u64)]) -> String {
        let sum = |old: u64, new: u64| old.saturating_add(new);
        let old_area: Vec<_> = values.iter().map(|(at, old_area, _)| (*at, 0, *old_area)).collect();
        let new_area: Vec<_> = values.iter().map(|(at, old, new)| (*at, *old, sum(*old, *new))).collect();
        let outline = |is_new: bool| -> Vec<Sample> {
            let non_zero_values =
                values.iter().filter(|(_, old, new)| if is_new { *new > 0 } else { *old > 0 });
            non_zero_values.map(|(at, old, new)| (*at, if is_new { sum(*old, *new) } else { *old })).collect()
        };
        plot.stretched_svg(
            &[
                plot.area(&old_area, "old"),
                plot.area(&new_area, "new"),
                plot.line(&outline(false), "edge"),
                plot.line(&outline(true), "edge-new"),
            ]
            .concat(),
        )
    }

    /// Returns all traffic charts. Empty if there is no data.
    pub(super) fn lanes(&self, axis: &TimeAxis) -> Vec<Lane> {
        let (step_ms, span) = (self.history.step_ms, axis.span);
        if self.history.points.is_empty() {
            return Vec::new();
        }
        let max_total = |values: &[(u64, u64, u64)]| {
            values.iter().map(|(_, old, new)| old.saturating_add(*new)).max().unwrap_or_default()
        };
        let requests = self.series(|point, is_new| self.request_rate(point, is_new));
        let plot = Plot::new(span, 104, max_total(&requests).max(VALUE_SCALE), step_ms);
        let svg = plot.grid(2, per_second)
            + &Self::stacked_areas(&plot, &requests)
            + &self.area_labels(&plot, &requests);
        let readouts = self.readouts(|is_new| {
            if self.in_progress {
                return Some(per_second(Self::last_value(&requests, is_new)?));
            }
            Some(thousands(self.totals(is_new).iter().map(|r| r.requests).sum::<u64>()))
        });
        let mut lanes = vec![chart_lane(axis, "Requests", 104, readouts, &svg)];

        let error_rates: Vec<_> = self
            .history
            .points
            .iter()
            .map(|p| (p.at_ms, scaled_rate(p.releases.iter().map(|r| failed_share(r).count).sum(), p)))
            .collect();
        let error_count = |r: &ReleaseMetrics| (format!("r{}", r.release), failed_share(r).count);
        let errors_by_release: Vec<_> = self.history.releases.iter().map(error_count).collect();
        lanes.push(errors_lane(axis, step_ms, &error_rates, errors_by_release));

        let (old_p95, new_p95) = (self.p95_series(false), self.p95_series(true));
        let max_latency = old_p95.iter().chain(&new_p95).map(|(_, value)| *value).max().unwrap_or_default();
        let plot = Plot::new(span, 72, max_latency.max(10 * VALUE_SCALE), step_ms);
        let lines = plot.stretched_svg(&(plot.line(&old_p95, "old") + &plot.line(&new_p95, "new")));
        let readouts = self.readouts(|is_new| {
            let latest_sample = if is_new { new_p95.last() } else { old_p95.last() };
            let overall_p95 = self.totals(is_new).iter().filter_map(|r| r.p95_ms).max();
            if self.in_progress {
                latest_sample.map(|(_, ms)| format_latency(*ms))
            } else {
                overall_p95.map(|ms| format_latency(ms.saturating_mul(VALUE_SCALE)))
            }
        });
        lanes.push(chart_lane(axis, "p95 latency", 72, readouts, &(plot.grid(1, format_latency) + &lines)));

        let in_flight_series = self.series(|point, is_new| self.in_flight(point, is_new));
        let plot = Plot::new(span, 58, max_total(&in_flight_series).max(2 * VALUE_SCALE), step_ms);
        let readouts = self.readouts(|is_new| {
            Some((Self::last_value(&in_flight_series, is_new)? / VALUE_SCALE).to_string())
        });
        let svg =
            plot.grid(1, |n| (n / VALUE_SCALE).to_string()) + &Self::stacked_areas(&plot, &in_flight_series);
        lanes.push(chart_lane(axis, "Open requests", 58, readouts, &svg));
        lanes
    }

    /// Labels each release's area, if the area is tall enough.
    fn area_labels(&self, plot: &Plot, values: &[(u64, u64, u64)]) -> String {
        let mut svg = String::new();
        let label_position = |is_new: bool| {
            let is_tall_enough =
                |(_, old, new): &&(u64, u64, u64)| (if is_new { *new } else { *old }) * 4 > plot.y_max;
            let candidates: Vec<_> = values.iter().filter(is_tall_enough).collect();
            let (at, old, new) = candidates.get(if is_new {
                candidates.len() * 4 / 5
            } else {
                (candidates.len() / 8).max(usize::from(candidates.len() > 1))
            })?;
            Some((*at, if is_new { old + new / 2 } else { old / 2 }))
        };
        for is_new in [false, true] {
            if let Some((at, value)) = label_position(is_new) {
                let y = plot.height - (plot.height - 14) * value.min(plot.y_max) / plot.y_max.max(1);
                svg.push_str(&format!(
                    "<text class=\"in\" x=\"{}\" y=\"{}\" text-anchor=\"middle\">{}</text>",
                    plot.span.x_percent(at),
                    y + 4,
                    escape_html(&self.release_name(is_new))
                ));
            }
        }
        svg
    }

    /// Returns the chart's data as a table.
    pub(super) fn table(&self, start: u64) -> DataTable {
        let [new_name, old_name] = [true, false].map(|is_new| self.release_name(is_new));
        let headers = vec![
            "From".to_owned(),
            format!("{new_name} requests/s"),
            format!("{old_name} requests/s"),
            "Errors".to_owned(),
            format!("{new_name} p95"),
            format!("{old_name} p95"),
            format!("{new_name} open"),
            format!("{old_name} open"),
        ];
        let points_per_row = self.history.points.len().div_ceil(MAX_TABLE_ROWS).max(1);
        let to_row = |chunk: &[HistoryPoint]| {
            let mean_rate = |is_new| {
                let sum: u64 = chunk.iter().map(|p| self.request_rate(p, is_new)).sum();
                per_second(sum / chunk.len() as u64)
            };
            let max_p95 = |is_new: bool| {
                optional_duration(&chunk.iter().filter_map(|point| self.max_p95(point, is_new)).max())
            };
            let max_in_flight = |is_new| {
                (chunk.iter().map(|p| self.in_flight(p, is_new)).max().unwrap_or_default() / VALUE_SCALE)
                    .to_string()
            };
            let error_count: u64 =
                chunk.iter().flat_map(|p| &p.releases).map(|r| failed_share(r).count).sum();
            let at_ms = chunk.first().map(|p| p.at_ms).unwrap_or_default();
            vec![
                format_offset(start, at_ms),
                mean_rate(true),
                mean_rate(false),
                error_count.to_string(),
                max_p95(true),
                max_p95(false),
                max_in_flight(true),
                max_in_flight(false),
            ]
        };
        let rows = self.history.points.chunks(points_per_row).map(to_row).collect();
        DataTable { caption: "Traffic", headers, rows }
    }
}

/// Formats a time relative to `start`, with a minus sign if it is earlier.
pub(super) fn format_offset(start: u64, at_ms: u64) -> String {
    match at_ms.checked_sub(start) {
        Some(offset) => whole_seconds(offset),
        None => format!("−{}", whole_seconds(start - at_ms)),
    }
}

pub(super) fn chart_lane(
    axis: &TimeAxis,
    name: &str,
    height: u64,
    readouts: Vec<Readout>,
    svg: &str,
) -> Lane {
    let summary: Vec<_> =
        readouts.iter().map(|summary| format!("{} {}", summary.name, summary.value)).collect();
    let summary = if summary.is_empty() { "no data".to_owned() } else { summary.join(", ") };
    Lane { readouts, ..axis.lane("chart", name, height, format!("{name}: {}", summary.trim()), svg) }
}

/// Returns the chart of failed requests. If no request failed, the chart shows only a green line.
fn errors_lane(
    axis: &TimeAxis,
    step_ms: u64,
    errors: &[Sample],
    errors_by_release: Vec<(String, u64)>,
) -> Lane {
    let max_rate = errors.iter().map(|(_, value)| *value).max().unwrap_or_default();
    if max_rate == 0 {
        let line = format!(
            "<line class=\"none\" x1=\"0\" x2=\"{}\" y1=\"24\" y2=\"24\"/>",
            axis.span.x_percent(axis.span.now)
        );
        let readout = Readout { value: "0".to_owned(), tone: "good", ..Readout::default() };
        return chart_lane(axis, "Errors", 34, vec![readout], &line);
    }
    let plot = Plot::new(axis.span, 56, max_rate.max(VALUE_SCALE), step_ms);
    let readouts = errors_by_release.into_iter().filter(|(_, n)| *n > 0).map(|(name, n)| Readout {
        name: if name.is_empty() { name } else { format!("{name}:") },
        value: thousands(n),
        tone: "bad",
        ..Readout::default()
    });
    chart_lane(axis, "Errors", 56, readouts.collect(), &(plot.grid(1, per_second) + &plot.columns(errors)))
}

/// Returns an environment's request, error and latency charts.
pub(super) fn environment_lanes(axis: &TimeAxis, history: &GetHistoryResponse) -> Vec<Lane> {
    let (points, step_ms) = (&history.points, history.step_ms);
    let rate_series = |value: fn(&HistoryTraffic) -> u64| -> Vec<Sample> {
        let to_sample = |p: &HistoryPoint| Some((p.at_ms, scaled_rate(value(p.traffic.as_ref()?), p)));
        points.iter().filter_map(to_sample).collect()
    };
    let requests = rate_series(|t| t.requests);
    let max_rate = requests.iter().map(|(_, value)| *value).max().unwrap_or_default();
    let plot = Plot::new(axis.span, 110, max_rate.max(VALUE_SCALE), step_ms);
    let area: Vec<_> = requests.iter().map(|(at, value)| (*at, 0, *value)).collect();
    let svg = plot.stretched_svg(&(plot.area(&area, "all") + &plot.line(&requests, "all")));
    let rate_readouts = latest_readouts(&[("", &requests)], per_second);
    let mut lanes =
        vec![chart_lane(axis, "Requests", 110, rate_readouts, &(plot.grid(2, per_second) + &svg))];

    let total = history.total.unwrap_or_default();
    let error_rates = rate_series(total_failed);
    lanes.push(errors_lane(axis, step_ms, &error_rates, vec![(String::new(), total_failed(&total))]));

    let latency_series = |percentile: fn(&ReleaseMetrics) -> Option<u64>| -> Vec<Sample> {
        let to_sample = |p: &HistoryPoint| {
            Some((p.at_ms, p.releases.iter().filter_map(percentile).max()?.saturating_mul(VALUE_SCALE)))
        };
        points.iter().filter_map(to_sample).collect()
    };
    let (p95, p50) = (latency_series(|r| r.p95_ms), latency_series(|r| r.p50_ms));
    let max_latency = p95.iter().map(|(_, value)| *value).max().unwrap_or_default();
    let plot = Plot::new(axis.span, 86, max_latency.max(10 * VALUE_SCALE), step_ms);
    let lines = plot.stretched_svg(&(plot.line(&p95, "all") + &plot.line(&p50, "thin")));
    let readouts = latest_readouts(&[("p95", &p95), ("p50", &p50)], format_latency);
    lanes.push(chart_lane(axis, "Latency", 86, readouts, &(plot.grid(2, format_latency) + &lines)));
    lanes
}

/// Returns an environment's traffic as a table.
pub(super) fn environment_table(
    history: &GetHistoryResponse,
    format_time: impl Fn(u64) -> String,
) -> DataTable {
    let points_per_row = history.points.len().div_ceil(MAX_TABLE_ROWS).max(1);
    let to_row = |chunk: &[HistoryPoint]| {
        let traffic_points: Vec<_> = chunk.iter().filter_map(|p| Some((p, p.traffic.as_ref()?))).collect();
        let rates = traffic_points.iter().map(|(p, t)| scaled_rate(t.requests, p));
        let error_count: u64 = traffic_points.iter().map(|(_, t)| total_failed(t)).sum();
        let max_latency = |percentile: fn(&ReleaseMetrics) -> Option<u64>| {
            optional_duration(&chunk.iter().flat_map(|p| &p.releases).filter_map(percentile).max())
        };
        vec![
            format_time(chunk.first().map(|p| p.at_ms).unwrap_or_default()),
            per_second(rates.sum::<u64>() / traffic_points.len().max(1) as u64),
            error_count.to_string(),
            max_latency(|r| r.p95_ms),
            max_latency(|r| r.p50_ms),
        ]
    };
    DataTable {
        caption: "Traffic",
        headers: ["From", "Requests/s", "Errors", "p95", "p50"].map(str::to_owned).into(),
        rows: history.points.chunks(points_per_row).map(to_row).collect(),
    }
}

/// Returns a chart with a bar for each period in which a release was live. Rolled-back releases get red bars.
/// `deployments` is ordered newest first.
pub(super) fn live_releases_lane(axis: &TimeAxis, deployments: &[Deployment]) -> Option<Lane> {
    let span = axis.span;
    let release_starts = release_starts(deployments);
    release_starts.first()?;
    let mut svg = String::new();
    let mut descriptions = Vec::new();
    let mut draw_bar = |from: u64, to: u64, class: &str, release: u64, status: &str| {
        if to <= span.from || from >= span.to {
            return;
        }
        let fill_attribute = if class == "failing" { " fill=\"url(#failing)\"" } else { "" };
        svg.push_str(&format!(
            "<rect class=\"{class}\"{fill_attribute} x=\"{}\" y=\"2\" width=\"{}\" height=\"20\" rx=\"2.5\"><title>r{release} {status}</title></rect>",
            span.x_percent(from),
            span.width_percent(from, to, 40)
        ));
        if class == "old" && span.x_thousandths(to) - span.x_thousandths(from) > 50 {
            let x = span.x_thousandths(from) + 8;
            svg.push_str(&format!(
                "<text class=\"in\" x=\"{}.{}%\" y=\"16\">r{release}</text>",
                x / 10,
                x % 10
            ));
        }
        descriptions.push(format!("r{release} {status}"));
    };
    for (index, (from, release)) in release_starts.iter().enumerate() {
        let end_ms = release_starts.get(index + 1).map_or(span.to, |(next, _)| *next);
        draw_bar(*from, end_ms, "old", *release, "was live");
    }
    for d in deployments.iter().rev().filter(|d| d.phase() == Some(Phase::RolledBack)) {
        draw_bar(d.created_ms, d.ended_ms.unwrap_or(span.to), "failing", d.release, "was rolled back");
    }
    Some(axis.lane("chart ribbon", "Live", 34, descriptions.join(", "), &svg))
}

/// Returns when each release went live, oldest first. Nothing is known of the time before the oldest deployment.
fn release_starts(deployments: &[Deployment]) -> Vec<(u64, u64)> {
    let first = deployments.last().and_then(|d| Some((d.created_ms, d.from_release?)));
    let later = deployments.iter().rev().filter_map(|d| {
        let live_at = d.live_after_ms.map(|delay| d.created_ms + delay);
        match d.phase()? {
            Phase::Succeeded => Some((live_at.into_iter().chain(d.ended_ms).min()?, d.release)),
            // A deployment that fails after its release went live leaves that release in place.
            Phase::Watching | Phase::Failed => Some((live_at?, d.release)),
            _ => None,
        }
    });
    first.into_iter().chain(later).collect()
}

/// Returns a readout with the latest value of each named series that has one.
pub(super) fn latest_readouts(series: &[(&str, &[Sample])], format_value: fn(u64) -> String) -> Vec<Readout> {
    let readouts = series.iter().filter_map(|(name, values)| {
        Some(Readout {
            name: (*name).to_owned(),
            value: format_value(values.last()?.1),
            ..Readout::default()
        })
    });
    readouts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_release_is_live_before_the_oldest_known_deployment() {
        let deployment = |release: u64, phase: &str, live_after_ms| Deployment {
            release,
            from_release: Some(release - 1),
            phase: phase.to_owned(),
            created_ms: release * 1_000,
            ended_ms: Some(release * 1_000 + 500),
            live_after_ms,
            ..Deployment::default()
        };
        let deployments = [
            deployment(9, "rolled_back", Some(100)),
            deployment(8, "failed", Some(100)),
            deployment(7, "succeeded", Some(100)),
            deployment(6, "succeeded", None),
        ];
        assert_eq!(release_starts(&deployments), [(6_000, 5), (6_500, 6), (7_100, 7), (8_100, 8)]);
    }
}
