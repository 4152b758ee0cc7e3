//! `temps metrics`: requests, errors and response times over time.

mod json;

use std::collections::BTreeSet;
use std::time::Duration;

use temps_core::model::{DAY, HOUR};
use temps_core::text;
use temps_schedule::period::format_nanos;
use temps_wire::client::{Api, ClientError};
use temps_wire::proto::{
    GetHistoryRequest, GetHistoryResponse, GetPathsRequest, GetPathsResponse, GetUsageRequest, HistoryPoint,
    LogsRequest, UsageHistory,
};
use temps_wire::reference::Reference;
use temps_wire::wording::logs::DEFAULT_TAIL;
use temps_wire::wording::responses::{describe_failures, failed_share, total_failed};

use super::period::Period;
use super::traffic::{format_tenths, warn_missing_metrics};
use super::{paths, traffic, usage};

use crate::commands::{Console, parse_duration};
use crate::exit::{Code, Failure};

use crate::screen::{OutputOptions, Table, Tone, escape};
use crate::settings::Target;
use crate::timeline;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Metrics are kept for two hours at 1s resolution, for a day at 10s, and for 30 days at 5m. The IN FLIGHT column is the peak number of concurrent requests; 0 means that a release had instances but no requests. With --step 1s, that column shows one release draining while another takes over. Percentiles are upper bounds. CPU is the average over the whole period, MEMORY is the peak; both are left out for a period that has ended. The paths with the most time and the most failed requests come last. For a single deployment, see \
    `temps deployments metrics`.\n\n\
    Examples:\n  temps metrics -p my-app\n  temps metrics -p my-app --since 10m --step 1s\n  temps metrics --since 7d --json\n  temps metrics --all"
)]
pub struct MetricsArgs {
    /// Start of the period, such as 2h, 'yesterday 14:00' or a date; by default one hour before its end
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// End of the period; by default now
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only count this release's requests in the tables of paths; such as r12, or its commit
    #[arg(long, value_name = "RELEASE", value_parser = Reference::parse_release)]
    release: Option<Reference>,
    /// Time covered by each row, in whole seconds; the default gives at most 60 rows
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    step: Option<Duration>,
    /// Show the last hour's requests for all environments and nodes, and node resource usage
    #[arg(long, conflicts_with_all = ["since", "until", "release", "step"])]
    all: bool,
    #[command(flatten)]
    target: Target,
}

/// Maximum number of rows when `--step` is not given.
const MAX_DEFAULT_ROWS: u64 = 60;
/// Candidate step sizes when `--step` is not given.
const DEFAULT_STEPS_MS: [u64; 9] =
    [1_000, 10_000, 60_000, 300_000, 900_000, 3_600_000, 10_800_000, 43_200_000, 86_400_000];
/// Width of the longest bar, in characters.
const MAX_BAR_WIDTH: u64 = 24;

pub(in crate::commands) async fn run(console: &mut Console, args: MetricsArgs) -> Result<Code, Failure> {
    if args.all {
        return traffic::run(console).await;
    }
    let to_millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let period = Period::parse(args.since.as_deref(), args.until.as_deref(), &console.screen.options.zone)?;
    let (since_ms, to_ms) = (period.length_ms().unwrap_or(HOUR), period.end_ms());
    if since_ms == 0 {
        return Err(Failure::usage("--since must be greater than 0").help("for example: 10m, 6h or 7d"));
    }
    let step_ms = args.step.map_or_else(|| default_step(since_ms), to_millis);
    if step_ms == 0 || !step_ms.is_multiple_of(1_000) {
        return Err(
            Failure::usage("--step must be a whole number of seconds").help("for example: 1s, 10s or 5m")
        );
    }
    let (project, environment) = console.announce(&args.target)?;
    let request =
        GetHistoryRequest { project, environment, since_ms, to_ms, step_ms, ..GetHistoryRequest::default() };
    let (project, environment) = (&request.project, &request.environment);
    let usage_request = GetUsageRequest {
        project: project.clone(),
        environment: environment.clone(),
        since_ms,
        ..GetUsageRequest::default()
    };
    let paths_request = GetPathsRequest {
        project: project.clone(),
        environment: environment.clone(),
        since: period.since(),
        until: period.until(),
        release: console.release_number(args.release.as_ref(), (project, environment)).await?,
    };
    let client = console.client()?;
    let usage = async {
        if to_ms.is_some() {
            Ok(UsageHistory::default())
        } else {
            client.send(&usage_request, Api::get_usage).await
        }
    };
    let (history, usage, paths) = tokio::join!(
        client.send(&request, Api::get_history),
        usage,
        client.send(&paths_request, Api::get_paths)
    );
    let (mut history, usage) = (history?, usage?);
    let paths = match paths {
        Err(ClientError::Unsupported { .. }) if args.release.is_none() => GetPathsResponse::default(),
        result => result?,
    };
    for missing in &paths.missing {
        if history.missing.iter().all(|known| known.node != missing.node) {
            history.missing.push(missing.clone());
        }
    }
    if console.screen.is_json() {
        let mut output_json = json::to_json(project, environment, &history);
        output_json["usage"] = usage::to_json(&usage);
        output_json["paths"] = paths::to_json(&paths);
        console.screen.print_json(&output_json)?;
        return Ok(Code::Success);
    }
    let text = render(&format!("{project} ({environment})"), &history, &console.screen.options);
    console.screen.print(&text)?;
    let logs = LogsRequest {
        project: project.clone(),
        environment: environment.clone(),
        since: args.since.map(|_| format_nanos(paths.from_ms * 1_000_000)).unwrap_or_default(),
        until: args.until.map(|_| format_nanos(paths.to_ms * 1_000_000)).unwrap_or_default(),
        tail: DEFAULT_TAIL,
        ..LogsRequest::default()
    };
    for section in [usage::format_table(&usage)].into_iter().chain(paths::render(
        &paths,
        logs,
        &console.screen.options.zone,
    )) {
        if !section.is_empty() {
            console.screen.print(&format!("\n{section}"))?;
        }
    }
    if history.step_ms > step_ms {
        let resolution = text::duration(history.step_ms);
        console.screen.note(&format!("Metrics for this period are only stored at {resolution} resolution."));
    }
    warn_missing_metrics(console, &history.missing);
    Ok(Code::Success)
}

/// Returns the shortest step that yields at most `MAX_DEFAULT_ROWS` rows.
fn default_step(since_ms: u64) -> u64 {
    let preset_step = DEFAULT_STEPS_MS.into_iter().find(|step| since_ms.div_ceil(*step) <= MAX_DEFAULT_ROWS);
    preset_step.unwrap_or_else(|| since_ms.div_ceil(MAX_DEFAULT_ROWS).next_multiple_of(DAY))
}

fn render(title: &str, h: &GetHistoryResponse, options: &OutputOptions) -> String {
    let total = h.total.unwrap_or_default();
    let range_text = text::duration(h.to_ms.saturating_sub(h.from_ms));
    let step = text::duration(h.step_ms);
    let mut lines = vec![
        format!("{}, {range_text} in steps of {step}", escape(title)),
        format!(
            "{} requests; {}",
            total.requests,
            describe_failures([
                total.app_errors,
                total.reset,
                total.refused,
                total.cut,
                total.shed,
                total.unanswered,
                total.overloaded
            ])
        ),
        String::new(),
    ];
    // Time ranges of at least one day show dates as well as times.
    let format_time = |at: u64| match h.to_ms.saturating_sub(h.from_ms) {
        0..DAY => timeline::time_of_day(at, &options.zone),
        _ => timeline::format_date(at, &options.zone),
    };
    // Interleave gaps and deployment events with the rows, in time order.
    let (rows, row_starts) = render_rows(h, options.is_tty.stdout, &format_time);
    let mut annotations = data_gaps(h)
        .chain(h.markers.iter().map(|m| {
            let text =
                options.stdout_colours.paint(Tone::Strong, &format!("#{} {}", m.deployment, escape(&m.text)));
            (m.at_ms, text)
        }))
        .collect::<Vec<_>>();
    annotations.sort_by_key(|(at, _)| *at);
    let mut annotations = annotations.into_iter().peekable();
    let mut push_annotations_until = |lines: &mut Vec<String>, until: u64| {
        while let Some((at, text)) = annotations.next_if(|(at, _)| *at < until) {
            lines.push(format!("{}  {text}", format_time(at)));
        }
    };
    let mut table_lines = rows.lines();
    lines.extend(table_lines.next().map(str::to_owned));
    for (row, start) in table_lines.zip(row_starts) {
        if let Some(start) = start {
            push_annotations_until(&mut lines, start);
        }
        lines.push(row.to_owned());
    }
    push_annotations_until(&mut lines, u64::MAX);
    lines.join("\n")
}

/// Renders the table. Also returns one entry per row: the start time if the row begins a time step, otherwise
/// `None`.
fn render_rows(
    h: &GetHistoryResponse,
    show_bars: bool,
    format_time: &dyn Fn(u64) -> String,
) -> (String, Vec<Option<u64>>) {
    let heading = if show_bars { "# REQUESTS, ! FAILED" } else { "" };
    let mut table = Table::new([
        "TIME",
        "REQUESTS",
        "PER SECOND",
        "FAILED",
        "RELEASE",
        "SERVED",
        "ERRORS",
        "IN FLIGHT",
        "P50",
        "P95",
        "P99",
        heading,
    ]);
    let max_rate = h.points.iter().map(request_rate).max().unwrap_or_default();
    let mut row_starts = Vec::new();
    for p in &h.points {
        let (totals, bar) = traffic_cells(p, max_rate);
        let cells = p.traffic.map(|_| totals).unwrap_or_default();
        let bar = if show_bars && p.traffic.is_some() { bar } else { String::new() };
        let mut leading_cells = Some((format_time(p.at_ms), cells, bar));
        for release_cells in release_rows(p) {
            let is_first = leading_cells.is_some();
            let (time, [requests, rate, failed], bar) = leading_cells.take().unwrap_or_default();
            let [release, served, errors, in_flight, p50, p95, p99] = release_cells;
            table.add_row([
                time, requests, rate, failed, release, served, errors, in_flight, p50, p95, p99, bar,
            ]);
            row_starts.push(is_first.then_some(p.at_ms));
        }
    }
    (table.render(), row_starts)
}

/// Returns the table cells (request count, rate, failure count) and the bar for one time step.
fn traffic_cells(p: &HistoryPoint, max_rate: u64) -> ([String; 3], String) {
    let traffic = p.traffic.unwrap_or_default();
    let cells =
        [traffic.requests.to_string(), format_tenths(request_rate(p)), total_failed(&traffic).to_string()];
    (cells, render_bar(request_rate(p), max_rate, total_failed(&traffic), traffic.requests))
}

/// Returns one row for each release that had requests or instances in a time step, or one empty row if no
/// release did. The columns are release number, requests, errors, in-flight requests and latency percentiles.
fn release_rows(p: &HistoryPoint) -> Vec<[String; 7]> {
    let active_releases = p.releases.iter().map(|r| r.release);
    let releases: BTreeSet<u64> = active_releases.chain(p.in_flight.iter().map(|r| r.release)).collect();
    let to_row = |number: &u64| {
        let release = p.releases.iter().find(|r| r.release == *number).copied();
        let stats = release.unwrap_or_default();
        let in_flight = p.in_flight.iter().find(|r| r.release == *number);
        let time = |time: Option<u64>| time.map(text::duration).unwrap_or_default();
        [
            format!("r{number}"),
            stats.requests.to_string(),
            failed_share(&stats).count.to_string(),
            in_flight.map(|r| r.most.to_string()).unwrap_or_default(),
            time(stats.p50_ms),
            time(stats.p95_ms),
            time(stats.p99_ms),
        ]
    };
    if releases.is_empty() { vec![Default::default()] } else { releases.iter().map(to_row).collect() }
}

/// Returns the request rate in tenths of a request per second.
fn request_rate(p: &HistoryPoint) -> u64 {
    let requests = p.traffic.unwrap_or_default().requests;
    requests.saturating_mul(10) / p.seconds.max(1)
}

/// Draws a bar scaled to `max_rate`. Failed requests are drawn at the end of the bar and get at least one
/// character.
fn render_bar(rate: u64, max_rate: u64, failed: u64, requests: u64) -> String {
    let scale = |n: u64, width: u64, total: u64| {
        let scaled_width = u128::from(n) * u128::from(width) / u128::from(total.max(1));
        u64::try_from(scaled_width).unwrap_or(MAX_BAR_WIDTH).min(width).max(u64::from(n > 0))
    };
    let bar_width = scale(rate, MAX_BAR_WIDTH, max_rate).max(u64::from(requests > 0 || failed > 0));
    let failed_width = if failed > 0 { scale(failed, bar_width, requests).max(1) } else { 0 };
    let n = |n: u64| usize::try_from(n).unwrap_or_default();
    format!("{}{}", "#".repeat(n(bar_width.saturating_sub(failed_width))), "!".repeat(n(failed_width)))
}

/// Returns the start time and label of each period without data.
fn data_gaps(h: &GetHistoryResponse) -> impl Iterator<Item = (u64, String)> {
    let step = h.step_ms.max(1);
    let gap_starts =
        std::iter::once(h.from_ms).chain(h.points.iter().map(move |p| p.at_ms.saturating_add(step)));
    let gap_ends = h.points.iter().map(|p| p.at_ms).chain([h.to_ms]);
    let to_gap = |(from, to): (u64, u64)| {
        (to > from).then(|| (from, format!("no data for {}", text::duration(to - from))))
    };
    gap_starts.zip(gap_ends).filter_map(to_gap)
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{
        GetHistoryResponse, HistoryInFlight, HistoryMarker, HistoryPoint, HistoryTraffic, ReleaseMetrics,
    };

    use super::{MAX_BAR_WIDTH, default_step, render, render_bar};
    use crate::screen::{OutputOptions, TtyFlags};

    /// 14:31:00, in milliseconds since midnight.
    const START_MS: u64 = 52_260_000;

    fn point(minute: u64, requests: u64, app_errors: u64, releases: &[(u64, u64)]) -> HistoryPoint {
        let release = |(release, requests): &(u64, u64)| ReleaseMetrics {
            release: *release,
            requests: *requests,
            p50_ms: Some(5),
            p95_ms: Some(30),
            p99_ms: Some(1_500),
            ..ReleaseMetrics::default()
        };
        HistoryPoint {
            at_ms: START_MS + minute * 60_000,
            seconds: 60,
            traffic: Some(HistoryTraffic { requests, app_errors, ..HistoryTraffic::default() }),
            releases: releases.iter().map(release).collect(),
            ..HistoryPoint::default()
        }
    }

    fn sample_history() -> GetHistoryResponse {
        let marker = |seconds: u64, text: &str| HistoryMarker {
            at_ms: START_MS + seconds * 1_000,
            deployment: 42,
            text: text.to_owned(),
            ..HistoryMarker::default()
        };
        GetHistoryResponse {
            from_ms: START_MS - 120_000,
            to_ms: START_MS + 360_000,
            step_ms: 60_000,
            points: vec![
                point(0, 600, 0, &[(3, 600)]),
                point(1, 1_200, 1, &[(3, 1_000), (4, 200)]),
                point(4, 0, 0, &[]),
                point(5, 3, 3, &[(4, 3)]),
            ],
            total: Some(HistoryTraffic { requests: 1_803, app_errors: 4, ..HistoryTraffic::default() }),
            markers: vec![marker(70, "Traffic shifting\x1b"), marker(400, "Deployment complete.")],
            ..GetHistoryResponse::default()
        }
    }

    #[test]
    fn renders_table_with_gaps_and_events() {
        assert_eq!(
            render("my-app (production)", &sample_history(), &OutputOptions::default()),
            "\
my-app (production), 8m in steps of 1m
1803 requests; 4 5xx from the application, 0 reset by the application, 0 refused, 0 cut off, 0 with no instance available

TIME      REQUESTS  PER SECOND  FAILED  RELEASE  SERVED  ERRORS  IN FLIGHT  P50  P95   P99
14:29:00  no data for 2m
14:31:00  600       10.0        0       r3       600     0                  5ms  30ms  1.5s
14:32:00  1200      20.0        1       r3       1000    0                  5ms  30ms  1.5s
                                        r4       200     0                  5ms  30ms  1.5s
14:32:10  #42 Traffic shifting\\x1b
14:33:00  no data for 2m
14:35:00  0         0.0         0
14:36:00  3         0.0         3       r4       3       0                  5ms  30ms  1.5s
14:37:40  #42 Deployment complete."
        );
    }

    #[test]
    fn shows_in_flight_requests_while_release_drains() {
        let second = |second: u64, traffic: Option<u64>, releases: &[(u64, u64)], peaks: &[(u64, u64)]| {
            let in_flight = |(release, most): &(u64, u64)| HistoryInFlight { release: *release, most: *most };
            let traffic = traffic.map(|n| HistoryTraffic { requests: n, ..HistoryTraffic::default() });
            HistoryPoint {
                at_ms: START_MS + second * 1_000,
                seconds: 1,
                traffic,
                in_flight: peaks.iter().map(in_flight).collect(),
                ..point(0, 0, 0, releases)
            }
        };
        let history = GetHistoryResponse {
            from_ms: START_MS,
            to_ms: START_MS + 5_000,
            step_ms: 1_000,
            points: vec![
                second(0, Some(20), &[(3, 20)], &[(3, 12)]),
                second(1, Some(17), &[(4, 17)], &[(3, 9), (4, 2)]),
                second(2, Some(0), &[], &[(3, 3), (4, 2)]),
                second(3, Some(0), &[], &[(3, 0), (4, 0)]),
                second(4, None, &[], &[(4, 0)]),
            ],
            ..GetHistoryResponse::default()
        };
        let text = render("my-app", &history, &OutputOptions::default());
        assert_eq!(
            text.split_once("\n\n").unwrap().1,
            "\
TIME      REQUESTS  PER SECOND  FAILED  RELEASE  SERVED  ERRORS  IN FLIGHT  P50  P95   P99
14:31:00  20        20.0        0       r3       20      0       12         5ms  30ms  1.5s
14:31:01  17        17.0        0       r3       0       0       9
                                        r4       17      0       2          5ms  30ms  1.5s
14:31:02  0         0.0         0       r3       0       0       3
                                        r4       0       0       2
14:31:03  0         0.0         0       r3       0       0       0
                                        r4       0       0       0
14:31:04                                r4       0       0       0"
        );
    }

    #[test]
    fn draws_bars_on_terminals_and_marks_failures() {
        let is_tty = TtyFlags { stdout: true, ..TtyFlags::default() };
        let text = render("my-app", &sample_history(), &OutputOptions { is_tty, ..OutputOptions::default() });
        let assert_row_ends = |start: &str, end: &str| {
            let line = text.lines().find(|line| line.starts_with(start)).unwrap();
            assert!(line.ends_with(end), "{line}");
        };
        assert_row_ends("14:31:00", &format!("  {}", "#".repeat(12)));
        assert_row_ends("14:32:00", &format!("  {}!", "#".repeat(23)));
        assert_row_ends("14:35:00", "0.0         0");
        assert_row_ends("14:36:00", "  !");
        assert!(render_bar(u64::MAX, u64::MAX, u64::MAX, u64::MAX).len() as u64 <= MAX_BAR_WIDTH);
        assert_eq!(render_bar(0, 0, 0, 0), "");
        assert_eq!(render_bar(1, 1_000_000, 0, 1), "#");
        assert_eq!(render_bar(10, 10, 5, 10), format!("{}{}", "#".repeat(12), "!".repeat(12)));
    }

    #[test]
    fn default_step_limits_row_count() {
        for (since, step) in [
            (1_000, 1_000),
            (60_000, 1_000),
            (61_000, 10_000),
            (3_600_000, 60_000),
            (86_400_000, 3_600_000),
            (30 * 86_400_000, 43_200_000),
            (365 * 86_400_000, 7 * 86_400_000),
        ] {
            assert_eq!(default_step(since), step, "{since} ms");
        }
    }
}
