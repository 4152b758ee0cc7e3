//! The stored form of a line: `<19 digits of time> <stream><level><place> <text>`.
//!
//! The level and the place in an entry are decided when the line is written, so a search only has to find bytes.
//! The prefix has a fixed width and no letters, so few searches match it by accident.

use std::io::Write;
use std::ops::RangeInclusive;

use temps_core::model::Millis;
use temps_core::text::log_entry::OpenEntry;
use temps_core::text::log_level::LogLevel;
use temps_core::text::log_stream::LogStream;

/// A time in Unix nanoseconds. The last six digits of a line's time only number the lines of one millisecond, so
/// that a time identifies a place in a log.
pub type Nanos = u64;

pub const NANOS_PER_MS: u64 = 1_000_000;
pub(crate) const PREFIX_BYTES: usize = 24;
const TIME_BYTES: usize = 19;
const STREAMS: [LogStream; 5] =
    [LogStream::Out, LogStream::Err, LogStream::Check, LogStream::Request, LogStream::Notice];
const LEVELS: [(LogLevel, u8); 3] =
    [(LogLevel::Other, b'.'), (LogLevel::Warning, b'?'), (LogLevel::Error, b'!')];
const FIRST_LINE: u8 = b'>';
const CONTINUATION: u8 = b'+';

/// Maximum number of lines of other streams between two lines of an entry.
pub(crate) const MAX_INTERRUPTION: usize = 20;
/// A longer entry is stored as several.
const MAX_ENTRY_BYTES: usize = 64 << 10;
/// A line that follows a longer pause begins an entry, even if it is indented.
const MAX_PAUSE: Nanos = 1_000 * NANOS_PER_MS;

/// A parsed line.
#[derive(Clone, Copy)]
pub(crate) struct StoredLine<'a> {
    pub(crate) at: Nanos,
    pub(crate) stream: LogStream,
    pub(crate) level: LogLevel,
    pub(crate) is_continuation: bool,
    pub(crate) text: &'a [u8],
}

impl<'a> StoredLine<'a> {
    /// Parses a line without its newline. Returns `None` for what a crash has left of one.
    pub(crate) fn parse(line: &'a [u8]) -> Option<Self> {
        let (prefix, text) = line.split_at_checked(PREFIX_BYTES)?;
        let (time, &[b' ', stream, level, place, b' ']) = prefix.split_at(TIME_BYTES) else { return None };
        Some(Self {
            at: str::from_utf8(time).ok()?.parse().ok()?,
            stream: *STREAMS.get(usize::from(stream.checked_sub(b'1')?))?,
            level: LEVELS.iter().find(|(_, mark)| *mark == level)?.0,
            is_continuation: place == CONTINUATION,
            text,
        })
    }
}

/// Returns texts of which every line with at least this level contains one.
pub(crate) fn marks_of(min_level: LogLevel) -> Vec<String> {
    let levels = LEVELS.iter().filter(|(level, _)| *level >= min_level);
    let marks = levels.flat_map(|(_, mark)| [FIRST_LINE, CONTINUATION].map(|place| [*mark, place, b' ']));
    marks.map(|mark| String::from_utf8_lossy(&mark).into_owned()).collect()
}

/// Encoded lines, in the order of their times.
#[derive(Debug)]
pub struct Lines {
    pub(crate) bytes: Vec<u8>,
    pub(crate) period: RangeInclusive<Nanos>,
    /// Whether one of them continues an entry that earlier lines have begun.
    pub(crate) continues_entry: bool,
}

/// Encodes the lines of one log.
#[derive(Debug, Default)]
pub struct Encoder {
    lines: Option<Lines>,
    latest: Nanos,
    streams: [StreamState; STREAMS.len()],
    line_count: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct StreamState {
    entry: OpenEntry,
    entry_bytes: usize,
    level: LogLevel,
    latest: Nanos,
    /// The number of the stream's latest line among the lines of all streams.
    line_number: usize,
    is_partial: bool,
}

impl Encoder {
    /// Continues a log.
    #[must_use]
    pub fn after(checkpoint: Option<Checkpoint>) -> Self {
        Self { latest: checkpoint.map_or(0, |checkpoint| checkpoint.0), ..Self::default() }
    }

    /// Adds a line, whose text must not contain a newline. `is_complete` is false if the stream's next line is
    /// the rest of it.
    pub fn push(&mut self, at: Millis, stream: LogStream, is_complete: bool, text: &[u8]) {
        let at = at.saturating_mul(NANOS_PER_MS);
        // The times of two streams can be slightly out of order. A larger step back is a change of the clock.
        let is_set_back = self.lines.is_none() && at.saturating_add(MAX_PAUSE) < self.latest;
        let at = if is_set_back { at } else { at.max(self.latest + 1) };
        (self.latest, self.line_count) = (at, self.line_count + 1);

        let index = STREAMS.iter().position(|known| *known == stream).unwrap_or_default();
        let state = &mut self.streams[index];
        let may_continue = at.abs_diff(state.latest) <= MAX_PAUSE
            && state.line_number > 0
            && self.line_count - state.line_number <= MAX_INTERRUPTION + 1;
        if !may_continue {
            *state = StreamState::default();
        }
        let (level, continues) = if state.is_partial { (state.level, true) } else { state.entry.push(text) };
        let continues = continues && may_continue && state.entry_bytes < MAX_ENTRY_BYTES;
        let continues_earlier_lines =
            continues && self.lines.as_ref().is_none_or(|l| state.latest < *l.period.start());
        state.entry_bytes = if continues { state.entry_bytes } else { 0 } + PREFIX_BYTES + text.len();
        (state.level, state.latest, state.line_number, state.is_partial) =
            (level, at, self.line_count, !is_complete);

        let lines =
            self.lines.get_or_insert(Lines { bytes: Vec::new(), period: at..=at, continues_entry: false });
        lines.period = *lines.period.start()..=at;
        lines.continues_entry |= continues_earlier_lines;
        let mark = LEVELS.iter().find(|(known, _)| *known == level).map_or(b'.', |(_, mark)| *mark);
        // Writing to memory cannot fail.
        let _ = write!(lines.bytes, "{at:0TIME_BYTES$} {}", index + 1);
        lines.bytes.extend_from_slice(&[mark, if continues { CONTINUATION } else { FIRST_LINE }, b' ']);
        lines.bytes.extend_from_slice(text);
        lines.bytes.push(b'\n');
    }

    /// Returns the lines that were added since the last call.
    pub fn take(&mut self) -> Option<Lines> {
        self.lines.take()
    }
}

/// The last stored line of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Checkpoint(pub(crate) Nanos);

impl Checkpoint {
    #[must_use]
    pub fn time(self) -> Millis {
        self.0 / NANOS_PER_MS
    }

    /// Returns a predicate for the times of a log's lines, in their order. It is true for the lines that are stored.
    pub fn is_stored(self) -> impl FnMut(Millis) -> bool {
        let count = self.0 % NANOS_PER_MS + 1;
        let mut left = count;
        move |at| {
            if at > self.time() {
                left = 0;
            }
            let is_stored = left > 0;
            left -= u64::from(is_stored && (at == self.time() || left < count));
            is_stored
        }
    }
}
