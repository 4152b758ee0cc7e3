use jiff::Timestamp;
use jiff::tz::{TimeZoneDatabase, offset};

use super::{Schedule, find_zone};

fn millis(time: &str) -> u64 {
    time.parse::<Timestamp>().unwrap().as_millisecond().try_into().unwrap()
}

/// Returns the next due times as `03-28 03:00 CEST`.
fn next_times(expression: &str, zone: &str, after: &str, count: usize) -> String {
    let schedule = Schedule::parse(expression, zone).unwrap();
    let times =
        schedule.times_after(millis(after)).take(count).map(|time| schedule.format(time)[9..].to_owned());
    times.collect::<Vec<_>>().join(", ")
}

#[test]
fn daylight_saving_time_neither_skips_nor_doubles_a_time() {
    let (spring, autumn) = ("2027-03-28T00:10+01", "2027-10-31T01:10+02");
    for (expression, after, expected) in [
        ("30 2 * * *", spring, "03-28 03:00 CEST, 03-29 02:30 CEST, 03-30 02:30 CEST"),
        ("0 2,14 * * *", spring, "03-28 03:00 CEST, 03-28 14:00 CEST, 03-29 02:00 CEST"),
        ("0 */2 * * *", spring, "03-28 03:00 CEST, 03-28 04:00 CEST, 03-28 06:00 CEST"),
        ("30 * * * *", spring, "03-28 00:30 CET, 03-28 01:30 CET, 03-28 03:30 CEST"),
        ("30 2 * * *", autumn, "10-31 02:30 CEST, 11-01 02:30 CET, 11-02 02:30 CET"),
        ("0,30 2 * * *", autumn, "10-31 02:00 CEST, 10-31 02:30 CEST, 11-01 02:00 CET"),
        ("30 2 * * *", "2027-10-31T02:10+01", "11-01 02:30 CET, 11-02 02:30 CET, 11-03 02:30 CET"),
        ("@hourly", autumn, "10-31 02:00 CEST, 10-31 02:00 CET, 10-31 03:00 CET"),
    ] {
        assert_eq!(next_times(expression, "Europe/Berlin", after, 3), expected, "{expression} after {after}");
    }
}

#[test]
fn reads_what_crontabs_contain() {
    for (expression, expected) in [
        ("5/20 * * * *", "01-01 00:05 UTC, 01-01 00:25 UTC"),
        (" 0\t9  * * mon-FRI ", "01-01 09:00 UTC, 01-04 09:00 UTC"),
        ("00 03 * * 7", "01-03 03:00 UTC, 01-10 03:00 UTC"),
        ("0 0 L jan,feb *", "01-31 00:00 UTC, 02-28 00:00 UTC"),
        ("0 0 2 * MON", "01-02 00:00 UTC, 01-04 00:00 UTC"),
        ("0 0 29 2 *", "02-29 00:00 UTC, 02-29 00:00 UTC"),
        ("0 0 2,,15, * *", "01-02 00:00 UTC, 01-15 00:00 UTC"),
        ("@midnight", "01-02 00:00 UTC, 01-03 00:00 UTC"),
    ] {
        assert_eq!(next_times(expression, "UTC", "2027-01-01T00:00:00.5Z", 2), expected, "{expression}");
    }
}

#[test]
fn says_why_a_schedule_is_refused() {
    for (expression, zone, expected) in [
        ("", "UTC", "needs 5 fields, not 0"),
        ("0 0 2 * * *", "UTC", "needs 5 fields, not 6"),
        ("0 24 * * *", "UTC", "out of bounds"),
        ("*/0 * * * *", "UTC", "zero"),
        ("0 0 30 2 *", "UTC", "there is no such date"),
        ("@reboot", "UTC", "unknown name"),
        (&"1,".repeat(200), "UTC", "longer than 256 bytes"),
        ("@daily", "Berlin", "unknown time zone \"Berlin\""),
        ("@daily", "localtime", "unknown time zone"),
        ("@daily", "../../etc/passwd", "unknown time zone"),
    ] {
        let message = Schedule::parse(expression, zone).unwrap_err().to_string();
        assert!(message.contains(expected), "{expression}: {message}");
    }
}

#[test]
fn finds_the_last_due_time_of_a_long_period() {
    let last = |expression, after, until| {
        Schedule::parse(expression, "UTC").unwrap().last_between(after, millis(until))
    };
    assert_eq!(last("* * * * *", 0, "2027-06-01T10:00:59Z"), Some(millis("2027-06-01T10:00Z")));
    assert_eq!(last("@yearly", 0, "2027-06-01T10:00Z"), Some(millis("2027-01-01T00:00Z")));
    assert_eq!(last("@daily", millis("2027-06-01T00:00Z"), "2027-06-01T10:00Z"), None);
    assert_eq!(last("@daily", millis("2030-01-01T00:00Z"), "2027-06-01T10:00Z"), None);
}

#[test]
fn explains_common_mistakes() {
    for (expression, reason) in
        [("*/90 * * * *", "step 90"), ("0 22-2 * * *", "runs backwards"), ("0 0 * * Monday", "three letters")]
    {
        let error = crate::Schedule::parse(expression, "UTC").unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn zone_that_the_machine_lacks_comes_from_the_bundled_ones() {
    let zone = find_zone(&TimeZoneDatabase::none(), "US/Pacific").unwrap();
    assert_eq!(zone.to_offset("2027-01-01T00:00Z".parse().unwrap()), offset(-8));
}
