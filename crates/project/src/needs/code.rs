//! Extracts the text around a position in source code. The code is not parsed, so the results are
//! approximate, but the functions work for any programming language.

use crate::detect::split_path;
use crate::pattern::{capture, find_all, is_match};

/// Maximum number of bytes to scan in each direction for the start or end of a statement.
const MAX_STATEMENT_BYTES: usize = 400;
/// Maximum number of bytes to scan in each direction for the start or end of a block.
const MAX_BLOCK_BYTES: usize = 8_000;

/// Returns the text from the start of the statement up to `position`.
pub(super) fn before(code: &str, position: usize) -> &str {
    let text = &code[code.floor_char_boundary(position.saturating_sub(MAX_STATEMENT_BYTES))..position];
    let line_start =
        text.rmatch_indices('\n').find(|(index, _)| !text[..*index].ends_with(['(', '[', '=', '\\', '|']));
    &text[line_start.map_or(0, |(index, _)| index + 1)..]
}

/// Returns the text from `position` to the end of its statement.
pub(super) fn statement(code: &str, position: usize) -> &str {
    let text = &code[position..code.floor_char_boundary(position + MAX_STATEMENT_BYTES)];
    let mut depth = 0;
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => depth -= 1,
            b'\n' if depth <= 0 => {
                let (line, rest) = text.split_at(index);
                if !line.ends_with(['\\', '|', '?', '=']) && !is_match(r"^\s*(\.\w|[|?:]|or )", rest) {
                    return line;
                }
            }
            _ => {}
        }
    }
    text
}

/// Truncates an expression at its first unmatched closing bracket.
pub(super) fn until_enclosing_bracket(expression: &str) -> &str {
    let mut depth = 0;
    let end = find_all(r#""[^"\n]*"|'[^'\n]*'|[()\[\]{}]"#, expression).into_iter().find(|found| {
        match &expression[found.range.clone()] {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
        depth < 0
    });
    end.map_or(expression, |found| &expression[..found.range.start])
}

/// Returns the first line of each block around `position`, innermost first. Blocks are recognized by
/// indentation.
pub(super) fn enclosing_blocks(code: &str, position: usize) -> String {
    let text = &code[code.floor_char_boundary(position.saturating_sub(MAX_BLOCK_BYTES))..position];
    let mut lines = text.rsplit('\n');
    let mut level = lines.next().map_or(0, indentation);
    let mut heads = String::new();
    while level > 0
        && let Some(line) = lines.find(|line| !line.trim().is_empty() && indentation(line) < level)
    {
        level = indentation(line);
        heads.extend([line.trim(), "\n"]);
    }
    heads
}

/// Returns the indented block that follows the line at `position`.
pub(super) fn block(code: &str, position: usize) -> &str {
    let level = indentation(before(code, position));
    let text = &code[position..code.floor_char_boundary(position + 4 * MAX_BLOCK_BYTES)];
    let body = text.split_once('\n').map_or("", |(_, body)| body);
    let lines =
        body.split_inclusive('\n').take_while(|line| line.trim().is_empty() || indentation(line) > level);
    &body[..lines.map(str::len).sum()]
}

/// Returns the contents of the string literals.
pub(super) fn literals(text: &str) -> Vec<&str> {
    let found = find_all(r#""([^"\n]*)"|'([^'\n]*)'|`([^`\n]*)`"#, text).into_iter();
    found.map(|found| found.groups.into_iter().max().unwrap_or_default()).collect()
}

/// Returns the boolean or number at the start of `expression`. Falls back to its first string literal.
pub(super) fn value(expression: &str) -> Option<&str> {
    capture(r"(?i)^\s*(true|false|\d+)\b", expression).or_else(|| literals(expression).first().copied())
}

/// Returns the directory of a file, or an empty string for a top-level file.
pub(super) fn parent(path: &str) -> &str {
    split_path(path).0
}

pub(super) fn file_name(path: &str) -> &str {
    split_path(path).1
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}
