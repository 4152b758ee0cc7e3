//! Reads `[backup]`: when and where the volumes are backed up.

use temps_core::model::{BackupRules, Retention};

use super::entry::Entry;
use super::jobs;

pub(super) fn parse_rules(section: Entry<'_>) -> BackupRules {
    let defaults = BackupRules::default();
    if section.at("to").text().contains('/') {
        section
            .at("to")
            .report_with_help("`to` takes the name of a destination", "add one with `temps backups add`");
        return defaults;
    }
    if let (Some(zone), None) = (section.get("timezone"), section.get("schedule")) {
        zone.report_with_help("`timezone` needs a `schedule`", "for example, `schedule = \"0 3 * * *\"`");
    }
    let count = |key, min| {
        let count = section.at(key).read()?;
        if !(min..=Retention::MAX_COUNT).contains(&count) {
            section
                .at(key)
                .report(format!("the number of backups to keep must be {min} to {}", Retention::MAX_COUNT));
        }
        Some(count)
    };
    BackupRules {
        enabled: section.at("enabled").read().unwrap_or(defaults.enabled),
        to: section.get("to").map(|name| name.name("backup destination")),
        schedule: jobs::parse_schedule(section),
        pause: section.at("pause").read().unwrap_or(defaults.pause),
        max_pause: section
            .at("max_pause")
            .positive_duration("the longest pause")
            .unwrap_or(defaults.max_pause),
        keep: Retention {
            last: count("keep_last", 1).unwrap_or(defaults.keep.last),
            daily: count("keep_daily", 0).unwrap_or(defaults.keep.daily),
            weekly: count("keep_weekly", 0).unwrap_or(defaults.keep.weekly),
            monthly: count("keep_monthly", 0).unwrap_or(defaults.keep.monthly),
        },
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
