//! Moves between the lines and the entries of a segment. A line is identified by the offset at which it begins.

use std::ops::RangeInclusive;

use grep_matcher::Matcher;
use grep_regex::RegexMatcher;
use memchr::{memchr, memchr_iter, memrchr};

use crate::line::{MAX_INTERRUPTION, PREFIX_BYTES, StoredLine};

type Located<'a> = (usize, StoredLine<'a>);

#[derive(Clone, Copy)]
pub(super) struct Text<'a>(pub(super) &'a [u8]);

impl<'a> Text<'a> {
    /// Returns the lines in which `finder` has a match, or all lines without a finder.
    pub(super) fn find_lines(self, finder: Option<&RegexMatcher>, skips_prefix: bool) -> Vec<usize> {
        let Some(finder) = finder else {
            return [0].into_iter().chain(memchr_iter(b'\n', self.0).map(|end| end + 1)).collect();
        };
        let (mut offsets, mut from) = (Vec::new(), 0);
        while from < self.0.len()
            && let Ok(Some(found)) = finder.find_at(self.0, from)
        {
            let offset = self.start_of(found.start());
            if skips_prefix && found.start() < offset + PREFIX_BYTES {
                from = (offset + PREFIX_BYTES).min(self.end_of(offset) + 1);
            } else {
                offsets.push(offset);
                from = self.end_of(found.start()) + 1;
            }
        }
        offsets
    }

    pub(super) fn line_at(self, offset: usize) -> Option<StoredLine<'a>> {
        StoredLine::parse(self.0.get(offset..self.end_of(offset))?)
    }

    /// Returns the lines from the one at `offset` to the last.
    pub(super) fn lines_from(self, offset: usize) -> impl Iterator<Item = Located<'a>> {
        let next = move |offset: &usize| Some(self.end_of(*offset) + 1).filter(|next| *next < self.0.len());
        std::iter::successors(Some(offset), next)
            .filter_map(move |offset| Some((offset, self.line_at(offset)?)))
    }

    /// Returns the lines of the entry that has the line at `offset`.
    pub(super) fn entry_around(self, offset: usize) -> Vec<Located<'a>> {
        let Some(line) = self.line_at(offset) else { return Vec::new() };
        let next_of_stream = |lines: &mut dyn Iterator<Item = Located<'a>>| {
            lines.take(MAX_INTERRUPTION + 1).find(|(_, other)| other.stream == line.stream)
        };
        let earlier = std::iter::successors(Some((offset, line)), |(offset, line)| {
            line.is_continuation.then(|| next_of_stream(&mut self.lines_before(*offset)))?
        });
        let mut entry = Vec::from_iter(earlier);
        entry.reverse();
        let mut later = self.lines_from(offset).skip(1);
        entry.extend(std::iter::from_fn(|| {
            next_of_stream(&mut later).filter(|(_, line)| line.is_continuation)
        }));
        entry
    }

    /// Returns all lines between two offsets, and `count` more on each side.
    pub(super) fn with_context(self, offsets: RangeInclusive<usize>, count: usize) -> Vec<Located<'a>> {
        let mut lines = Vec::from_iter(self.lines_before(*offsets.start()).take(count));
        lines.reverse();
        lines.extend(self.lines_from(*offsets.start()).take_while(|(offset, _)| offsets.contains(offset)));
        lines.extend(self.lines_from(*offsets.end()).skip(1).take(count));
        lines
    }

    /// Returns the lines before the one at `offset`, the nearest first.
    fn lines_before(self, offset: usize) -> impl Iterator<Item = Located<'a>> {
        let previous = move |offset: &usize| Some(self.start_of(offset.checked_sub(1)?));
        let offsets = std::iter::successors(previous(&offset), previous);
        offsets.filter_map(move |offset| Some((offset, self.line_at(offset)?)))
    }

    fn start_of(self, position: usize) -> usize {
        memrchr(b'\n', &self.0[..position]).map_or(0, |end| end + 1)
    }

    fn end_of(self, position: usize) -> usize {
        self.0
            .get(position..)
            .and_then(|rest| memchr(b'\n', rest))
            .map_or(self.0.len(), |length| position + length)
    }
}
