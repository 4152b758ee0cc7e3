//! Estimates the memory that a package manifest, such as `pyproject.toml`, takes once it is parsed.
//!
//! Limiting the file size does not bound memory: in TOML, the two bytes `a.` create a table of about 1 KB.

use toml_parser::Source;
use toml_parser::lexer::TokenKind::{Dot, LeftCurlyBracket, LeftSquareBracket};

/// Maximum total memory for a project's parsed manifests, since a workspace loads all of them at once.
pub(crate) const MAX_PARSED_BYTES: usize = 192 << 20;
const BYTES_PER_TABLE: usize = 1 << 10;
const BYTES_PER_CHARACTER: usize = 32;

/// Estimates the bytes of memory that `text` needs when parsed. Returns 0 if the file is not a manifest.
pub(crate) fn estimate(file_name: &str, text: &str) -> usize {
    let json_tables = || text.matches(['{', '[']).count() * BYTES_PER_TABLE;
    let values = text.len() * BYTES_PER_CHARACTER;
    match (file_name, file_name.rsplit_once('.')) {
        ("Pipfile", _) | (_, Some((_, "toml"))) => {
            let openers = Source::new(text)
                .lex()
                .filter(|token| matches!(token.kind(), Dot | LeftCurlyBracket | LeftSquareBracket));
            openers.count() * BYTES_PER_TABLE + values
        }
        ("package.json" | "composer.json" | "angular.json", _) => json_tables() + values,
        // Count only the JSON objects and arrays, because the parser discards most of the values in this
        // file.
        ("composer.lock", _) => json_tables(),
        _ => 0,
    }
}
