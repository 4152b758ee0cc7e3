//! `--since` and `--until`. They are read here, because only this machine knows the user's time zone.

use std::ops::Range;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use temps_schedule::period::{format_nanos, parse};

use crate::exit::Failure;

/// All times are Unix nanoseconds.
pub(super) struct Period {
    nanos: Range<u64>,
    now: u64,
}

impl Period {
    pub(super) fn parse(since: Option<&str>, until: Option<&str>, zone: &TimeZone) -> Result<Self, Failure> {
        let now = Timestamp::now();
        let nanos =
            parse(since.unwrap_or_default(), until.unwrap_or_default(), &now.to_zoned_datetime(zone.clone()));
        Ok(Self {
            nanos: nanos.map_err(Failure::usage)?,
            now: u64::try_from(now.as_nanosecond()).unwrap_or_default(),
        })
    }

    pub(super) fn is_limited(&self) -> bool {
        self.nanos != (0..u64::MAX)
    }

    /// Returns the start as the API takes it.
    pub(super) fn since(&self) -> String {
        if self.nanos.start > 0 { format_nanos(self.nanos.start) } else { String::new() }
    }

    /// Returns the end as the API takes it.
    pub(super) fn until(&self) -> String {
        if self.nanos.end < u64::MAX { format_nanos(self.nanos.end) } else { String::new() }
    }

    /// Returns the end in milliseconds, if it is in the past.
    pub(super) fn end_ms(&self) -> Option<u64> {
        (self.nanos.end < self.now).then_some(self.nanos.end / 1_000_000)
    }

    /// Returns the length of the part that has passed, if the period has a start.
    pub(super) fn length_ms(&self) -> Option<u64> {
        (self.nanos.start > 0)
            .then(|| self.nanos.end.min(self.now).saturating_sub(self.nanos.start) / 1_000_000)
    }
}
