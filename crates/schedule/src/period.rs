//! Reads the ends of a past period as people write them: `2h`, `yesterday 14:00`, `tuesday` or a date.
//!
//! Where a text can mean several moments, such as a whole day or an hour that the clock repeats, the period
//! includes all of them.

use std::ops::Range;

use jiff::civil::{Date, DateTime, Time};
use jiff::{Span, Timestamp, ToSpan, ZonedDateTime};

const MAX_BYTES: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Since,
    /// A time without a day is the first one after this start, if there is one.
    Until(Option<Timestamp>),
}

/// Returns the period in Unix nanoseconds. An empty text leaves that end open.
///
/// # Errors
/// Returns a message that says what to write instead.
pub fn parse(since: &str, until: &str, now: &ZonedDateTime) -> Result<Range<u64>, String> {
    let read = |text: &str, end| {
        match text.trim() {
        "" => Ok(None),
        text => Some(text).filter(|text| text.len() <= MAX_BYTES).and_then(|text| moment(text, end, now)).map(Some).ok_or_else(|| {
            let text = String::from_iter(text.chars().take(MAX_BYTES));
            format!("{text:?} is not a time; write it like `2h`, `14:00`, `yesterday 14:00`, `tuesday` or `2027-01-05 14:00`")
        }),
    }
    };
    let start = read(since, End::Since)?;
    let end = read(until, End::Until(start))?;
    let local =
        |time: Timestamp| time.to_zoned_datetime(now.time_zone().clone()).strftime("%F %T %Z").to_string();
    match (start, end) {
        (Some(start), _) if start > now.timestamp() + 1.minute() => {
            Err(format!("the period begins in the future, at {}", local(start)))
        }
        (Some(start), Some(end)) if start >= end => Err(format!(
            "the period ends at {}, but begins at {}; swap the two times",
            local(end),
            local(start)
        )),
        _ => {
            let nanos = |time: Timestamp| u64::try_from(time.as_nanosecond().max(0)).unwrap_or(u64::MAX);
            Ok(start.map_or(0, nanos)..end.map_or(u64::MAX, |end| nanos(end).max(1)))
        }
    }
}

/// Writes Unix nanoseconds so that [`parse`] reads exactly the same time in any zone.
#[must_use]
pub fn format_nanos(time: u64) -> String {
    Timestamp::from_nanosecond(time.into()).unwrap_or_default().to_string()
}

/// Reads a date and a time with an offset, such as `2027-01-05 14:00 +01:00` or `2027-01-05 13:00 UTC`.
#[must_use]
pub fn parse_with_offset(text: &str) -> Option<Timestamp> {
    text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-").parse().ok()
}

fn moment(text: &str, end: End, now: &ZonedDateTime) -> Option<Timestamp> {
    if let Some(time) = parse_with_offset(text) {
        return Some(time);
    }
    let (text, zone) = (text.to_lowercase(), now.time_zone());
    if text == "now" {
        return Some(now.timestamp());
    }
    // `14:00:00` would also be a duration.
    if let Some(age) = text.parse::<Span>().ok().filter(|_| !text.contains(':')) {
        return Some(now.checked_sub(age.abs()).ok()?.timestamp());
    }
    let resolve = |time: DateTime| {
        let candidates = zone.to_ambiguous_timestamp(time);
        if end == End::Since { candidates.earlier() } else { candidates.later() }.ok()
    };
    if let Some(date) = day(&text, now.date()) {
        let date = if end == End::Since { date } else { date.tomorrow().ok()? };
        return Some(date.to_zoned_datetime(zone.clone()).ok()?.timestamp());
    }
    if let Some(time) = clock_time(&text) {
        let on = |date: Date| resolve(date.to_datetime(time));
        let End::Until(Some(start)) = end else {
            return on(now.date())
                .filter(|time| *time <= now.timestamp())
                .or_else(|| on(now.date().yesterday().ok()?));
        };
        let date = zone.to_datetime(start).date();
        return on(date).filter(|time| *time > start).or_else(|| on(date.tomorrow().ok()?));
    }
    let (date, time) = text.rsplit_once([' ', 't'])?;
    resolve(day(date.trim(), now.date())?.to_datetime(clock_time(time)?))
}

fn day(text: &str, today: Date) -> Option<Date> {
    let (name, first) = text.strip_prefix("last ").map_or((text, 0), |name| (name, 1));
    let mut week = today.series((-1).day()).skip(first).take(7);
    match text {
        "today" => Some(today),
        "yesterday" => today.yesterday().ok(),
        _ => week
            .find(|date| name.len() >= 3 && date.strftime("%A").to_string().to_lowercase().starts_with(name))
            .or_else(|| Date::strptime("%Y-%m-%d", text).ok().filter(|date| date.year() >= 1970)),
    }
}

fn clock_time(text: &str) -> Option<Time> {
    ["%H:%M", "%H:%M:%S%.f"].into_iter().find_map(|format| Time::strptime(format, text).ok())
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use jiff::tz::TimeZone;

    use super::{format_nanos, parse};

    /// Parses at 10:30 on Wednesday, 28 October 2026 in Berlin, three days after the clocks went back.
    fn period(since: &str, until: &str) -> Result<[String; 2], String> {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2026-10-28T09:30Z".parse::<Timestamp>().unwrap().to_zoned_datetime(berlin);
        parse(since, until, &now).map(|period| [period.start, period.end].map(format_nanos))
    }

    #[test]
    fn reads_times_as_people_write_them() {
        for (text, expected) in [
            ("2h", "28T07:30:00"),
            ("1h30m", "28T08:00:00"),
            ("10m ago", "28T09:20:00"),
            ("2 days", "26T09:30:00"),
            ("9:15", "28T08:15:00"),
            ("09:15:20", "28T08:15:20"),
            ("23:00", "27T22:00:00"),
            (" Yesterday 14:00", "27T13:00:00"),
            ("tue", "26T23:00:00"),
            ("wednesday", "27T23:00:00"),
            ("last Wednesday 14:00", "21T12:00:00"),
            ("2026-10-20", "19T22:00:00"),
            ("2026-10-20T14:00", "20T12:00:00"),
            ("2026-10-20 14:00 UTC", "20T14:00:00"),
            ("2026-10-20T14:00:00.000000007Z", "20T14:00:00.000000007"),
        ] {
            assert_eq!(period(text, "").unwrap()[0], format!("2026-10-{expected}Z"), "{text}");
        }
    }

    #[test]
    fn period_includes_everything_that_its_ends_can_mean() {
        for (since, until, expected) in [
            ("yesterday", "yesterday", ["26T23:00", "27T23:00"]),
            ("sunday 02:30", "sunday 02:30", ["25T00:30", "25T01:30"]),
            ("monday 14:00", "15:00", ["26T13:00", "26T14:00"]),
            ("monday 23:00", "1:00", ["26T22:00", "27T00:00"]),
        ] {
            assert_eq!(period(since, until).unwrap(), expected.map(|time| format!("2026-10-{time}:00Z")));
        }
    }

    #[test]
    fn refuses_what_it_would_have_to_guess() {
        for text in
            ["5", "t", "last", "05/01/2026", "26-10-20", "2026-13-01", "25:00", "yesterday noon", "é é"]
        {
            assert!(period(text, "").unwrap_err().contains("is not a time"), "{text}");
        }
        assert!(period("1h", "2h").unwrap_err().contains("swap the two times"));
        assert!(period("2027-10-20", "").unwrap_err().contains("in the future"));
    }
}
