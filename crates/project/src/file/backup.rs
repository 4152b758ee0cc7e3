//! Reads and shows `[backup]`: when and where the volumes are backed up.

use serde::Serialize;
use temps_core::model::{BackupRules, Retention};
use temps_core::text::parse::duration::format;

use super::validate::Problems;
use super::{jobs, raw};

#[derive(Debug, Serialize)]
pub(super) struct BackupView<'a> {
    enabled: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timezone: Option<&'a str>,
    pause: bool,
    max_pause: String,
    keep_last: u32,
    keep_daily: u32,
    keep_weekly: u32,
    keep_monthly: u32,
}

impl<'a> BackupView<'a> {
    pub(super) fn new(rules: &'a BackupRules) -> Self {
        Self {
            enabled: rules.enabled,
            to: rules.to.as_deref(),
            schedule: rules.schedule.as_ref().map(|schedule| &*schedule.expression),
            timezone: rules.schedule.as_ref().map(|schedule| &*schedule.timezone),
            pause: rules.pause,
            max_pause: format(rules.max_pause),
            keep_last: rules.keep.last,
            keep_daily: rules.keep.daily,
            keep_weekly: rules.keep.weekly,
            keep_monthly: rules.keep.monthly,
        }
    }
}

pub(super) fn parse_rules(raw: &raw::Backup, problems: &mut Problems) -> BackupRules {
    let defaults = BackupRules::default();
    if let Some(name) = &raw.to {
        if name.get_ref().contains('/') {
            problems.report_with_help(
                name.span(),
                "`to` takes the name of a destination",
                "add one with `temps backups add`",
            );
            return defaults;
        }
        problems.check_name("backup destination", name);
    }
    if let (Some(zone), None) = (&raw.timezone, &raw.schedule) {
        problems.report_with_help(
            zone.span(),
            "`timezone` needs a `schedule`",
            "for example, `schedule = \"0 3 * * *\"`",
        );
    }
    let mut count = |value: &raw::OptionalNumber, min, default| {
        let Some(value) = value else { return default };
        if !(min..=Retention::MAX_COUNT).contains(value.get_ref()) {
            problems.report(
                value.span(),
                format!("the number of backups to keep must be {min} to {}", Retention::MAX_COUNT),
            );
        }
        *value.get_ref()
    };
    let keep = Retention {
        last: count(&raw.keep_last, 1, defaults.keep.last),
        daily: count(&raw.keep_daily, 0, defaults.keep.daily),
        weekly: count(&raw.keep_weekly, 0, defaults.keep.weekly),
        monthly: count(&raw.keep_monthly, 0, defaults.keep.monthly),
    };
    BackupRules {
        enabled: raw.enabled.unwrap_or(defaults.enabled),
        to: raw.to.as_ref().map(|name| name.get_ref().clone()),
        schedule: raw
            .schedule
            .as_ref()
            .map(|expression| jobs::parse_schedule(expression, &raw.timezone, problems)),
        pause: raw.pause.unwrap_or(defaults.pause),
        max_pause: problems.check_positive_duration("the longest pause", &raw.max_pause, defaults.max_pause),
        keep,
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::BackupRules;

    use crate::file::{FileView, parse};

    #[test]
    fn an_empty_section_differs_from_none_and_the_view_keeps_every_key() {
        assert_eq!(parse("", "").unwrap().spec.backup, None);
        assert_eq!(parse("[backup]", "").unwrap().spec.backup, Some(BackupRules::default()));
        let keys = "to = 'offsite'\nschedule = '@hourly'\ntimezone = 'Asia/Tokyo'\npause = false\nmax_pause = '1m'\nkeep_daily = 0";
        let file = parse(&format!("[backup]\n{keys}"), "").unwrap();
        let view = toml::to_string(&FileView::new("shop", &file)).unwrap();
        assert_eq!(parse(&view, "").unwrap().spec.backup, file.spec.backup);
    }

    #[test]
    fn points_at_the_value_that_is_wrong() {
        for (key, value, message) in [
            ("schedule", "'61 * * * *'", "is not a valid schedule"),
            ("timezone", "'UTC'", "needs a `schedule`"),
            ("keep_last", "0", "must be 1 to 100"),
            ("keep_daily", "101", "must be 0 to 100"),
            ("max_pause", "'0s'", "must be longer than 0"),
        ] {
            let text = format!("[backup]\n{key} = {value}");
            let problem = parse(&text, "").unwrap_err().remove(0);
            assert_eq!(&text[problem.span.unwrap()], value);
            assert!(problem.message.contains(message), "{}", problem.message);
        }
    }
}
