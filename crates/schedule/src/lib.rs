//! Cron schedules in a time zone. All times are Unix milliseconds, and the caller supplies the current one.
//!
//! A schedule that names hours follows the local clock: a time that the clock skips is due when the clock jumps, and a
//! time that it repeats is due only the first time. A schedule for every hour follows elapsed time instead.

pub mod period;

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::{DateTime, date};
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};

const MAX_EXPRESSION_BYTES: usize = 256;
const MINUTE: u64 = 60_000;
/// The name of each field, and its number of values.
const FIELDS: [(&str, u32); 5] = [("minute", 60), ("hour", 24), ("day", 31), ("month", 12), ("weekday", 7)];

#[derive(Clone, Debug)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

/// Why a schedule cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("the schedule is longer than {MAX_EXPRESSION_BYTES} bytes")]
    TooLong,
    #[error("{expression:?} is not a valid schedule: {reason}")]
    Expression { expression: String, reason: String },
    #[error("unknown time zone {0:?}")]
    Zone(String),
}

impl Schedule {
    /// Parses five cron fields, or a name such as `@daily`, and an IANA time zone.
    ///
    /// # Errors
    /// Fails if either is invalid, or if the schedule is never due.
    pub fn parse(expression: &str, zone: &str) -> Result<Self, ScheduleError> {
        if expression.len() > MAX_EXPRESSION_BYTES {
            return Err(ScheduleError::TooLong);
        }
        let cron = parse_cron(expression)
            .map_err(|reason| ScheduleError::Expression { expression: expression.to_owned(), reason })?;
        let zone = find_zone(jiff::tz::db(), zone)
            .ok_or_else(|| ScheduleError::Zone(zone.chars().take(64).collect()))?;
        Ok(Self { cron, zone })
    }

    /// Returns the due times after `time`, in order.
    pub fn times_after(&self, time: u64) -> impl Iterator<Item = u64> {
        let first = to_timestamp(time).and_then(|time| self.next_after(time));
        let times = std::iter::successors(first, |time| self.next_after(*time));
        times.map_while(|time| u64::try_from(time.as_millisecond()).ok())
    }

    /// Returns the last due time that is later than `after` and not later than `until`. The cost does not grow with
    /// the number of due times in between.
    #[must_use]
    pub fn last_between(&self, after: u64, until: u64) -> Option<u64> {
        let mut window = MINUTE;
        loop {
            let start = until.saturating_sub(window).max(after);
            let last = self.times_after(start).take_while(|time| *time <= until).last();
            if last.is_some() || start == after {
                return last;
            }
            window = window.saturating_mul(2);
        }
    }

    /// Formats a time in the schedule's zone, as `Sun 2027-03-28 03:00 CEST`.
    #[must_use]
    pub fn format(&self, time: u64) -> String {
        let local_time = to_timestamp(time).unwrap_or_default().to_zoned_datetime(self.zone.clone());
        local_time.strftime("%a %Y-%m-%d %H:%M %Z").to_string()
    }

    fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let local_time = time.to_zoned_datetime(self.zone.clone());
        if (0..24).all(|hour| self.cron.pattern.hour_match(hour).unwrap_or(false)) {
            return self.cron.find_next_occurrence(&local_time, false).ok().map(|next| next.timestamp());
        }
        // `croner` follows the local clock only for a single time of day. It would skip or double `0 2,14 * * *`.
        let mut clock_time = local_time.datetime();
        loop {
            clock_time = self.cron.find_next_occurrence(&clock_time, false).ok()?;
            let next = self.resolve(clock_time)?;
            if next > time {
                return Some(next);
            }
        }
    }

    /// Returns when the local clock first shows `clock_time` or a later time.
    fn resolve(&self, clock_time: DateTime) -> Option<Timestamp> {
        let candidates = self.zone.to_ambiguous_timestamp(clock_time);
        let earlier = candidates.earlier().ok()?;
        match candidates.offset() {
            AmbiguousOffset::Gap { .. } => self.zone.following(earlier).next().map(|jump| jump.timestamp()),
            AmbiguousOffset::Unambiguous { .. } | AmbiguousOffset::Fold { .. } => Some(earlier),
        }
    }
}

/// Returns the first time after `time` at which a schedule is due.
///
/// # Errors
/// See [`Schedule::parse`].
pub fn next_time(expression: &str, zone: &str, time: u64) -> Result<Option<u64>, String> {
    let schedule = Schedule::parse(expression, zone).map_err(|error| error.to_string())?;
    Ok(schedule.times_after(time).next())
}

impl ScheduleError {
    /// Says what to write instead.
    #[must_use]
    pub fn help(&self) -> &'static str {
        match self {
            Self::TooLong | Self::Expression { .. } => {
                "write minute (0-59), hour (0-23), day (1-31), month (1-12) and weekday (0-7), as in \"30 2 * * *\", or one of @hourly, @daily, @weekly, @monthly and @yearly"
            }
            Self::Zone(_) => {
                "use a name from the IANA time zone database, such as \"Europe/Berlin\" or \"UTC\""
            }
        }
    }
}

/// Looks up a time zone. Falls back to the bundled zones, because a system upgrade can remove names such as
/// `US/Pacific`.
#[must_use]
pub fn find_zone(installed: &TimeZoneDatabase, name: &str) -> Option<TimeZone> {
    let zone = installed.get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok()?;
    // Reject `localtime`, which would mean a different zone on each machine.
    (!zone.is_unknown() && !name.eq_ignore_ascii_case("localtime")).then_some(zone)
}

fn parse_cron(expression: &str) -> Result<Cron, String> {
    let is_name = expression.contains('@');
    let field_count = expression.split_whitespace().count();
    if !is_name && field_count != 5 {
        return Err(format!("it needs 5 fields, not {field_count}"));
    }
    if !is_name {
        expression
            .split_whitespace()
            .zip(FIELDS)
            .try_for_each(|(field, limits)| check_field(field, limits))?;
    }
    // `5/15` is common for `5-59/15`.
    let parser =
        CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).sloppy_ranges(true).build();
    let cron = parser.parse(&without_empty_entries(expression)).map_err(|error| match error {
        _ if is_name => "unknown name".to_owned(),
        CronError::InvalidPattern(reason)
        | CronError::IllegalCharacters(reason)
        | CronError::ComponentError(reason) => reason.trim_end_matches('.').to_lowercase(),
        other => other.to_string(),
    })?;
    // Every possible pair of date and weekday occurs within 40 years, and the search ends in the year 5000.
    match cron.find_next_occurrence(&date(4950, 1, 1).at(0, 0, 0, 0), true) {
        Ok(_) => Ok(cron),
        Err(_) => Err("there is no such date".to_owned()),
    }
}

/// Drops the stray commas of lists such as `1,15,`, which cron accepts and `croner` does not.
fn without_empty_entries(expression: &str) -> String {
    let entries =
        |field: &str| field.split(',').filter(|entry| !entry.is_empty()).collect::<Vec<_>>().join(",");
    expression.split_whitespace().map(entries).collect::<Vec<_>>().join(" ")
}

/// Explains common mistakes that `croner` accepts, or reports in its own terms.
fn check_field(field: &str, (name, value_count): (&str, u32)) -> Result<(), String> {
    for part in field.split(',') {
        let (range, step) = part.split_once('/').unwrap_or((part, ""));
        let bounds = range
            .split_once('-')
            .and_then(|(from, to)| Some((from.parse::<u32>().ok()?, to.parse::<u32>().ok()?)));
        if step.parse().is_ok_and(|step: u32| step > value_count) {
            return Err(format!("the step {step} is larger than the range of the {name} field"));
        }
        // Sunday is both 0 and 7.
        if let Some((from, to)) = bounds.filter(|(from, to)| from > to && (name, *to) != ("weekday", 0)) {
            return Err(format!(
                "the range {from}-{to} runs backwards; write two ranges, separated by a comma"
            ));
        }
        if let Some(word) = range.split(|c: char| !c.is_alphabetic()).find(|word| word.len() > 4) {
            return Err(format!("{word:?} is too long; names have three letters, such as MON or JAN"));
        }
    }
    Ok(())
}

/// Rounds down to a second, because `croner` counts in seconds.
fn to_timestamp(time: u64) -> Option<Timestamp> {
    Timestamp::from_second(i64::try_from(time / 1_000).ok()?).ok()
}

#[cfg(test)]
mod tests;
