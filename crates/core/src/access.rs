//! Parsing and display of grants, validity periods and account status, shared by all user interfaces.

mod expiry;

use std::collections::BTreeMap;

use crate::model::{DAY, Millis};
use crate::text;
use crate::text::parse::duration;

pub use expiry::{next_clock_record, token_time_left};

/// Largest number accepted in a duration such as `90d`.
const MAX_DAYS: u32 = 3_650;

/// Parses a duration, also accepting days: `90d`, `12h`.
///
/// # Errors
/// Returns a user-facing message that describes the expected format.
pub fn parse_duration(input: &str) -> Result<Millis, String> {
    match input.strip_suffix('d').map(str::parse::<u32>) {
        Some(Ok(days)) if days <= MAX_DAYS => Ok(Millis::from(days) * DAY),
        Some(_) => Err(format!("the duration must be a whole number of days up to {MAX_DAYS}d, such as 90d")),
        None => duration::parse(input).map_err(|error| error.to_string()),
    }
}

/// Formats the remaining validity period: `89d`, `2h`, `expired`.
#[must_use]
pub fn format_time_left(millis: Millis) -> String {
    match millis {
        0 => "expired".to_owned(),
        millis if millis >= 2 * DAY => format!("{}d", millis / DAY),
        millis => text::duration(millis),
    }
}

/// Describes a grant whose projects have all been removed.
pub(crate) const NO_ROLE: &str = "without a role";

/// Formats a grant: `admin`, or `deployer in my-app, viewer in shop`.
#[must_use]
pub fn format_grant(role: &str, projects: &BTreeMap<String, String>) -> String {
    if projects.is_empty() {
        return if role.is_empty() { NO_ROLE } else { role }.to_owned();
    }
    let grants: Vec<_> = projects.iter().map(|(project, role)| format!("{role} in {project}")).collect();
    grants.join(", ")
}

/// Whether a user can sign in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountStatus {
    Disabled,
    /// The user has set a password.
    Active,
    /// The user has a password setup code. Holds the time until the code expires.
    HasCode(Millis),
    /// The setup code expired before it was used.
    CodeExpired,
    /// The user has neither a password nor a setup code.
    NoPassword,
}

impl AccountStatus {
    /// Returns the status of an enabled account. `code_ttl` is the time until the setup code expires: 0 if it
    /// has expired, `None` if there is no code.
    #[must_use]
    pub fn new(code_ttl: Option<Millis>, has_password: bool) -> Self {
        match (code_ttl, has_password) {
            (_, true) => Self::Active,
            (Some(0), false) => Self::CodeExpired,
            (Some(ttl), false) => Self::HasCode(ttl),
            (None, false) => Self::NoPassword,
        }
    }

    #[must_use]
    pub fn text(self) -> String {
        match self {
            Self::Disabled => "disabled".to_owned(),
            Self::Active => "active".to_owned(),
            Self::HasCode(ttl) => format!("must set a password within {}", format_time_left(ttl)),
            Self::CodeExpired => "code expired".to_owned(),
            Self::NoPassword => "has no password".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AccountStatus, format_grant, format_time_left, parse_duration};

    #[test]
    fn parses_and_formats_days() {
        assert_eq!(parse_duration("90d"), Ok(7_776_000_000));
        assert_eq!(parse_duration("12h"), Ok(43_200_000));
        assert!(
            parse_duration("d").is_err() && parse_duration("4000d").is_err() && parse_duration("x").is_err()
        );
        for (millis, text) in [(0, "expired"), (7_776_000_000, "90d"), (7_200_000, "2h")] {
            assert_eq!(format_time_left(millis), text);
        }
    }

    #[test]
    fn formats_global_and_per_project_grants() {
        assert_eq!(format_grant("admin", &[].into()), "admin");
        let projects = [("shop", "deployer"), ("blog", "viewer")];
        let projects = projects.map(|(project, role)| (project.to_owned(), role.to_owned())).into();
        assert_eq!(format_grant("", &projects), "viewer in blog, deployer in shop");
    }

    #[test]
    fn describes_account_status() {
        for (status, expected) in [
            (AccountStatus::Disabled, "disabled"),
            (AccountStatus::new(None, true), "active"),
            (AccountStatus::new(Some(7_200_000), false), "must set a password within 2h"),
            (AccountStatus::new(Some(0), false), "code expired"),
            (AccountStatus::new(None, false), "has no password"),
        ] {
            assert_eq!(status.text(), expected);
        }
    }
}
