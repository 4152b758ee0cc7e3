//! Regular expressions for the detection rules. Each pattern is compiled on first use.
//!
//! Matching takes linear time. Classes such as `\w` cover only ASCII, which makes them quick to compile.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use regex::bytes::{Captures, Regex, RegexBuilder};

/// Maximum number of matches to return for one text.
const MAX_MATCHES: usize = 1_000;
/// The fixed number of bytes that each search deducts from the search budget, on top of its text's length.
const BYTES_PER_SEARCH: u64 = 256;

thread_local! {
    static REMAINING_BYTES: Cell<u64> = const { Cell::new(u64::MAX) };
}

pub(crate) type Pattern = &'static str;

#[derive(Clone, Debug)]
pub(crate) struct Match<'a> {
    pub(crate) range: Range<usize>,
    /// The first three capture groups. A group that did not match is empty.
    pub(crate) groups: [&'a str; 3],
}

/// Runs `work` with a search budget: its pattern searches may scan `bytes` of text in total. Once the budget
/// is used up, every search fails immediately, and this function returns `None`.
pub(crate) fn within_budget<T>(bytes: u64, work: impl FnOnce() -> T) -> Option<T> {
    REMAINING_BYTES.set(bytes);
    let result = work();
    (REMAINING_BYTES.replace(u64::MAX) > 0).then_some(result)
}

pub(crate) fn is_match(pattern: Pattern, text: &str) -> bool {
    spend(text) && compiled(pattern).is_match(text.as_bytes())
}

pub(crate) fn find<'a>(pattern: Pattern, text: &'a str) -> Option<Match<'a>> {
    let regex = spend(text).then(|| compiled(pattern))?;
    regex.captures(text.as_bytes()).map(|captures| to_match(text, &captures))
}

/// Returns the first group of the first match.
pub(crate) fn capture(pattern: Pattern, text: &str) -> Option<&str> {
    find(pattern, text).map(|found| found.groups[0])
}

pub(crate) fn find_all<'a>(pattern: Pattern, text: &'a str) -> Vec<Match<'a>> {
    let Some(regex) = spend(text).then(|| compiled(pattern)) else { return Vec::new() };
    regex.captures_iter(text.as_bytes()).take(MAX_MATCHES).map(|captures| to_match(text, &captures)).collect()
}

/// Returns the first group of each match.
pub(crate) fn capture_all(pattern: Pattern, text: &str) -> Vec<&str> {
    find_all(pattern, text).into_iter().map(|found| found.groups[0]).collect()
}

/// Returns the value of the first row whose pattern matches.
pub(crate) fn look_up<T: Copy>(table: &[(Pattern, T)], text: &str) -> Option<T> {
    table.iter().find(|(pattern, _)| is_match(pattern, text)).map(|(_, value)| *value)
}

/// Charges a search of `text` to the budget, and returns whether the search may run.
fn spend(text: &str) -> bool {
    REMAINING_BYTES.set(REMAINING_BYTES.get().saturating_sub(text.len() as u64 + BYTES_PER_SEARCH));
    REMAINING_BYTES.get() > 0
}

fn to_match<'a>(text: &'a str, captures: &Captures<'_>) -> Match<'a> {
    // Widen the range to character boundaries, because a byte class can match part of a multi-byte character.
    let range = |index| {
        let bytes = captures.get(index).map_or(0..0, |group| group.range());
        text.floor_char_boundary(bytes.start)..text.ceil_char_boundary(bytes.end)
    };
    Match { range: range(0), groups: [1, 2, 3].map(|index| &text[range(index)]) }
}

fn compiled(pattern: Pattern) -> Rc<Regex> {
    thread_local! {
        static CACHE: RefCell<BTreeMap<Pattern, Rc<Regex>>> = RefCell::default();
    }
    let compile =
        || Rc::new(RegexBuilder::new(pattern).unicode(false).build().expect("the pattern is valid"));
    CACHE.with_borrow_mut(|cache| Rc::clone(cache.entry(pattern).or_insert_with(compile)))
}
