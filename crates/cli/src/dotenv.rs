//! Reads `.env` files, whose format differs between dotenv, Docker Compose and the shell.
//!
//! A line is accepted only if all tools that can parse it agree on its value. An ambiguous line is rejected
//! with an error that suggests how to rewrite the line. Errors never contain the value.
//!
//! References such as `${NAME}` are an exception to that rule. They are expanded, although some dotenv
//! libraries treat them as literal text.

mod references;

use std::collections::BTreeMap;

use crate::screen::escape;
use temps_project::{invisible, names};

/// An invalid or ambiguous line in a `.env` file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}: {reason}")]
pub(crate) struct ParseError {
    /// Line number, starting at 1.
    pub(crate) line: usize,
    pub(crate) reason: String,
}

/// Characters that some tools treat specially in an unquoted value, each with an explanation.
const UNQUOTED_SPECIAL_CHARS: [(char, &str); 8] = [
    ('`', "which the shell expands"),
    ('\\', "which the shell removes"),
    ('"', "which the shell removes"),
    ('\'', "which the shell removes"),
    (';', "which ends the value in the shell"),
    ('<', "which ends the value in the shell"),
    ('>', "which ends the value in the shell"),
    ('\r', "which is only allowed at the end of a line"),
];
/// Characters that some tools treat specially in a double-quoted value, each with an explanation.
const QUOTED_SPECIAL_CHARS: [(char, &str); 2] =
    [('`', "which the shell expands"), ('\\', "which dotenv, Compose and the shell read differently")];
/// Whitespace allowed around keys and values.
const WHITESPACE: [char; 2] = [' ', '\t'];

/// Parses the variables in `text`, which must use LF line endings.
pub(crate) fn parse(text: &str) -> Result<BTreeMap<String, String>, ParseError> {
    let mut variables = BTreeMap::new();
    let mut remaining_bytes = references::MAX_EXPANDED_BYTES;
    let mut line_number = 1;
    let mut remaining_text = text;
    while !remaining_text.is_empty() {
        let start_line = line_number;
        let parse_error = |reason: String| ParseError { line: start_line, reason };
        let trimmed_text = remaining_text.trim_start_matches(WHITESPACE);
        let content = &trimmed_text[..end_of_line(trimmed_text)];
        let mut rest = &trimmed_text[content.len()..];
        if !content.is_empty() && !content.starts_with('#') {
            let Some((key, _)) = content.split_once('=') else {
                let reason = invisible::describe_first(content);
                return Err(parse_error(reason.unwrap_or_else(|| "write KEY=VALUE".to_owned())));
            };
            // A quoted value may span several lines.
            let raw_value = trimmed_text[key.len() + 1..].trim_start_matches(WHITESPACE);
            let key = strip_export(key).trim_matches(WHITESPACE);
            names::check_variable_name(key).map_err(|reason| parse_error(escape(&reason)))?;
            let mut value;
            (value, rest) = parse_value(key, raw_value).map_err(parse_error)?;
            if !raw_value.starts_with('\'') {
                value =
                    references::expand(key, &value, &variables, &mut remaining_bytes).map_err(parse_error)?;
            }
            if value.contains('\0') {
                let reason = "which is not allowed in a variable";
                return Err(parse_error(format!("the value of {key} contains a NUL byte, {reason}")));
            }
            if variables.insert(key.to_owned(), value).is_some() {
                return Err(parse_error(format!("{key} is set twice; remove one of the lines")));
            }
        }
        rest = rest.strip_prefix('\n').unwrap_or(rest);
        line_number += remaining_text[..remaining_text.len() - rest.len()].matches('\n').count();
        remaining_text = rest;
    }
    Ok(variables)
}

fn end_of_line(text: &str) -> usize {
    text.find('\n').unwrap_or(text.len())
}

fn before_comment(text: &str) -> &str {
    text.split_once('#').map_or(text, |(before, _)| before)
}

fn strip_export(key: &str) -> &str {
    key.strip_prefix("export").filter(|rest| rest.starts_with(WHITESPACE)).unwrap_or(key)
}

/// Parses the value at the start of `input`. Returns the value and the remaining input, which starts at the
/// line break.
fn parse_value<'a>(key: &str, input: &'a str) -> Result<(String, &'a str), String> {
    let Some(quote) = input.chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        let (line, rest) = input.split_at(end_of_line(input));
        return Ok((parse_unquoted(key, line)?, rest));
    };
    let after_open_quote = &input[1..];
    let closing_quote_index = after_open_quote
        .find(quote)
        .ok_or_else(|| format!("the value of {key} has no closing quote (`{quote}`)"))?;
    let (value, after_quote) =
        (&after_open_quote[..closing_quote_index], &after_open_quote[closing_quote_index + 1..]);
    if quote == '"' {
        reject_special_chars(key, value, &QUOTED_SPECIAL_CHARS)?;
    } else if value.ends_with('\\') {
        let reason = "which ends the value in the shell, but not in other tools";
        return Err(format!("the value of {key} contains `\\'`, {reason}; {}", quoting_hint(key, value)));
    }
    let (line_tail, rest) = after_quote.split_at(end_of_line(after_quote));
    let trailing_text = line_tail.trim_start_matches(WHITESPACE);
    if !trailing_text.is_empty()
        && (trailing_text.len() == line_tail.len() || !trailing_text.starts_with('#'))
    {
        if let Some(description) = invisible::describe_first(before_comment(trailing_text)) {
            return Err(format!("after the value of {key}, {description}"));
        }
        return Err(format!(
            "the value of {key} is followed by text after its closing quote (`{quote}`); to add a comment, put a space before the `#`"
        ));
    }
    Ok((value.to_owned(), rest))
}

/// Parses an unquoted value: the rest of the line, up to a comment.
fn parse_unquoted(key: &str, line: &str) -> Result<String, String> {
    let value = line.split_once(" #").map_or(line, |(value, _)| value).trim_end_matches(WHITESPACE);
    let text = before_comment(value);
    let margins = [&text[..text.len() - text.trim_start().len()], &text[text.trim_end().len()..]].concat();
    if let Some(description) = invisible::describe_first(&margins) {
        return Err(format!("at the start or end of the value of {key}, {description}"));
    }
    if value.contains('#') {
        let reason = "which begins a comment in dotenv, but not in the shell";
        return Err(format!("the value of {key} contains `#`, {reason}; {}", quoting_hint(key, value)));
    }
    reject_special_chars(key, value, &UNQUOTED_SPECIAL_CHARS)?;
    if value.starts_with('~') || value.contains(":~") || value.contains("${") && value.contains("-~") {
        let reason = "which the shell expands to a home directory";
        return Err(format!("the value of {key} contains `~`, {reason}; {}", quoting_hint(key, value)));
    }
    if value.trim() != value {
        let reason = "begins or ends with whitespace, which only some tools trim";
        return Err(format!("the value of {key} {reason}; {}", quoting_hint(key, value)));
    }
    Ok(value.to_owned())
}

fn reject_special_chars(key: &str, value: &str, special_chars: &[(char, &str)]) -> Result<(), String> {
    match special_chars.iter().find(|(c, _)| value.contains(*c)) {
        None => Ok(()),
        Some((c, reason)) => {
            let c = c
                .escape_default()
                .to_string()
                .replace("\\\\", "\\")
                .replace("\\'", "'")
                .replace("\\\"", "\"");
            Err(format!("the value of {key} contains `{c}`, {reason}; {}", quoting_hint(key, value)))
        }
    }
}

/// Suggests how to write `value` so that every tool reads it unchanged.
fn quoting_hint(key: &str, value: &str) -> String {
    let is_reference = |text: &str| text.starts_with(|c: char| c.is_ascii_alphabetic() || "{_".contains(c));
    let has_reference = value.split('$').skip(1).any(is_reference);
    let caveat = if has_reference { ", after replacing any reference with its value" } else { "" };
    if !value.contains(['\'', '\r']) && !value.ends_with('\\') {
        format!("write `{key}='…'` to keep the value unchanged{caveat}")
    } else if !value.contains(['"', '$', '`', '\\', '\r']) {
        format!("write `{key}=\"…\"` to keep the value unchanged")
    } else {
        format!("remove the variable from the file, and set it with  temps env set {key}=- < FILE{caveat}")
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn parses_unambiguous_values() {
        for (text, value) in [
            ("K=plain", "plain"),
            ("K=", ""),
            ("K=''", ""),
            ("K=\"abc#1\"", "abc#1"),
            ("K='Jo Doe'", "Jo Doe"),
            ("  export K=debug # loud", "debug"),
            ("export\tK = x  \t", "x"),
            ("K=hello world", "hello world"),
            ("K=a=b=c", "a=b=c"),
            ("K=postgres://u:p@h/db?a=1&b=2", "postgres://u:p@h/db?a=1&b=2"),
            ("K='$HOME `id` \"x\" C:\\dir'", "$HOME `id` \"x\" C:\\dir"),
            ("K=\"it's\"   # a comment with \"quotes\"", "it's"),
            ("K='  both ends  '", "  both ends  "),
            (
                "K=\"-----BEGIN-----\nMIIB=\n\n# no comment\n-----END-----\n\"",
                "-----BEGIN-----\nMIIB=\n\n# no comment\n-----END-----\n",
            ),
            ("K='a\nb'", "a\nb"),
        ] {
            let variables = parse(&format!("# first\n \t \n\n{text}\n\t# export K=2\nLAST=1")).unwrap();
            assert_eq!(
                (variables["K"].as_str(), variables["LAST"].as_str(), variables.len()),
                (value, "1", 2),
                "{text}"
            );
        }
        assert!(parse(" \n# K=1\n").unwrap().is_empty());
    }

    #[test]
    fn rejects_ambiguous_values_without_leaking_them() {
        for (raw_value, expected) in [
            (
                "sec#ret",
                "contains `#`, which begins a comment in dotenv, but not in the shell; write `K='…'`",
            ),
            ("#ret", "contains `#`,"),
            ("$1secret", "contains `$`, which Compose and the shell expand; write `K='…'`"),
            ("\"a$secret\"", "contains `$` before a name that no earlier line sets"),
            (
                "\"sec\\nret\"",
                "contains `\\`, which dotenv, Compose and the shell read differently; write `K='…'`",
            ),
            ("sec\\ret", "contains `\\`,"),
            ("sec`ret`", "contains ```,"),
            ("{\"secret\":1}", "contains `\"`, which the shell removes; write `K='…'`"),
            ("secret's", "contains `'`, which the shell removes; write `K=\"…\"`"),
            ("$secret's", "remove the variable from the file, and set it with  temps env set K=- < FILE"),
            ("secret;x", "contains `;`, which ends the value in the shell"),
            ("~/secret", "contains `~`,"),
            ("sec\rret", "contains `\\r`,"),
            ("secret\u{c}", "ends with whitespace"),
            ("'secret\\'", "contains `\\'`,"),
            ("\"secret\"x", "the value of K is followed by text after its closing quote (`\"`)"),
            ("'secret'#x", "is followed by text"),
            ("'secret' x", "is followed by text"),
            ("\"secret\nX=1", "the value of K has no closing quote (`\"`)"),
        ] {
            let error = parse(&format!("A='1\n2'\n\nK={raw_value}\n")).unwrap_err();
            assert_eq!(error.line, 4, "{raw_value}: {error}");
            assert!(error.reason.contains(expected) && !error.reason.contains("ret"), "{raw_value}: {error}");
        }
    }

    #[test]
    fn names_no_break_spaces() {
        for text in ["~", "~# a=b", "~K=1", "K~=1", "export~K=1", "K=~'1'", "K=1~", "K=1~# a", "K='1'~"] {
            let error = parse(&text.replace('~', "\u{a0}")).unwrap_err();
            assert!(error.reason.contains("an invisible character (U+00A0)"), "{text}: {error}");
        }
        assert_eq!(parse("K=10\u{a0}km # a\u{a0}").unwrap()["K"], "10\u{a0}km");
    }

    #[test]
    fn rejects_malformed_lines() {
        for (text, message) in [
            ("A=1\nB secret\n", "2: write KEY=VALUE"),
            ("export A\n", "1: write KEY=VALUE"),
            (
                "9A=1\n",
                "1: the variable name \"9A\" may contain only letters, digits and `_`, and must not start with a digit",
            ),
            (
                "exportA B=1\n",
                "1: the variable name \"exportA B\" may contain only letters, digits and `_`, and must not start with a digit",
            ),
            ("A=1\n\nA=secret\n", "3: A is set twice; remove one of the lines"),
            ("A=sec\0ret\n", "1: the value of A contains a NUL byte, which is not allowed in a variable"),
        ] {
            assert_eq!(parse(text).unwrap_err().to_string(), message);
        }
    }
}
