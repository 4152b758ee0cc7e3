//! Matches paths against patterns in the syntax of `.gitignore`.

use std::borrow::Cow;

use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

/// Maximum number of patterns with wildcards in a file. It bounds memory, because each may become a regular
/// expression.
const MAX_WILDCARD_PATTERNS: usize = 5_000;

/// The patterns of one file. The last one that matches a path decides.
#[derive(Debug)]
pub(super) struct Patterns {
    matcher: Gitignore,
    lines: Vec<String>,
}

/// Distinguishes directories from other entries, because a pattern with a trailing `/` matches only
/// directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PathKind {
    Directory,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    Sensitive,
    Insensitive,
}

/// The effect of the pattern that matches a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PatternMatch {
    Excluded,
    /// The pattern starts with `!`.
    Included,
}

#[derive(Debug, thiserror::Error)]
#[error("it has too many patterns with wildcards")]
pub(super) struct TooManyPatterns;

impl Patterns {
    /// Compiles the lines. Like Git, skips those that are malformed.
    pub(super) fn new(lines: Vec<String>, case: Case) -> Result<Self, TooManyPatterns> {
        if lines.iter().filter(|line| line.contains(['*', '?', '['])).count() > MAX_WILDCARD_PATTERNS {
            return Err(TooManyPatterns);
        }
        let mut builder = builder();
        let _ = builder.case_insensitive(case == Case::Insensitive);
        for line in &lines {
            let _ = builder.add_line(None, &escape_braces(line));
        }
        Ok(Self { matcher: builder.build().map_err(|_| TooManyPatterns)?, lines })
    }

    /// Matches only `path` itself, not its parents. The path is relative to the directory of the patterns.
    pub(super) fn find_match(&self, path: &str, kind: PathKind) -> Option<PatternMatch> {
        match self.matcher.matched(path, kind == PathKind::Directory) {
            Match::None => None,
            Match::Ignore(_) => Some(PatternMatch::Excluded),
            Match::Whitelist(_) => Some(PatternMatch::Included),
        }
    }

    /// Returns the patterns that exclude something and that no later `!` cancels.
    pub(super) fn exclusions(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().map(|line| line.trim_end()).filter(|line| {
            !line.starts_with(['!', '#'])
                && self.find_match(line.trim_matches('/'), PathKind::Directory)
                    == Some(PatternMatch::Excluded)
        })
    }

    /// Returns the patterns that start with `!`, without that character.
    pub(super) fn exceptions(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().filter_map(|line| line.strip_prefix('!'))
    }
}

/// Splits a file into lines. Invalid UTF-8 becomes U+FFFD, as it does in the paths that are matched.
pub(super) fn split_lines(text: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(text);
    let separator = if text.contains('\n') { '\n' } else { '\r' };
    text.split(separator).map(|line| line.strip_suffix('\r').unwrap_or(line).to_owned()).collect()
}

/// Returns why a pattern is malformed, if it is.
pub(super) fn syntax_error(line: &str) -> Option<String> {
    builder().add_line(None, &escape_braces(line)).err().map(|error| match error {
        ignore::Error::Glob { err, .. } => err,
        other => other.to_string(),
    })
}

fn builder() -> GitignoreBuilder {
    let mut builder = GitignoreBuilder::new(".");
    builder.allow_unclosed_class(false);
    builder
}

/// Braces are ordinary characters in Git, but the matcher would read `{a,b}` as alternatives.
fn escape_braces(line: &str) -> Cow<'_, str> {
    if !line.contains(['{', '}']) {
        return line.into();
    }
    let (mut escaped, mut follows_backslash) = (String::new(), false);
    for c in line.chars() {
        if matches!(c, '{' | '}') && !follows_backslash {
            escaped.push('\\');
        }
        escaped.push(c);
        follows_backslash = c == '\\' && !follows_backslash;
    }
    escaped.into()
}
