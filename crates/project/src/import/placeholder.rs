//! Marks the places in a text where a variable's value is unknown, or must not be written.
//!
//! A placeholder is the variable's name between two Unicode noncharacters, so it survives the splitting and
//! joining of texts.

use super::secrets::is_secret;

const MISSING: char = '\u{fdd0}';
const SECRET: char = '\u{fdd1}';
const END: char = '\u{fdd2}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part<'a> {
    Text(&'a str),
    /// The name of a variable without a value.
    Missing(&'a str),
    /// The name of a secret.
    Secret(&'a str),
}

/// Returns the placeholder of a variable without a value.
pub(super) fn missing(name: &str) -> String {
    if is_secret(name, None) { secret(name) } else { format!("{MISSING}{name}{END}") }
}

pub(super) fn secret(name: &str) -> String {
    format!("{SECRET}{name}{END}")
}

pub(super) fn parts(text: &str) -> impl Iterator<Item = Part<'_>> {
    let pieces = text.split(END).flat_map(|piece| {
        let (text, variable) = match (piece.split_once(MISSING), piece.split_once(SECRET)) {
            (Some((text, name)), _) => (text, Some(Part::Missing(name))),
            (None, Some((text, name))) => (text, Some(Part::Secret(name))),
            (None, None) => (piece, None),
        };
        [(!text.is_empty()).then_some(Part::Text(text)), variable]
    });
    pieces.flatten()
}

/// Returns the name in the first placeholder.
pub(super) fn first(text: &str) -> Option<&str> {
    parts(text).find_map(|part| match part {
        Part::Text(_) => None,
        Part::Missing(name) | Part::Secret(name) => Some(name),
    })
}

pub(super) fn has_secret(text: &str) -> bool {
    text.contains(SECRET)
}

/// Writes each placeholder as `${NAME}`.
pub(super) fn display(text: &str) -> String {
    text.replace([MISSING, SECRET], "${").replace(END, "}")
}
