//! Human-readable formatting of sizes and durations.

pub mod docker;
pub mod escape;
pub mod explain;
pub mod frozen;
pub mod log_entry;
pub mod log_level;
pub mod log_stream;
pub mod parse;
pub mod summary;
pub mod versions;

use crate::model::Millis;

/// Advice that is appended to each report of requests that a drain has cut off.
pub(crate) const DRAIN_ADVICE: &str =
    "if they need more time, raise `drain_timeout` or set `response_timeout`";

/// Returns the flags that select an environment in a suggested command.
pub(crate) fn flags(project: &str, environment: &str) -> String {
    format!("-p {project} -e {environment}")
}

/// Returns the search text that finds the log lines of a path, such as `POST /checkout`, but not of the paths below it.
#[must_use]
pub fn path_search(path: &str) -> String {
    format!("{path} ")
}

/// Quotes a word of a suggested command for the shell, if necessary.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_safe =
        !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"/._-+:".contains(&b));
    if is_safe { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Removes the control characters from untrusted text, and keeps at most `max_chars` characters.
#[must_use]
pub fn sanitize(text: &str, max_chars: usize) -> String {
    text.chars().filter(|c| !c.is_control()).take(max_chars).collect()
}

/// Formats a size such as `1.2MB` or `142MB`, in decimal units. Values below ten get one decimal place.
#[must_use]
pub fn bytes(n: u64) -> String {
    const UNITS: [(u64, &str); 3] = [(1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")];
    for (size, unit) in UNITS {
        if n >= size {
            let tenths = n / (size / 10);
            return if tenths < 100 {
                format!("{}.{}{unit}", tenths / 10, tenths % 10)
            } else {
                format!("{}{unit}", n / size)
            };
        }
    }
    format!("{n}B")
}

/// Formats a duration such as `350ms`, `12s`, `2m`, `2m5s` or `1h3m`.
#[must_use]
pub fn duration(millis: Millis) -> String {
    if millis < 1_000 {
        return format!("{millis}ms");
    }
    if millis < 10_000 && !millis.is_multiple_of(1_000) {
        return format!("{}.{}s", millis / 1_000, millis % 1_000 / 100);
    }
    let s = millis / 1_000;
    match (s / 3_600, s / 60 % 60, s % 60) {
        (0, 0, s) => format!("{s}s"),
        (0, m, 0) => format!("{m}m"),
        (0, m, s) => format!("{m}m{s}s"),
        (h, 0, _) => format!("{h}h"),
        (h, m, _) => format!("{h}h{m}m"),
    }
}

#[cfg(test)]
mod tests {
    use super::{bytes, duration};

    #[test]
    fn formats_sizes_and_durations() {
        for (n, text) in
            [(0, "0B"), (999, "999B"), (1_200, "1.2kB"), (142_000_000, "142MB"), (9_960_000, "9.9MB")]
        {
            assert_eq!(bytes(n), text);
        }
        for (n, text) in [
            (350, "350ms"),
            (1_500, "1.5s"),
            (2_000, "2s"),
            (12_345, "12s"),
            (120_000, "2m"),
            (3_780_000, "1h3m"),
        ] {
            assert_eq!(duration(n), text);
        }
    }
}
