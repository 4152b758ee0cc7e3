//! Detects the level of each log line and filters lines by level and search text.

use std::collections::BTreeMap;

use temps_core::text::log_level::LogLevel;
use temps_wire::proto::{LogLine, LogsRequest};
use temps_wire::states::LogStream;
use tonic::Status;

use crate::result::ApiResult;

/// Filters log lines by level and search text. Keeps state to handle multi-line entries.
pub(crate) struct LogFilter {
    min_level: LogLevel,
    /// Lowercase search text. Empty matches every line.
    search: String,
    /// Level of the previous line for each instance and stream. Continuation lines inherit this level.
    last_levels: BTreeMap<(String, String), LogLevel>,
}

impl LogFilter {
    /// # Errors
    /// `INVALID_ARGUMENT` if the level is unknown.
    pub(crate) fn from_request(request: &LogsRequest) -> ApiResult<Self> {
        let min_level = LogLevel::from_name(&request.level).ok_or_else(|| {
            Status::invalid_argument(format!(
                "unknown level {:?}; use `warning` or `error`, or omit the level",
                request.level
            ))
        })?;
        Ok(Self { min_level, search: request.search.to_lowercase(), last_levels: BTreeMap::new() })
    }

    pub(crate) fn matches_all(&self) -> bool {
        self.min_level == LogLevel::Other && self.search.is_empty()
    }

    /// Detects and sets the line's log level. Returns the line if it matches the filter.
    pub(crate) fn apply(&mut self, mut line: LogLine) -> Option<LogLine> {
        let source = (line.instance.clone(), line.stream.clone());
        let last_level = self.last_levels.entry(source).or_default();
        let level = LogLevel::detect_after(*last_level, &line.text);
        *last_level = level;
        line.level = level.as_str().to_owned();
        let matches_search = || {
            self.search.is_empty()
                || String::from_utf8_lossy(&line.text).to_lowercase().contains(&self.search)
        };
        // Never filter out notices from Temps, so that an unreadable log is not mistaken for a log without
        // matches.
        let is_notice = line.stream == LogStream::Notice.as_str();
        (is_notice || level >= self.min_level && matches_search()).then_some(line)
    }

    /// Filters `lines` and keeps the last `limit` matches of each instance. Temps's own notices and health
    /// check lines do not count towards `limit`.
    pub(crate) fn last_matches(&mut self, lines: Vec<LogLine>, limit: u32) -> Vec<LogLine> {
        let mut lines: Vec<_> = lines.into_iter().filter_map(|line| self.apply(line)).collect();
        let mut counts = BTreeMap::<String, u32>::new();
        let mut keep_mask: Vec<_> = lines
            .iter()
            .rev()
            .map(|line| {
                if matches!(LogStream::from_name(&line.stream), Some(LogStream::Check | LogStream::Notice)) {
                    return true;
                }
                let n = counts.entry(line.instance.clone()).or_default();
                *n = n.saturating_add(1);
                *n <= limit
            })
            .collect();
        lines.retain(|_| keep_mask.pop().unwrap_or_default());
        lines
    }
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{LogLine, LogsRequest};

    use super::LogFilter;

    fn line(instance: &str, text: &str) -> LogLine {
        LogLine { instance: instance.to_owned(), text: text.as_bytes().to_vec().into(), ..LogLine::default() }
    }

    #[test]
    fn filters_lines_by_level_and_text() {
        let lines = || {
            vec![
                line("i1", "ERROR no coupons"),
                line("i2", "GET / 200"),
                line("i1", "  at Cart.total"),
                line("i1", "WARN slow"),
                line("i2", "  indented"),
                line("i1", "Error: again"),
            ]
        };
        let filter = |level: &str, search: &str, limit| {
            let (level, search) = (level.to_owned(), search.to_owned());
            let request = LogsRequest { level, search, ..LogsRequest::default() };
            let lines = LogFilter::from_request(&request).unwrap().last_matches(lines(), limit);
            let text = |line: &LogLine| String::from_utf8_lossy(&line.text).into_owned();
            lines.iter().map(text).collect::<Vec<_>>()
        };
        assert_eq!(filter("", "", 10).len(), 6);
        assert_eq!(filter("error", "", 10), ["ERROR no coupons", "  at Cart.total", "Error: again"]);
        assert_eq!(
            filter("warning", "", 2),
            ["WARN slow", "Error: again"],
            "keeps the last matches of each instance"
        );
        assert_eq!(filter("", "CART", 10), ["  at Cart.total"]);
        assert_eq!(filter("", "", 1), ["  indented", "Error: again"]);
        let invalid_request = LogsRequest { level: "loud".to_owned(), ..LogsRequest::default() };
        assert!(LogFilter::from_request(&invalid_request).is_err());
    }
}
