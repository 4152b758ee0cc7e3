//! Estimates the memory that a manifest takes once it is parsed.
//!
//! A limit on the file's size is not enough. In TOML, the two bytes `a.` create a table of about a kilobyte.

use toml_parser::Source;
use toml_parser::lexer::TokenKind::{Dot, LeftCurlyBracket, LeftSquareBracket};

/// Maximum memory for all parsed manifests of a project. A workspace's manifests are all loaded at once.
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
