//! Errors in `temps.toml`, rendered with their line and column.

use std::fmt::Write as _;
use std::ops::Range;
use std::path::PathBuf;

use temps_core::text::escape::escape;

pub(super) const MAX_SHOWN: usize = 50;
/// How much of a long line is shown on each side of a problem, in bytes.
const CONTEXT_BYTES: usize = 200;

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("there is no {}", path.display())]
    Missing { path: PathBuf },
    #[error("cannot read {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    /// The file is invalid.
    #[error("{text}")]
    Problems {
        path: PathBuf,
        /// All problems with their source lines, rendered for the user.
        text: String,
    },
}

/// A single validation error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Byte range of the offending text, or `None` if a required item is missing.
    pub span: Option<Range<usize>>,
    pub message: String,
    /// A suggested fix.
    pub help: Option<String>,
}

impl Problem {
    pub(super) fn new(span: Option<Range<usize>>, message: impl Into<String>) -> Self {
        Self { span, message: message.into(), help: None }
    }

    pub(super) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Returns the problem's byte offset, for sorting. Problems without a span sort last.
    pub(super) fn sort_key(&self) -> usize {
        self.span.as_ref().map_or(usize::MAX, |span| span.start)
    }
}

/// Renders the problems with their source lines and carets.
pub(super) fn render(name: &str, source: &str, problems: &[Problem]) -> String {
    let mut blocks: Vec<String> =
        problems.iter().take(MAX_SHOWN).map(|problem| render_problem(name, source, problem)).collect();
    if problems.len() > MAX_SHOWN {
        blocks.push(format!("{name}: only the first {MAX_SHOWN} problems are shown"));
    }
    blocks.join("\n\n")
}

fn render_problem(name: &str, source: &str, problem: &Problem) -> String {
    let mut out = String::new();
    let message = escape(&problem.message);
    let result = match &problem.span {
        None => write!(out, "{name}: {message}"),
        Some(span) => {
            let location = Location::from_span(source, span);
            let gutter = " ".repeat(location.line.to_string().len());
            write!(
                out,
                "{name}:{}:{}: {message}\n{gutter} |\n{} | {}\n{gutter} | {}{}",
                location.line,
                location.column,
                location.line,
                location.text,
                " ".repeat(location.indent),
                "^".repeat(location.width),
            )
        }
    };
    result.expect("writing to a String cannot fail");
    if let Some(help) = &problem.help {
        for (index, line) in help.lines().enumerate() {
            let marker = if index == 0 { "=" } else { " " };
            write!(out, "\n  {marker} {}", escape(line)).expect("writing to a String cannot fail");
        }
    }
    out
}

struct Location {
    line: usize,
    /// 1-based column, in characters.
    column: usize,
    text: String,
    /// Number of displayed columns before the caret.
    indent: usize,
    width: usize,
}

impl Location {
    fn from_span(source: &str, span: &Range<usize>) -> Self {
        let start = source.floor_char_boundary(span.start);
        let text_before = &source[..start];
        let line_start = text_before.rfind('\n').map_or(0, |index| index + 1);
        let line_end = source[start..].find('\n').map_or(source.len(), |index| start + index);
        let end = source.floor_char_boundary(span.end.max(start)).clamp(start, line_end);
        let to_printable = |text: &str| escape(text.trim_end_matches('\r')).replace('\t', " ");
        let line = &source[line_start..line_end];
        let redact_from = line.find('=').filter(|_| defines_variables(text_before, line));
        let (line, end) = match redact_from {
            // The line may hold a secret value, and the error message may end up in a build log.
            Some(equals_index) => (
                format!("{}= ***", &line[..equals_index]),
                end.min(source.floor_char_boundary(start.max(line_start + equals_index + 5))),
            ),
            None => (line.to_owned(), end),
        };
        let from = source.floor_char_boundary(start.saturating_sub(CONTEXT_BYTES).max(line_start));
        let to = source.floor_char_boundary(start + CONTEXT_BYTES);
        let [first, last] = [from, to].map(|offset| line.floor_char_boundary(offset - line_start));
        Self {
            line: text_before.matches('\n').count() + 1,
            column: source[line_start..start].chars().count() + 1,
            text: to_printable(&line[first..last]),
            indent: to_printable(&source[from..start]).chars().count(),
            width: to_printable(&source[start..end.min(to)]).chars().count().max(1),
        }
    }
}

/// Guesses, without parsing, whether a line defines environment variables.
fn defines_variables(text_before: &str, line: &str) -> bool {
    let section = text_before.lines().rev().map(str::trim).find(|line| line.starts_with('['));
    let in_env_section = section.is_some_and(|name| {
        let name = name.trim_start_matches('[').split(']').next().unwrap_or_default();
        name.rsplit('.').next().is_some_and(|last| last.trim() == "env")
    });
    let key = line.split('=').next().unwrap_or_default();
    !line.trim_start().starts_with('[') && (in_env_section || key.split('.').any(|part| part.trim() == "env"))
}
