//! Reads `[health]`, `[deploy]`, `[rollback]` and `[assets]`. [`Setting`] defines their keys and how values
//! are parsed and formatted.

use temps_core::model::{Setting, SettingKind, Spec};
use temps_core::text;
use temps_core::text::parse::ParseError;
use toml::de::DeValue;

use super::entry::Entry;
use super::schema::amount_text;

/// Applies the file's settings to `spec`.
pub(super) fn apply_settings(root: Entry<'_>, spec: &mut Spec) {
    for setting in Setting::ALL {
        let Some(entry) = find(root, *setting) else { continue };
        match value_text(*setting, entry).and_then(|text| setting.parse_value(&text)) {
            Ok(value) => setting.put(spec, Some(&value)),
            Err(error) => entry.report_parse_error(error),
        }
    }
    check_rollout_can_progress(root, spec);
    check_deadline(root, spec);
}

pub(super) fn find(root: Entry<'_>, setting: Setting) -> Option<Entry<'_>> {
    let (section, key) = setting.section_and_name();
    root.at(section).get(key)
}

/// Returns the first of `settings` that appears in the file.
fn find_first<'a>(root: Entry<'a>, settings: &[Setting]) -> Entry<'a> {
    settings.iter().find_map(|setting| find(root, *setting)).unwrap_or(root)
}

/// Checks a value's type and returns it as unquoted text.
fn value_text(setting: Setting, entry: Entry<'_>) -> Result<String, ParseError> {
    use SettingKind::{Duration, Flag, Host, Number, Path, Percent, Retention, Status, Strategy};
    let text = match (setting.kind(), entry.value()) {
        (Flag, Some(DeValue::Boolean(flag))) => Some(flag.to_string()),
        (
            Path | Host | Strategy | Percent | Duration | Retention | Status,
            Some(value @ DeValue::String(_)),
        )
        | (Number | Duration | Retention | Status, Some(value @ DeValue::Integer(_))) => amount_text(value),
        _ => None,
    };
    let expected_type = match setting.kind() {
        Path | Host | Strategy => "a quoted string",
        Duration | Retention => "a duration such as \"30s\"",
        Number => "a whole number without quotes",
        Percent => "a percentage such as \"5%\"",
        Status => "an HTTP status such as 200",
        Flag => "true or false, without quotes",
    };
    text.ok_or_else(|| format!("{} must be {expected_type}", setting.section_and_name().1).into())
}

fn check_rollout_can_progress(root: Entry<'_>, spec: &Spec) {
    if spec.deploy.max_surge > 0 || spec.deploy.max_unavailable > 0 {
        return;
    }
    let entry = find_first(root, &[Setting::MaxSurge, Setting::MaxUnavailable]);
    let message = "max_surge and max_unavailable cannot both be 0: no instance could ever be replaced";
    let help = "set `max_surge = 1` to start a new instance before an old one stops";
    entry.report_with_help(message, help);
}

/// Checks that the deadline leaves enough time for the whole start period plus the health checks that follow
/// it.
fn check_deadline(root: Entry<'_>, spec: &Spec) {
    let health_check_time = spec.health.interval.saturating_mul(u64::from(spec.health.healthy_threshold));
    let min_deadline = spec.health.start_period.saturating_add(health_check_time);
    if min_deadline <= spec.deploy.deadline {
        return;
    }
    let entry = find_first(
        root,
        &[Setting::Deadline, Setting::StartPeriod, Setting::HealthInterval, Setting::HealthyThreshold],
    );
    let message = format!(
        "no release could become healthy in time: `deadline` is {}, but `start_period` ({}) and {} health checks ({} apart) take {} in total",
        text::duration(spec.deploy.deadline),
        text::duration(spec.health.start_period),
        spec.health.healthy_threshold,
        text::duration(spec.health.interval),
        text::duration(min_deadline),
    );
    let help = format!("set `deadline = \"{}\"` or more in [deploy]", text::duration(min_deadline));
    entry.report_with_help(message, help);
}
