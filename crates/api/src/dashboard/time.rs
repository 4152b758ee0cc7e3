//! How pages print a point in time. The server writes UTC, and the page's script converts it to the browser's zone.

use std::fmt;

use askama::filters::{Html, escape};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use super::format::{IntoU64, ago};

/// A point in time, which a template prints as a `<time>` element.
#[derive(Clone, Copy)]
pub(super) struct Time {
    wall_ms: u64,
    style: Style,
}

#[derive(Clone, Copy)]
enum Style {
    Full,
    Short,
    /// Names its zone, for sentences that also appear on pages without a footer.
    Zoned,
    Ago {
        now_ms: u64,
    },
}

/// Prints the date and the time of day.
pub(super) fn time(wall_ms: impl IntoU64) -> Time {
    Time { wall_ms: wall_ms.into_u64(), style: Style::Full }
}

impl Time {
    /// Leaves out the date if it is today's.
    pub(super) fn short(self) -> Self {
        Self { style: Style::Short, ..self }
    }

    /// Prints the age instead, such as `5 min ago`.
    pub(super) fn ago(self, now_ms: impl IntoU64) -> Self {
        Self { style: Style::Ago { now_ms: now_ms.into_u64() }, ..self }
    }

    /// Returns the time with its zone as plain text. [`with_times`] turns it into an element again.
    pub(super) fn text(self) -> String {
        in_utc(self.wall_ms, "%Y-%m-%d %H:%M:%S UTC")
    }
}

impl askama::filters::HtmlSafe for Time {}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_today = || in_utc(self.wall_ms, "%F") == in_utc(temps_ledger::wall_clock(), "%F");
        let (style, text) = match self.style {
            Style::Ago { now_ms } => ("ago", ago(self.wall_ms, now_ms)),
            Style::Short if is_today() => ("short", in_utc(self.wall_ms, "%T")),
            Style::Short => ("short", in_utc(self.wall_ms, "%F %T")),
            Style::Zoned => ("zoned", self.text()),
            Style::Full => ("full", in_utc(self.wall_ms, "%F %T")),
        };
        write!(
            f,
            "<time data-style=\"{style}\" datetime=\"{}\">{text}</time>",
            in_utc(self.wall_ms, "%FT%TZ")
        )
    }
}

/// A sentence of the API or of the CLI's wording, whose times a template prints as `<time>` elements.
pub(super) struct Sentence(String);

/// Finds the times in a sentence: `2027-01-15T08:00:00Z` and `2027-01-15 08:00:00 UTC`. A time inside a word, a
/// quotation or a command stays as it is, because the user may copy it.
pub(super) fn with_times(sentence: impl AsRef<str>) -> Sentence {
    Sentence(sentence.as_ref().to_owned())
}

impl askama::filters::HtmlSafe for Sentence {}

impl fmt::Display for Sentence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escaped = |text| escape(text, Html).map_err(|_| fmt::Error);
        let (text, mut written) = (self.0.as_str(), 0);
        for (offset, _) in text.match_indices(" 2") {
            let (before, rest) = text.split_at(offset + 1);
            let is_literal = ['`', '"'].iter().any(|quote| before.matches(*quote).count() % 2 == 1);
            if let Some((wall_ms, len)) = leading_time(rest).filter(|_| !is_literal && offset >= written) {
                write!(f, "{}{}", escaped(&before[written..])?, Time { wall_ms, style: Style::Zoned })?;
                written = before.len() + len;
            }
        }
        write!(f, "{}", escaped(&text[written..])?)
    }
}

/// Returns the time at the start of `text`, and its length.
fn leading_time(text: &str) -> Option<(u64, usize)> {
    let (clock, rest) = text.split_at_checked("2027-01-15T08:00:00".len())?;
    let zone = ["Z", " UTC"].into_iter().find(|zone| rest.starts_with(zone))?;
    let timestamp = Offset::UTC.to_timestamp(clock.parse::<DateTime>().ok()?).ok()?;
    Some((timestamp.as_millisecond().try_into().ok()?, clock.len() + zone.len()))
}

fn in_utc(wall_ms: u64, pattern: &str) -> String {
    let timestamp = i64::try_from(wall_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    timestamp.map_or_else(|| "–".to_owned(), |timestamp| timestamp.strftime(pattern).to_string())
}

#[cfg(test)]
mod tests {
    use super::with_times;

    #[test]
    fn times_in_a_sentence_become_elements() {
        let element =
            r#"<time data-style="zoned" datetime="2027-01-15T08:00:00Z">2027-01-15 08:00:00 UTC</time>"#;
        let sentence = with_times("<b> at 2027-01-15T08:00:00Z, or 2027-01-15 08:00:00 UTC & 2 é");
        assert_eq!(sentence.to_string(), format!("&#60;b&#62; at {element}, or {element} &#38; 2 é"));
        for text in
            ["run `temps x --to 2027-01-15T08:00:00Z`", "a-2027-01-15T08:00:00Z", "at 2027-13-15T08:00:00Z"]
        {
            assert_eq!(with_times(text).to_string(), text);
        }
    }
}
