//! Log pages for applications and builds.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::{Path, Query};
use futures_util::stream::TryStreamExt;
use serde::Deserialize;
use temps_core::model::RELEASE_PROCESS;
use temps_core::text;
use temps_wire::proto::{
    BuildLogRequest, GetDeploymentRequest, GetSettingsRequest, Instance, LogLine, LogsRequest,
};
use temps_wire::states::{InstanceState, LogStream};
use temps_wire::wording::logs::{DEFAULT_TAIL, NO_MATCH, command};

use super::environment::load_environment;
use super::layout::Layout;
use super::period::Period;
use super::session::Session;
use super::tabs::Tabs;
use super::{PageResult, format, render};
use crate::operations::Operations;

/// Maximum number of lines shown per instance, or of matches.
const MAX_LINES: u32 = 2_000;
/// Maximum bytes shown per line and per page.
const MAX_LINE_BYTES: usize = 4 << 10;
const MAX_PAGE_BYTES: usize = 1 << 20;
/// Estimated size of a line's markup, in bytes.
const LINE_OVERHEAD_BYTES: usize = 128;

#[derive(Deserialize)]
pub(super) struct LogsQuery {
    #[serde(default)]
    process: String,
    /// Number of lines. The form submits an empty string if it is unset.
    #[serde(default)]
    lines: String,
    /// `warning`, `error` or empty.
    #[serde(default)]
    level: String,
    /// Search text.
    #[serde(default)]
    q: String,
    /// If non-empty, the log includes health check requests.
    #[serde(default)]
    checks: String,
    /// The only instance to show, such as a run of a job.
    instance: Option<u64>,
    /// Number of lines around each match.
    #[serde(default)]
    context: String,
}

impl LogsQuery {
    fn tail(&self) -> u32 {
        self.lines.parse().unwrap_or(DEFAULT_TAIL).clamp(1, MAX_LINES)
    }
}

#[derive(Template)]
#[template(path = "logs.html")]
struct EnvironmentLogsPage {
    layout: Layout,
    project: String,
    environment: String,
    processes: Vec<String>,
    query: LogsQuery,
    /// Instances on lost nodes, whose logs are unavailable.
    lost_instances: Vec<Instance>,
    excerpt: LogExcerpt,
    tabs: Tabs,
    /// Number of health check log lines that were filtered out.
    hidden_checks: usize,
    period: Period,
    request: LogsRequest,
    /// Why the period was refused.
    error: String,
    /// The end of the period of a search's earlier matches, if there are any.
    earlier: Option<String>,
    /// What the reader must know without scrolling to the end of a search.
    remarks: Vec<String>,
}

impl EnvironmentLogsPage {
    /// Returns the CLI command that prints the full log.
    fn cli_command(&self) -> String {
        // The process name comes from the URL and is untrusted.
        let process = if self.is_unknown_process() { String::new() } else { self.query.process.clone() };
        command(&LogsRequest { process, ..self.request.clone() })
    }

    /// Returns the URL that filters the log by `level`.
    fn level_url(&self, level: &str) -> String {
        self.url(level, &self.period)
    }

    fn earlier_url(&self, until: &str) -> String {
        let mut period = self.period.clone();
        until.clone_into(&mut period.until);
        self.url(&self.query.level, &period)
    }

    fn url(&self, level: &str, period: &Period) -> String {
        let LogsQuery { process, lines, q, context, instance, .. } = &self.query;
        let instance = instance.map(|id| id.to_string()).unwrap_or_default();
        period.query_with(&[
            ("process", process),
            ("level", level),
            ("q", q),
            ("context", context),
            ("lines", lines),
            ("instance", &instance),
        ])
    }

    /// Whether the selected process is missing from the latest release, for example because it was removed.
    fn is_unknown_process(&self) -> bool {
        let name = self.query.process.as_str();
        !name.is_empty() && name != RELEASE_PROCESS && self.processes.iter().all(|process| process != name)
    }
}

#[derive(Template)]
#[template(path = "build_log.html")]
struct BuildLogPage {
    layout: Layout,
    number: u64,
    has_ended: bool,
    excerpt: LogExcerpt,
    /// The error message, if the log is unavailable.
    error: String,
}

struct Line {
    wall_ms: u64,
    origin: String,
    /// `error`, `warning` or empty.
    level: String,
    text: String,
}

impl From<LogLine> for Line {
    fn from(line: LogLine) -> Self {
        let mut text =
            String::from_utf8_lossy(&line.text[..line.text.len().min(MAX_LINE_BYTES)]).into_owned();
        if is_too_long(&line) {
            // Truncation may have split a multi-byte character.
            text.truncate(text.trim_end_matches('\u{fffd}').len());
            text.push('…');
        }
        Self { wall_ms: line.wall_ms, origin: line.origin(), level: line.level, text }
    }
}

/// Whether the line is an application's access log entry for a health check. Always `false` if the health
/// check path is `/`, because visitors request that path too.
fn is_health_check(line: &LogLine, path: &str) -> bool {
    let text = String::from_utf8_lossy(&line.text);
    let mut words = text.split([' ', '\t', '"', '\'', ',']);
    path.len() > 1 && line.level.is_empty() && text.contains("GET") && words.any(|word| word == path)
}

fn is_too_long(line: &LogLine) -> bool {
    line.text.len() > MAX_LINE_BYTES
}

/// The part of a log that fits on a page.
#[derive(Default)]
struct LogExcerpt {
    lines: Vec<Line>,
    /// The number of lines from each instance or node, sorted by name.
    line_counts: Vec<(String, usize)>,
    /// The number of lines kept per instance, or `None` if no lines were dropped.
    line_limit: Option<usize>,
    has_truncated_lines: bool,
}

impl LogExcerpt {
    /// Keeps the newest lines that fit on a page, with the same limit for every instance, so that a noisy
    /// instance cannot crowd out a quiet one.
    fn from_newest_lines(lines: Vec<LogLine>, max_lines: u32) -> Self {
        let mut counts = BTreeMap::<&str, usize>::new();
        // Each line's position in its instance's log, counted from the end.
        let mut positions_from_end: Vec<usize> = lines
            .iter()
            .rev()
            .map(|line| {
                let position = counts.entry(&line.instance).or_default();
                *position += 1;
                *position
            })
            .collect();
        positions_from_end.reverse();
        let mut bytes_by_position = BTreeMap::<usize, usize>::new();
        for (line, rank) in lines.iter().zip(&positions_from_end) {
            *bytes_by_position.entry(*rank).or_default() +=
                line.text.len().min(MAX_LINE_BYTES) + LINE_OVERHEAD_BYTES;
        }
        let mut remaining_bytes = MAX_PAGE_BYTES;
        let fits_on_page = |size: &&usize| {
            let bytes_left = remaining_bytes.checked_sub(**size);
            remaining_bytes = bytes_left.unwrap_or_default();
            bytes_left.is_some()
        };
        let lines_per_instance =
            bytes_by_position.values().take(max_lines as usize).take_while(fits_on_page).count().max(1);
        let line_limit = (lines_per_instance < bytes_by_position.len()).then_some(lines_per_instance);
        let retained_lines: Vec<_> = lines
            .into_iter()
            .zip(positions_from_end)
            .filter(|(_, rank)| *rank <= lines_per_instance)
            .map(|(line, _)| line)
            .collect();
        let mut line_counts = Vec::<(String, usize)>::new();
        for origin in retained_lines
            .iter()
            .filter(|line| line.stream != LogStream::Notice.as_str())
            .map(LogLine::origin)
        {
            match line_counts.iter_mut().find(|(name, _)| *name == origin) {
                Some((_, n)) => *n += 1,
                None => line_counts.push((origin, 1)),
            }
        }
        line_counts.sort_by_key(|(origin, _)| (origin.len(), origin.clone()));
        let has_truncated_lines = retained_lines.iter().any(is_too_long);
        Self {
            lines: retained_lines.into_iter().map(Line::from).collect(),
            line_counts,
            line_limit,
            has_truncated_lines,
        }
    }

    fn count(&self, level: &str) -> usize {
        self.lines.iter().filter(|line| line.level == level).count()
    }

    /// Formats the maximum line length for display.
    fn max_line_size() -> String {
        text::bytes(MAX_LINE_BYTES as u64)
    }
}

pub(super) async fn environment_logs(
    Path((project, environment)): Path<(String, String)>,
    Query(query): Query<LogsQuery>,
    Query(period): Query<Period>,
    session: Session,
) -> PageResult {
    let context = &session.context;
    let caller = || session.caller.clone();
    let tabs = Tabs::new(&project, &environment, "logs");
    let (env, exists) = load_environment(&session, &tabs).await?;
    let processes = env.processes.into_iter().map(|p| p.name).collect();
    let is_selected = |i: &Instance| query.process.is_empty() || i.process == query.process;
    let is_lost = |i: &Instance| i.state() == Some(InstanceState::Lost);
    let lost_instances = env.instances.into_iter().filter(|i| is_lost(i) && is_selected(i)).collect();
    let resolved = period.resolve();
    let (error, (since, until)) =
        (resolved.as_ref().err().cloned().unwrap_or_default(), resolved.unwrap_or_default());
    let request = LogsRequest {
        since,
        until,
        context: query.context.parse().unwrap_or_default(),
        project: project.clone(),
        environment: environment.clone(),
        process: query.process.clone(),
        follow: false,
        tail: query.tail(),
        level: query.level.clone(),
        search: query.q.clone(),
        instance: query.instance,
        ..LogsRequest::default()
    };
    let mut lines: Vec<LogLine> = match exists && error.is_empty() {
        true => Operations::logs(context, caller(), request.clone()).await?.try_collect().await?,
        false => Vec::new(),
    };
    let mut earlier = lines.extract_if(.., |line| !line.earlier.is_empty()).last().map(|line| line.earlier);
    let total_lines = lines.len();
    if query.checks.is_empty() && query.q.is_empty() {
        let request = GetSettingsRequest { project: project.clone(), environment: environment.clone() };
        // An environment that is being removed has no settings.
        let settings =
            Operations::get_settings(context, caller(), request).await.unwrap_or_default().settings;
        let path = settings.into_iter().find(|setting| setting.key == "health.path");
        let path = path.and_then(|setting| setting.running).unwrap_or_default();
        lines.retain(|line| !is_health_check(line, &path));
    }
    let hidden_checks = total_lines - lines.len();
    let mut remarks = Vec::new();
    if request.is_search() {
        let is_general = |line: &mut LogLine| {
            line.stream == LogStream::Notice.as_str() && line.text.starts_with(b"temps: cannot read")
        };
        remarks.extend(
            lines.extract_if(.., is_general).map(|line| String::from_utf8_lossy(&line.text).into_owned()),
        );
        remarks.extend(
            (lines.is_empty() && error.is_empty() && !query.q.is_empty()).then(|| NO_MATCH.to_owned()),
        );
        earlier = drop_oldest(&mut lines).or(earlier);
    }
    let excerpt =
        LogExcerpt::from_newest_lines(lines, if request.is_search() { u32::MAX } else { query.tail() });
    let layout = Layout::new(&session, "/").await;
    render(&EnvironmentLogsPage {
        layout,
        project,
        environment,
        processes,
        query,
        lost_instances,
        excerpt,
        tabs,
        hidden_checks,
        period,
        request,
        error,
        earlier,
        remarks,
    })
}

/// Drops the oldest lines of a search that do not fit on a page. Returns the `until` that shows them.
fn drop_oldest(lines: &mut Vec<LogLine>) -> Option<String> {
    let mut bytes = 0;
    let last_dropped = lines.iter().rposition(|line| {
        bytes += line.text.len().min(MAX_LINE_BYTES) + LINE_OVERHEAD_BYTES;
        bytes > MAX_PAGE_BYTES
    })?;
    let newest_ms = lines.drain(..=last_dropped).map(|line| line.wall_ms).max()?;
    Some(temps_schedule::period::format_nanos((newest_ms + 1) * temps_logs::NANOS_PER_MS))
}

pub(super) async fn build_log(Path(number): Path<u64>, session: Session) -> PageResult {
    let context = &session.context;
    let get_request = GetDeploymentRequest { number };
    let deployment =
        Operations::get_deployment(context, session.caller.clone(), get_request).await?.deployment;
    let has_ended = deployment.is_none_or(|deployment| deployment.ended);
    // Request one extra line to detect truncation.
    let request = BuildLogRequest { deployment: number, follow: false, tail: MAX_LINES + 1 };
    let lines = match Operations::build_log(context, session.caller.clone(), request).await {
        Ok(lines) => lines.try_collect::<Vec<_>>().await,
        Err(status) => Err(status),
    };
    let (excerpt, error) = match lines {
        Ok(lines) => (LogExcerpt::from_newest_lines(lines, MAX_LINES), String::new()),
        Err(status) => (LogExcerpt::default(), status.message().to_owned()),
    };
    let layout = Layout::new(&session, "/deployments").await;
    render(&BuildLogPage { layout, number, has_ended, excerpt, error })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use temps_wire::proto::LogLine;

    use super::{LogExcerpt, MAX_LINE_BYTES, is_health_check};

    fn line(instance: &str, wall_ms: u64, text: &str) -> LogLine {
        LogLine {
            instance: instance.to_owned(),
            node: "n1".to_owned(),
            wall_ms,
            text: Bytes::copy_from_slice(text.as_bytes()),
            ..LogLine::default()
        }
    }

    #[test]
    fn noisy_instance_does_not_hide_quiet_one() {
        let mut lines = vec![line("i10", 0, "quiet")];
        lines.extend((1..=9_000).map(|at| line("i2", at, "chatty")));
        let excerpt = LogExcerpt::from_newest_lines(lines, 9_000);
        let limit = excerpt.line_limit.unwrap();
        assert!((1_000..9_000).contains(&limit), "{limit}");
        assert_eq!(excerpt.line_counts, [("i2 on n1".to_owned(), limit), ("i10 on n1".to_owned(), 1)]);
        assert_eq!((excerpt.lines[0].text.as_str(), excerpt.lines.last().unwrap().wall_ms), ("quiet", 9_000));
        assert!(!excerpt.has_truncated_lines);
    }

    #[test]
    fn line_limit_is_reported_only_when_lines_are_dropped() {
        let lines: Vec<_> = (0..5).map(|at| line("", at, "x")).collect();
        assert_eq!(LogExcerpt::from_newest_lines(lines.clone(), 5).line_limit, None);
        assert_eq!(LogExcerpt::from_newest_lines(lines, 4).line_limit, Some(4));
        let empty_excerpt = LogExcerpt::from_newest_lines(Vec::new(), 4);
        assert!(empty_excerpt.line_limit.is_none() && empty_excerpt.lines.is_empty());
    }

    #[test]
    fn distinguishes_health_checks_from_visitor_requests() {
        for (text, path, expected) in [
            ("GET /up 200 1ms", "/up", true),
            ("10.0.0.1 - - \"GET /up HTTP/1.1\" 200 2", "/up", true),
            ("GET /upload 200 1ms", "/up", false),
            ("GET / 200 1ms", "/", false),
            ("GET /up 200 1ms", "", false),
        ] {
            assert_eq!(is_health_check(&line("i1", 1, text), path), expected, "{text}");
        }
        let failed_check = LogLine { level: "error".to_owned(), ..line("i1", 1, "GET /up 500 1ms") };
        assert!(!is_health_check(&failed_check, "/up"), "failed health checks must stay visible");
    }

    #[test]
    fn truncates_long_line_at_char_boundary() {
        // The limit falls inside a multi-byte character.
        let long_text = format!("x{}", "ä".repeat(MAX_LINE_BYTES));
        let excerpt = LogExcerpt::from_newest_lines(vec![line("i1", 1, &long_text)], 9);
        assert!(excerpt.has_truncated_lines);
        assert_eq!(excerpt.lines[0].text, format!("x{}…", "ä".repeat((MAX_LINE_BYTES - 1) / 2)));
    }
}
