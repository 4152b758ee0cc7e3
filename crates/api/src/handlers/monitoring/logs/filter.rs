//! Detects the level of the lines that come straight from instances, and filters them as a search would.

use std::collections::BTreeMap;

use temps_core::model::Millis;
use temps_core::text::log_entry::OpenEntry;
use temps_core::text::log_level::LogLevel;
use temps_logs::{NANOS_PER_MS, Query};
use temps_wire::proto::LogLine;
use temps_wire::states::LogStream;

/// The number of an entry's lines that are held back in case a later one matches.
const MAX_HELD_LINES: usize = 200;

pub(super) struct LogFilter {
    min_level: LogLevel,
    /// Lowercase search text. Empty matches every line.
    search: String,
    since: Millis,
    /// For each instance, the time of the last line that a search has already returned.
    shown_until: BTreeMap<String, Millis>,
    /// The current entry of each instance and stream.
    entries: BTreeMap<(String, String), Entry>,
}

#[derive(Default)]
struct Entry {
    open: OpenEntry,
    has_text: bool,
    held: Vec<LogLine>,
}

impl LogFilter {
    pub(super) fn new(query: &Query) -> Self {
        Self {
            min_level: query.min_level,
            search: query.text.to_lowercase(),
            since: query.period.start / NANOS_PER_MS,
            shown_until: BTreeMap::new(),
            entries: BTreeMap::new(),
        }
    }

    /// Leaves out the lines that a search has returned, or has left for an earlier page.
    pub(super) fn skip_past(&mut self, lines: &[LogLine]) {
        for line in lines {
            if !line.earlier.is_empty() {
                self.since = line.wall_ms + 1;
            } else if matches!(
                LogStream::from_name(&line.stream),
                Some(LogStream::Out | LogStream::Err | LogStream::Check)
            ) {
                let until = self.shown_until.entry(line.instance.clone()).or_default();
                *until = line.wall_ms.max(*until);
            }
        }
    }

    /// Sets the line's level. If its entry matches, returns it with the entry's lines that were held back.
    pub(super) fn apply(&mut self, mut line: LogLine) -> Vec<LogLine> {
        // Never filter out notices, so that an unreadable log is not mistaken for a log without matches.
        if line.stream == LogStream::Notice.as_str() {
            return vec![line];
        }
        let entry = self.entries.entry((line.instance.clone(), line.stream.clone())).or_default();
        let (level, continues) = entry.open.push(&line.text);
        line.level = level.as_str().to_owned();
        if !continues {
            (entry.has_text, entry.held) = (self.search.is_empty(), Vec::new());
        }
        entry.has_text =
            entry.has_text || String::from_utf8_lossy(&line.text).to_lowercase().contains(&self.search);
        if entry.held.len() == MAX_HELD_LINES {
            entry.held.remove(0);
        }
        if line.wall_ms >= self.since
            && self.shown_until.get(&line.instance).is_none_or(|until| line.wall_ms > *until)
        {
            entry.held.push(line);
        }
        if entry.has_text && level >= self.min_level { std::mem::take(&mut entry.held) } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::EnvironmentId;
    use temps_core::text::log_level::LogLevel;
    use temps_logs::Query;
    use temps_wire::proto::LogLine;

    use super::LogFilter;

    #[test]
    fn a_match_passes_with_its_whole_entry() {
        let lines = [
            ("i1", "ERROR no coupons"),
            ("i2", "GET / 200"),
            ("i1", "  at Cart.total"),
            ("i1", "  at main"),
            ("i1", "WARN slow"),
            ("i2", "  indented"),
        ];
        let filter = |min_level, text: &str| {
            let query = Query { min_level, text: text.to_owned(), ..Query::new(EnvironmentId(1), 1) };
            let mut filter = LogFilter::new(&query);
            let to_line = |(instance, text): (&str, &'static str)| LogLine {
                instance: instance.to_owned(),
                text: text.into(),
                ..LogLine::default()
            };
            let passed = lines.into_iter().map(to_line).flat_map(|line| filter.apply(line));
            Vec::from_iter(passed.map(|line| String::from_utf8_lossy(&line.text).into_owned()))
        };
        let traceback = ["ERROR no coupons", "  at Cart.total", "  at main"];
        assert_eq!(filter(LogLevel::Other, "").len(), 6);
        assert_eq!(filter(LogLevel::Error, ""), traceback);
        assert_eq!(filter(LogLevel::Other, "CART"), traceback);
        assert_eq!(filter(LogLevel::Warning, "slow"), ["WARN slow"]);
        assert!(filter(LogLevel::Error, "slow").is_empty());
    }
}
