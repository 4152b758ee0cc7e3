//! How pages print a point in time. The server writes UTC, and the page's script converts it to the browser's zone.

use std::fmt;

use jiff::Timestamp;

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
    Ago { now_ms: u64 },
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

    /// Returns the time with its zone as plain text, for sentences that cannot contain an element.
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
            Style::Full => ("full", in_utc(self.wall_ms, "%F %T")),
        };
        write!(
            f,
            "<time data-style=\"{style}\" datetime=\"{}\">{text}</time>",
            in_utc(self.wall_ms, "%FT%TZ")
        )
    }
}

fn in_utc(wall_ms: u64, pattern: &str) -> String {
    let timestamp = i64::try_from(wall_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    timestamp.map_or_else(|| "–".to_owned(), |timestamp| timestamp.strftime(pattern).to_string())
}
