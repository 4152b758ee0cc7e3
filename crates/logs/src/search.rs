//! Searches an environment's logs, from the newest segment to the oldest, until the page is full.

mod text;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{Range, RangeInclusive};

use grep_matcher::Matcher;
use grep_regex::{RegexMatcher, RegexMatcherBuilder};
use serde::{Deserialize, Serialize};
use temps_core::model::{EnvironmentId, InstanceId, Millis};
use temps_core::text::log_level::LogLevel;
use temps_core::text::log_stream::LogStream;
use temps_core::text::{duration, parse::duration::format_retention};

use self::text::Text;
use crate::archive::{Archive, Kind, Mask, SharedGroup};
use crate::group::{Origin, Segment, SegmentId};
use crate::line::{self, NANOS_PER_MS, Nanos, StoredLine};
use crate::page::{Hit, Line, Page};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    pub environment: EnvironmentId,
    pub scope: Scope,
    /// `None` selects all instances.
    pub instances: Option<BTreeSet<InstanceId>>,
    /// Empty for all processes.
    pub process: String,
    /// A line of the entry must contain this text, in any case.
    pub text: String,
    pub min_level: LogLevel,
    /// The entry must begin in this period.
    pub period: Range<Nanos>,
    /// The number of lines to add before and after each entry of an instance.
    pub context: usize,
    /// The number of entries.
    pub limit: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    Everything,
    /// Only the lines about requests.
    Requests,
    /// Only what instances have printed at these times.
    During(Vec<Window>),
}

/// The time that a request has spent at an instance, if that is known, or else at any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub instance: Option<InstanceId>,
    pub period: Range<Nanos>,
}

impl Query {
    /// Returns the query for an environment's newest entries.
    #[must_use]
    pub fn new(environment: EnvironmentId, limit: usize) -> Self {
        Self {
            environment,
            scope: Scope::Everything,
            instances: None,
            process: String::new(),
            text: String::new(),
            min_level: LogLevel::Other,
            period: 0..Nanos::MAX,
            context: 0,
            limit,
        }
    }

    /// Whether the log of `origin` can have a match in `period`.
    #[must_use]
    pub fn covers(&self, origin: &Origin, period: &RangeInclusive<Nanos>) -> bool {
        let overlaps = |range: &Range<Nanos>| range.start <= *period.end() && *period.start() < range.end;
        let is_in_window = |window: &Window| {
            window.instance.is_none_or(|id| origin.instance == Some(id)) && overlaps(&window.period)
        };
        overlaps(&self.period)
            && (self.process.is_empty() || self.process == origin.process)
            && self.instances.as_ref().is_none_or(|ids| origin.instance.is_some_and(|id| ids.contains(&id)))
            && match &self.scope {
                Scope::Everything | Scope::Requests => true,
                Scope::During(windows) => windows.iter().any(is_in_window),
            }
    }

    fn kinds(&self) -> &'static [Kind] {
        match self.scope {
            Scope::Everything => &[Kind::Output, Kind::Checks, Kind::Requests],
            Scope::Requests => &[Kind::Requests],
            Scope::During(_) => &[Kind::Output],
        }
    }
}

/// A segment as it was when a search began.
pub(crate) struct Listed {
    group: SharedGroup,
    pub(crate) id: SegmentId,
    pub(crate) segment: Segment,
}

impl Listed {
    /// Reads the lines, including any that were appended since. A deleted segment has none.
    pub(crate) fn read_into(&self, buffer: &mut Vec<u8>) -> io::Result<()> {
        buffer.clear();
        let reader = self.group.lock().reader(&self.id)?;
        reader.map_or(Ok(()), |reader| reader.read_into(buffer))
    }

    /// Returns the lines in `buffer` that existed when the segment was listed.
    pub(crate) fn lines<'a>(&self, buffer: &'a [u8]) -> impl Iterator<Item = StoredLine<'a>> {
        let end = self.segment.end();
        Text(buffer).lines_from(0).map(|(_, line)| line).take_while(move |line| line.at <= end)
    }
}

impl Archive {
    /// Returns the newest matches. `mask` is applied before a line counts as a match, so that a search cannot confirm
    /// a guessed secret. The search gives up once `is_cancelled` returns true.
    ///
    /// # Errors
    /// Fails if the text is not a single line. A file that cannot be read becomes a notice.
    pub fn search(
        &self,
        query: &Query,
        mask: Mask<'_>,
        now: Millis,
        is_cancelled: &dyn Fn() -> bool,
    ) -> io::Result<Page> {
        let mut search =
            Search { query, mask, finder: finder(query)?, page: Page::default(), added_bytes: 0 };
        let mut segments = {
            // The edge's lines are added under this lock, so a search has either all of a report or none.
            let _lock = self.recent_paths.lock();
            self.list(query.environment, query.kinds(), |origin, period| query.covers(origin, period))
        };
        segments.sort_by_key(|listed| Reverse(listed.segment.end()));
        let mut buffer = Vec::new();
        for listed in &segments {
            if is_cancelled() || search.page.start.is_some_and(|start| listed.segment.end() < start) {
                break;
            }
            match listed.read_into(&mut buffer) {
                Ok(()) => search.scan(listed, Text(&buffer)),
                Err(error) => {
                    let text = format!("a file of this log cannot be read: {error}");
                    search.page.notices.push(Hit::notice(
                        listed.segment.end(),
                        listed.id.origin.clone(),
                        &text,
                    ));
                }
            }
        }
        let mut page = search.page;
        if !matches!(query.scope, Scope::During(_)) {
            let shown =
                Query { period: page.start.unwrap_or(query.period.start)..query.period.end, ..query.clone() };
            page.notices.extend(self.expiry(&shown, now).into_iter().chain(self.gaps(&shown)));
            if let Some(error) = self.errors.get(&None).or_else(|| self.errors.get(&Some(query.environment)))
            {
                let at = now.saturating_mul(NANOS_PER_MS).min(query.period.end - 1);
                page.notices.push(Hit::notice(
                    at,
                    Origin::default(),
                    &format!("some stored logs cannot be read: {error}"),
                ));
            }
        }
        Ok(page)
    }

    pub(crate) fn list(
        &self,
        environment: EnvironmentId,
        kinds: &[Kind],
        is_wanted: impl Fn(&Origin, &RangeInclusive<Nanos>) -> bool,
    ) -> Vec<Listed> {
        let mut listed = Vec::new();
        for group in kinds.iter().filter_map(|kind| self.existing(environment, *kind)) {
            let locked = group.lock();
            let wanted =
                locked.segments.iter().filter(|(id, segment)| is_wanted(&id.origin, &segment.period));
            listed.extend(wanted.map(|(id, s)| Listed {
                group: group.clone(),
                id: id.clone(),
                segment: s.clone(),
            }));
        }
        listed
    }

    /// Returns a notice if lines of the query's period were deleted.
    fn expiry(&self, query: &Query, now: Millis) -> Option<Hit> {
        let groups = query.kinds().iter().filter_map(|kind| self.existing(query.environment, *kind));
        let until = groups.filter_map(|group| group.lock().expired_until).max();
        let until = until.filter(|until| *until >= query.period.start)?;
        let text = match (until / NANOS_PER_MS).saturating_add(self.limits.keep) <= now {
            true => format!(
                "earlier lines have expired; this node keeps them for {}",
                format_retention(self.limits.keep)
            ),
            false => {
                "earlier lines were deleted, because the logs had filled their share of this node's disk"
                    .to_owned()
            }
        };
        Some(Hit::notice(until.min(query.period.end - 1), Origin::default(), &text))
    }

    /// Returns the first gap of each kind in each log, with the number of those that follow it.
    fn gaps(&self, query: &Query) -> Vec<Hit> {
        // A gap is stored at its end. Those in the edge's lines belong to no instance.
        let is_wanted = |origin: &Origin, ends: &RangeInclusive<Nanos>| match origin.instance {
            Some(_) => query.scope == Scope::Everything && query.covers(origin, &(0..=*ends.end())),
            None => query.period.start <= *ends.end(),
        };
        let (mut gaps, mut buffer) = (BTreeMap::new(), Vec::new());
        for listed in self.list(query.environment, &[Kind::Gaps], is_wanted) {
            let text = listed.read_into(&mut buffer).map_or(&[][..], |()| &buffer);
            for (start, end, text) in listed.lines(text).filter_map(parse_gap) {
                if start < query.period.end && end >= query.period.start {
                    let key = (listed.id.origin.clone(), text.to_owned());
                    let (first, last, count) = gaps.entry(key).or_insert((start, end, 0_u64));
                    (*first, *last, *count) = (start.min(*first), end.max(*last), *count + 1);
                }
            }
        }
        let to_notice = |((origin, text), (first, last, count)): ((Origin, String), (Nanos, Nanos, u64))| {
            let first = first.max(query.period.start);
            let times = if count > 1 { format!("{count} times ") } else { String::new() };
            Hit::notice(
                first,
                origin,
                &format!(
                    "{text} ({times}in the next {})",
                    duration(last.saturating_sub(first) / NANOS_PER_MS)
                ),
            )
        };
        gaps.into_iter().map(to_notice).collect()
    }
}

fn parse_gap(line: StoredLine<'_>) -> Option<(Nanos, Nanos, &str)> {
    let (start, text) = str::from_utf8(line.text).ok()?.split_once(' ')?;
    Some((start.parse::<Millis>().ok()?.saturating_mul(NANOS_PER_MS), line.at, text))
}

/// Returns the matcher that finds a line of each matching entry, or `None` if every entry matches.
fn finder(query: &Query) -> io::Result<Option<RegexMatcher>> {
    let patterns = match (query.text.as_str(), query.min_level) {
        ("", LogLevel::Other) => return Ok(None),
        ("", level) => line::marks_of(level),
        (text, _) => vec![text.to_owned()],
    };
    let mut builder = RegexMatcherBuilder::new();
    builder.fixed_strings(true).case_insensitive(true).line_terminator(Some(b'\n'));
    builder.build_many(&patterns).map(Some).map_err(io::Error::other)
}

struct Search<'a> {
    query: &'a Query,
    mask: Mask<'a>,
    finder: Option<RegexMatcher>,
    page: Page,
    added_bytes: usize,
}

impl Search<'_> {
    fn scan(&mut self, listed: &Listed, text: Text<'_>) {
        let (query, origin) = (self.query, &listed.id.origin);
        let skips_prefix = !query.text.is_empty();
        let mut seen = BTreeSet::new();
        for offset in text.find_lines(self.finder.as_ref(), skips_prefix).into_iter().rev() {
            let Some(line) = text.line_at(offset).filter(|line| line.at <= listed.segment.end()) else {
                continue;
            };
            if line.at < self.page.start.unwrap_or(query.period.start) {
                break;
            }
            if seen.contains(&offset) || !line.is_continuation && !query.covers(origin, &(line.at..=line.at))
            {
                continue;
            }
            let entry = text.entry_around(offset);
            seen.retain(|later| *later < offset);
            seen.extend(entry.iter().map(|(offset, _)| *offset));
            let Some(&(first, StoredLine { at, .. })) = entry.first() else { continue };
            let is_match = query.covers(origin, &(at..=at))
                && entry.iter().any(|(_, line)| line.level >= query.min_level)
                && entry.iter().any(|(_, line)| self.has_text(line));
            if is_match {
                let last = entry.last().map_or(first, |(offset, _)| *offset);
                let lines = if query.context == 0 || line.stream == LogStream::Request {
                    entry
                } else {
                    text.with_context(first..=last, query.context)
                };
                self.add(at, origin, lines.into_iter().map(|(_, line)| line));
            }
        }
        self.page.keep_newest(query.limit);
    }

    fn has_text(&self, line: &StoredLine<'_>) -> bool {
        let finder = self.finder.as_ref().filter(|_| !self.query.text.is_empty());
        finder.is_none_or(|finder| {
            [line.text, &(self.mask)(line.text)].iter().all(|t| finder.is_match(t) == Ok(true))
        })
    }

    fn add<'l>(&mut self, at: Nanos, origin: &Origin, lines: impl Iterator<Item = StoredLine<'l>>) {
        let to_line =
            |StoredLine { at, stream, level, text, .. }| Line { at, stream, level, text: (self.mask)(text) };
        let hit =
            Hit { at, node: Default::default(), origin: origin.clone(), lines: lines.map(to_line).collect() };
        self.added_bytes += hit.bytes();
        self.page.hits.push(hit);
        if self.page.is_overfull(self.query.limit, self.added_bytes) {
            self.page.keep_newest(self.query.limit);
            self.added_bytes = 0;
        }
    }
}
