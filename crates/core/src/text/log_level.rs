//! Infers the severity of a log line from its text, because output on stderr is not necessarily an error.

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum LogLevel {
    /// Any line that is not a warning or an error.
    #[default]
    Other,
    /// `WARN`, `[warning]`, `level=warn` and the like.
    Warning,
    /// `ERROR`, an exception, `"level":50`, a response with status 500 or above, and the like.
    Error,
}

/// Number of leading bytes to inspect, because the log level appears near the start of a line.
const MAX_SCAN_BYTES: usize = 400;
/// Number of leading words to search for a bare `ERROR` or `WARN`.
const MAX_SCAN_WORDS: usize = 10;
/// Keys that structured logs use for the level.
const LEVEL_KEYS: [&str; 4] = ["level", "severity", "lvl", "loglevel"];

impl LogLevel {
    /// Returns the level's name in the API, which is empty for [`LogLevel::Other`].
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Other => "",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }

    /// Parses a level's API name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Other, Self::Warning, Self::Error].into_iter().find(|level| level.as_str() == name)
    }

    /// Detects the level of a single line.
    #[must_use]
    pub fn detect(line: &[u8]) -> Self {
        let line_start = String::from_utf8_lossy(line.get(..MAX_SCAN_BYTES).unwrap_or(line));
        level_from_field(&line_start).or_else(|| level_from_keyword(&line_start)).unwrap_or_else(|| {
            if is_exception(&line_start) || is_failed_request(&line_start) {
                Self::Error
            } else {
                Self::Other
            }
        })
    }

    /// Parses a level keyword from any common log format. `None` for other words.
    fn from_keyword(word: &str) -> Option<Self> {
        let level = match word.to_ascii_lowercase().as_str() {
            "error" | "err" | "fatal" | "critical" | "crit" | "alert" | "emerg" | "emergency" | "severe"
            | "panic" => Self::Error,
            "warn" | "warning" => Self::Warning,
            "info" | "debug" | "trace" | "notice" | "verbose" | "log" => Self::Other,
            _ => return None,
        };
        Some(level)
    }

    /// Parses a numeric level, as written by Node.js loggers.
    fn from_number(n: u64) -> Option<Self> {
        match n {
            50..=60 => Some(Self::Error),
            40..50 => Some(Self::Warning),
            10..40 => Some(Self::Other),
            _ => None,
        }
    }
}

/// Finds a level field such as `level=error`, `"severity": "ERROR"` or `"level":50`.
fn level_from_field(head: &str) -> Option<LogLevel> {
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    for key in LEVEL_KEYS {
        for (offset, _) in head.match_indices(key) {
            let (before, after) = head.get(..offset).zip(head.get(offset + key.len()..))?;
            if before.ends_with(is_word_char) {
                continue;
            }
            let rest = after.trim_start_matches('"').trim_start();
            let Some(value) = rest.strip_prefix([':', '=']) else { continue };
            let value = value.trim_start().trim_start_matches('"');
            let value = value.split_once(|c: char| !is_word_char(c)).map_or(value, |(word, _)| word);
            let level =
                value.parse().ok().map_or_else(|| LogLevel::from_keyword(value), LogLevel::from_number);
            if level.is_some() {
                return level;
            }
        }
    }
    None
}

/// Finds a level keyword, as in `2026-01-02 ERROR ...`, `WARNING:root:...` or `[error] 31#31: ...`.
fn level_from_keyword(head: &str) -> Option<LogLevel> {
    let words = head.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    for (index, word) in words.take(MAX_SCAN_WORDS).enumerate() {
        let offset = word.as_ptr().addr() - head.as_ptr().addr();
        let is_uppercase = word.len() > 2 && word.bytes().all(|b| b.is_ascii_uppercase());
        let (before, after) = head.get(..offset).zip(head.get(offset + word.len()..))?;
        let is_bracketed = before.ends_with('[') && after.starts_with(']');
        // Matches `error: no such file`, `PHP Fatal error:  ...` and `(node:1) Warning: ...`.
        let is_prefix = index < 4 && after.starts_with(": ");
        if (is_uppercase || is_bracketed || is_prefix)
            && let Some(level) = LogLevel::from_keyword(word)
        {
            return Some(level);
        }
    }
    None
}

/// Whether the line starts an exception or panic, such as `TypeError: x is not a function` or `thread 'main'
/// panicked at ...`.
fn is_exception(head: &str) -> bool {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '$' | ':' | '\\');
    let first_word = head.split_ascii_whitespace().next().unwrap_or_default();
    let type_name = first_word.strip_suffix(':').unwrap_or(first_word);
    let has_suffix = |suffix| type_name.len() > 5 && type_name.ends_with(suffix);
    (first_word.chars().all(is_name_char) && (has_suffix("Error") || has_suffix("Exception")))
        || first_word == "Error:"
        || head.starts_with("Traceback (most recent call last)")
        || head.starts_with("Exception in thread")
        || head.starts_with("Uncaught ")
        || head.contains(" panicked at ")
}

/// Whether the line logs a 5xx response, such as `POST /cart 500 12ms` or `"GET / HTTP/1.1" 502 -`.
fn is_failed_request(head: &str) -> bool {
    const METHODS: [&str; 7] = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
    let mut words =
        head.split_ascii_whitespace().map(|word| word.trim_matches(['"', '[', ']', '(', ')', ',']));
    if !words.any(|word| METHODS.contains(&word)) {
        return false;
    }
    // Skip the request path, which could itself look like a status code.
    let mut candidates = words.skip(1).filter(|word| !word.starts_with("HTTP/")).take(3);
    candidates
        .any(|word| word.len() == 3 && word.starts_with('5') && word.bytes().all(|b| b.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::LogLevel;

    #[test]
    fn detects_level_from_text() {
        use LogLevel::{Error, Other, Warning};
        for (line, level) in [
            ("ERROR relation \"coupons\" does not exist", Error),
            ("2026-01-02 10:11:12,123 ERROR [main] app: no", Error),
            ("ERROR:root:no", Error),
            ("2026/01/02 10:11:12 [error] 31#31: *1 open() failed", Error),
            ("{\"level\":50,\"time\":1,\"msg\":\"no\"}", Error),
            ("{\"severity\": \"CRITICAL\"}", Error),
            ("time=\"x\" level=error msg=\"no\"", Error),
            ("TypeError: x is not a function", Error),
            ("django.db.utils.OperationalError: no such table", Error),
            ("java.lang.IllegalStateException: no", Error),
            ("Error: listen EADDRINUSE", Error),
            ("Traceback (most recent call last):", Error),
            ("thread 'main' panicked at src/main.rs:3:5:", Error),
            ("panic: runtime error: index out of range", Error),
            ("POST /cart 500 12ms", Error),
            ("10.0.0.1 - - [02/Jan/2026] \"GET / HTTP/1.1\" 502 157", Error),
            ("WARN payment provider took 2.4 s", Warning),
            ("(node:1) Warning: old", Warning),
            ("PHP Fatal error:  Uncaught Error", Error),
            ("[warn] old", Warning),
            ("{\"level\":\"warn\"}", Warning),
            ("level=info msg=\"ERROR pages are 500\"", Other),
            ("INFO an ERROR was handled", Other),
            ("GET /errors/500 200 3ms", Other),
            ("GET / 200 500ms", Other),
            ("sent 500 mails", Other),
            ("no errors found", Other),
            ("Listening on 3000", Other),
            ("", Other),
        ] {
            assert_eq!(LogLevel::detect(line.as_bytes()), level, "{line}");
        }
        assert_eq!(LogLevel::detect(&[0xff, 0xfe, b'E']), Other);
        assert_eq!(LogLevel::detect("ä".repeat(400).as_bytes()), Other, "truncation may split a character");
    }

    #[test]
    fn names_round_trip() {
        for level in [LogLevel::Other, LogLevel::Warning, LogLevel::Error] {
            assert_eq!(LogLevel::from_name(level.as_str()), Some(level));
        }
        assert_eq!(LogLevel::from_name("fatal"), None);
    }
}
