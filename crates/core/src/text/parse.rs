//! Parses and formats user-written values, so that `temps.toml` and environment settings share one syntax.

pub mod dns;
pub mod duration;

use std::fmt;

use crate::model::{MILLION, Strategy};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    pub message: String,
    /// Suggested fix, if the message does not include one.
    pub help: Option<String>,
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.help.as_ref().map_or(Ok(()), |help| write!(f, "; {help}"))
    }
}

impl From<String> for ParseError {
    fn from(message: String) -> Self {
        Self { message, help: None }
    }
}

/// Parses a percentage such as `5%` or `0.5%` into parts per million.
///
/// # Errors
/// Fails if `text` is malformed or above 100%.
pub fn percent(text: &str) -> Result<u64, String> {
    let invalid_error = || format!("\"{text}\" is not a percentage; use a value such as \"5%\" or \"0.5%\"");
    let number = text.strip_suffix('%').ok_or_else(invalid_error)?;
    let (integer, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_digits = |s: &str| !s.is_empty() && s.len() <= 4 && s.bytes().all(|b| b.is_ascii_digit());
    if !is_digits(integer) || !is_digits(fraction) {
        return Err(invalid_error());
    }
    let millionths = format!("{integer}{fraction:0<4}").parse::<u64>().map_err(|_| invalid_error())?;
    if millionths > MILLION {
        return Err(format!("\"{text}\" is more than 100%"));
    }
    Ok(millionths)
}

/// Formats parts per million as a percentage that [`percent`] can parse.
#[must_use]
pub fn format_percent(millionths: u64) -> String {
    let fraction = format!("{:04}", millionths % 10_000);
    match fraction.trim_end_matches('0') {
        "" => format!("{}%", millionths / 10_000),
        fraction => format!("{}.{fraction}%", millionths / 10_000),
    }
}

/// Parses an HTTP status code.
///
/// # Errors
/// Fails unless `text` is a number from 100 to 599.
pub fn status(text: &str) -> Result<u16, String> {
    let status = text.parse().ok().filter(|status| (100..=599).contains(status));
    status.ok_or_else(|| format!("\"{text}\" is not an HTTP status from 100 to 599"))
}

/// Parses an unsigned integer.
///
/// # Errors
/// Fails unless `text` consists of digits and fits in a `u32`.
pub fn number(text: &str) -> Result<u32, String> {
    let is_digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let number = text.parse().ok().filter(|_| is_digits);
    number.ok_or_else(|| format!("\"{text}\" is not a whole number from 0 to {}", u32::MAX))
}

/// Parses a strategy name.
///
/// # Errors
/// Fails with the list of valid names.
pub fn strategy(name: &str) -> Result<Strategy, ParseError> {
    let strategy = Strategy::ALL.into_iter().find(|s| s.as_str() == name);
    strategy.ok_or_else(|| {
        let names = Strategy::ALL.map(|s| format!("\"{}\"", s.as_str())).join(", ");
        ParseError {
            message: format!("unknown strategy \"{name}\""),
            help: Some(format!("expected one of {names}")),
        }
    })
}

/// Validates a URL path. `label` names the value in error messages.
///
/// # Errors
/// Fails unless `text` starts with `/` and is printable ASCII without spaces.
pub fn url_path(label: &str, text: &str) -> Result<(), ParseError> {
    if !text.starts_with('/') {
        let message = format!("{label} must start with `/`");
        return Err(ParseError { message, help: Some(format!("write \"/{text}\"")) });
    }
    if !text.bytes().all(|b| b.is_ascii_graphic()) {
        let message =
            format!("{label} must be printable ASCII without spaces; write other characters as %XX");
        return Err(message.into());
    }
    Ok(())
}

/// Parses a boolean.
///
/// # Errors
/// Fails unless `text` is `true` or `false`.
pub fn flag(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| format!("\"{text}\" is neither true nor false"))
}

#[cfg(test)]
mod tests {
    use super::{flag, format_percent, number, percent, status, strategy};

    #[test]
    fn parses_and_formats_percentages() {
        for (text, millionths) in [("5%", 50_000), ("0.5%", 5_000), ("100%", 1_000_000), ("0.0125%", 125)] {
            assert_eq!(percent(text), Ok(millionths), "{text}");
            assert_eq!(format_percent(millionths), text);
        }
        for text in ["5", "%", "-1%", "1.%", "101%", "1.23456%", ""] {
            assert!(percent(text).is_err(), "{text}");
        }
    }

    #[test]
    fn errors_describe_valid_values() {
        assert_eq!((number("0"), number("4294967295"), status("204")), (Ok(0), Ok(u32::MAX), Ok(204)));
        for text in ["", "-1", "+1", "1.5", "4294967296", "three"] {
            assert!(number(text).unwrap_err().contains("whole number"), "{text}");
        }
        assert!(status("99").is_err() && status("600").is_err() && status("ok").is_err());
        assert_eq!(flag("yes").unwrap_err(), "\"yes\" is neither true nor false");
        let error = strategy("blue-green").unwrap_err().to_string();
        assert!(error.ends_with("\"rolling\", \"blue_green\", \"canary\", \"recreate\""), "{error}");
    }
}
