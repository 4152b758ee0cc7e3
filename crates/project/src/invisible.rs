//! Names the invisible characters that break configuration files. They are common in text copied from web pages.

use std::fmt;

pub(crate) const HELP: &str = "replace it with a plain space, or delete it";

/// An invisible character where the syntax does not allow one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invisible {
    /// Counted from 1.
    line: usize,
    character: char,
}

impl Invisible {
    /// Returns the invisible character at which parsing failed, if that is the cause of `error`.
    #[must_use]
    pub fn in_toml(text: &str, error: &toml::de::Error) -> Option<Self> {
        let span = error.span()?;
        let span_len = text.get(span.start..)?.chars().next()?.len_utf8().max(span.len());
        let character = text.get(span.start..span.start + span_len)?.chars().find(|c| is_invisible(*c))?;
        Some(Self { line: 1 + text.get(..span.start)?.matches('\n').count(), character })
    }

    /// Returns the first invisible character that stands in an indentation, in a key, or in place of the space after
    /// `-` or `:`. YAML takes it for a letter, and often parses the file without an error, but with another meaning.
    pub(crate) fn in_yaml(text: &str) -> Option<Self> {
        // The indentation of the line that began the current value. Deeper lines are its text.
        let mut value_indent = None;
        for (line, number) in text.lines().zip(1..) {
            let content = line.trim_start_matches(' ');
            let is_value = value_indent.is_some_and(|indent| line.len() - content.len() > indent);
            if is_value || content.is_empty() || content.starts_with('#') {
                continue;
            }
            let entry = content.trim_start_matches("- ");
            let value = entry.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_.-".contains(c));
            // An item without a key is a value, whatever follows its first word.
            let is_plain_item = entry != content && !value.starts_with(':');
            // A line without a colon may be a value that begins below its key.
            let is_text =
                is_plain_item || (!line.contains(':') && value != content && !content.starts_with('-'));
            let value = value.strip_prefix(':').unwrap_or(value);
            if let Some(character) = value.chars().next().filter(|c| is_invisible(*c) && !is_text) {
                return Some(Self { line: number, character });
            }
            // Anchors, tags and comments are not the value.
            let mut words = value.split_whitespace().take_while(|word| !word.starts_with('#'));
            let is_nested = !is_plain_item && words.all(|word| word.starts_with(['&', '!']));
            let key_indent = line.len() - if is_plain_item { content.len() } else { entry.len() };
            value_indent = (!is_nested).then_some(key_indent);
        }
        None
    }

    pub(crate) fn message(self) -> String {
        name(self.character)
    }
}

impl fmt::Display for Invisible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}; {HELP}", self.line, self.message())
    }
}

/// Describes a syntax error in a TOML file.
#[must_use]
pub fn describe_toml_error(text: &str, error: &toml::de::Error) -> String {
    Invisible::in_toml(text, error)
        .map_or_else(|| error.to_string().trim_end().to_owned(), |found| found.to_string())
}

/// Names the first invisible character in `text`, and says what to do about it.
#[must_use]
pub fn describe_first(text: &str) -> Option<String> {
    text.chars().find(|c| is_invisible(*c)).map(|character| format!("{}; {HELP}", name(character)))
}

fn name(character: char) -> String {
    format!("there is an invisible character (U+{:04X})", u32::from(character))
}

pub(crate) fn is_invisible(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii()) || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::{Invisible, describe_toml_error};

    #[test]
    fn names_the_line_in_toml() {
        let text = "name = 'a'\nlisten =\u{a0}'b'\n";
        let message = describe_toml_error(text, &text.parse::<toml::Table>().unwrap_err());
        assert!(
            message.starts_with("line 2: there is an invisible character (U+00A0); replace"),
            "{message}"
        );
    }

    #[test]
    fn finds_them_in_yaml_syntax_but_not_in_values() {
        let line = |text: &str| Invisible::in_yaml(&text.replace('~', "\u{a0}")).map(|found| found.line);
        assert_eq!(line("services:\n~~web:\n"), Some(2));
        assert_eq!(line("services:\n  web:\n    image:~nginx\n"), Some(3));
        assert_eq!(line("web:\n  image~: nginx\n"), Some(2));
        assert_eq!(line("web:\n  ports:\n    -~80\n"), Some(3));
        assert_eq!(line("a:\n  - b: 1\n    c:~2\n"), Some(3));
        assert_eq!(line("# ---\na: !override # b\n  c:~2\n"), Some(3));
        assert_eq!(line("a:\n  Bonjour~!\n"), None);
        assert_eq!(line("a: 10~km\nb:\n  - 10~km\n# c:~d\n"), None);
        assert_eq!(line("a: |\n  Note:~x\n  ~y\nb:\n  - |\n    c~d\n  - 'e\n    f~g'\n"), None);
    }
}
