//! Reads a preview's Dockerfile in each way that an engine may read it, and leaves out its here-documents.
//!
//! The rule here finds every here-document that an engine finds, and may find more: an old frontend knows none. An
//! engine that reads such a text as instructions also reads its last line, such as `EOF`. That is no instruction, so
//! the engine rejects the file before it runs a step. A text for which this is not certain is checked as instructions.

use std::collections::BTreeSet;

use temps_core::text::sanitize;

use super::base_images::has_source;
use super::engine_requests::{EngineRequest, MAX_QUOTED_CHARS, check_instruction};
use super::{Instruction, directives, instructions, join_lines, lines};
use crate::pattern::{Pattern, find, is_match};

/// An instruction that can have here-documents. Engines also accept `ONBUILD` with a dotted capital I.
const TAKES_DOCUMENTS: Pattern = r"(?i)^(ONBU|(RUN|COPY|ADD)\s)";
const PLAIN_DELIMITER: Pattern = r#"^<<(-?)[ \t]*("[\w.-]+"|'[\w.-]+'|\\?[\w.-]+)(?:[ \t]|$)"#;
/// A variable in which quotes follow other rules than in the rest of the instruction.
const COMPLEX_VARIABLE: Pattern = r#"\$\{[^}]*["'\\<{]"#;
const KEYWORD: Pattern = r"(?i)^(ADD|ARG|CMD|COPY|ENTRYPOINT|ENV|EXPOSE|FROM|HEALTHCHECK|LABEL|MAINTAINER|ONBUILD|RUN|SHELL|STOPSIGNAL|USER|VOLUME|WORKDIR)$";

/// The line that ends a here-document.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Delimiter<'a> {
    name: &'a str,
    /// Whether the line may be indented with tabs, as with `<<-`.
    allows_tabs: bool,
}

/// Returns the instructions as most engines read them.
pub(super) fn usual(text: &str) -> Result<Vec<Instruction>, EngineRequest> {
    without_documents(text, instructions(text))
}

/// Returns the instructions in each way that an engine may read them. Only old frontends continue a line that ends in
/// two escape characters.
pub(super) fn all(text: &str) -> Result<Vec<Vec<Instruction>>, EngineRequest> {
    let mut readings = Vec::new();
    for escape in escape_characters(text) {
        // Old frontends remove only one carriage return before they look for the escape character.
        let is_unclear = |line: &&str| line.ends_with('\r') && line.trim_end().ends_with(escape);
        if let Some(line) = text.lines().find(is_unclear) {
            return Err(unclear(line.trim()));
        }
        for reading in [
            join_lines(text, |line| line.strip_suffix(escape)),
            join_lines(text, |line| line.strip_suffix(escape).filter(|start| !start.ends_with(escape))),
        ] {
            readings.push(without_documents(text, reading)?);
        }
    }
    Ok(readings)
}

/// Returns the characters that may continue a line. Whether an engine honours `# escape=` depends on the lines before
/// that, on the frontend's version, and on whether a retry has blanked `# syntax=`.
pub(super) fn escape_characters(text: &str) -> Vec<char> {
    let backtick = directives(text, "escape").any(|value| value == "`").then_some('`');
    backtick.into_iter().chain(['\\']).collect()
}

fn without_documents(text: &str, instructions: Vec<Instruction>) -> Result<Vec<Instruction>, EngineRequest> {
    let mut positions = BTreeSet::new();
    for (index, line) in lines(text).enumerate() {
        positions.insert((Delimiter { name: line, allows_tabs: false }, index));
        positions.insert((Delimiter { name: line.trim_start_matches('\t'), allows_tabs: true }, index));
    }
    let (mut result, mut instructions) = (Vec::new(), instructions.into_iter().peekable());
    while let Some(instruction) = instructions.next() {
        let mut start = instruction.lines.end;
        for delimiter in delimiters(&instruction.text)? {
            // An engine rejects a here-document that does not end.
            let Some(&(_, last)) = positions.range((delimiter, start)..(delimiter, usize::MAX)).next() else {
                continue;
            };
            // A plain name is no comment and is not continued, so no instruction reaches past that line.
            let document = std::iter::from_fn(|| instructions.next_if(|next| next.lines.start <= last));
            check_document(&Vec::from_iter(document), delimiter.name)?;
            start = last + 1;
        }
        result.push(instruction);
    }
    Ok(result)
}

/// Checks that a here-document, with its last line, does no harm if an engine reads it as instructions.
fn check_document(document: &[Instruction], name: &str) -> Result<(), EngineRequest> {
    let is_rejected = document.last().is_some_and(|last| last.text == name) && !is_match(KEYWORD, name);
    for instruction in document {
        // A further here-document could contain the last line.
        let is_harmless = delimiters(&instruction.text)?.is_empty()
            && (is_rejected || !has_source(instruction) && check_instruction(&instruction.text).is_ok());
        if !is_harmless {
            return Err(unclear(&instruction.text));
        }
    }
    Ok(())
}

/// Returns the delimiters of the here-documents that an instruction may start. Fails unless all have plain names.
fn delimiters(text: &str) -> Result<Vec<Delimiter<'_>>, EngineRequest> {
    let mut found = Vec::new();
    if !is_match(TAKES_DOCUMENTS, text) {
        return Ok(found);
    }
    let is_simple = !is_match(COMPLEX_VARIABLE, text);
    let (mut quote, mut is_escaped, mut is_in_parentheses) = (None, false, false);
    for (index, character) in text.char_indices() {
        let rest = &text[index..];
        let was_escaped = std::mem::take(&mut is_escaped);
        match character {
            '<' => {
                // As in `"a << b"`, `$((1<<20))` and `<<<`.
                let is_other = is_simple && (quote.is_some() || is_in_parentheses)
                    || rest.starts_with("<<<")
                    || text[..index].ends_with('<');
                if !is_other && (rest.starts_with("<<") || rest.starts_with(r"<\<")) {
                    let [dash, word, _] = find(PLAIN_DELIMITER, rest).ok_or_else(|| unclear(text))?.groups;
                    found.push(Delimiter {
                        name: word.trim_matches(['"', '\'', '\\']),
                        allows_tabs: dash == "-",
                    });
                }
            }
            // An engine starts a new word after these, at least in some cases.
            _ if character.is_whitespace() || character == '}' => is_in_parentheses = false,
            _ if was_escaped => {}
            '\\' if quote != Some('\'') => is_escaped = true,
            _ if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(character),
            '(' => is_in_parentheses = true,
            _ => {}
        }
    }
    Ok(found)
}

pub(super) fn unclear(instruction: &str) -> EngineRequest {
    EngineRequest::UnclearInstruction(sanitize(instruction, MAX_QUOTED_CHARS))
}
