//! Reads `[jobs.NAME]`: commands that run on a schedule.

use std::collections::BTreeMap;

use temps_core::model::{CronSchedule, JobSpec, MAX_JOBS, Millis, Spec};
use temps_schedule::{Schedule, ScheduleError};

use super::entry::Entry;
use super::process::WEB_PROCESS;

const DEFAULT_TIMEOUT: Millis = 60 * 60_000;
const DEFAULT_TIMEZONE: &str = "UTC";

/// `spec` must already have its processes.
pub(super) fn parse_jobs(section: Entry<'_>, spec: &Spec) -> BTreeMap<String, JobSpec> {
    if let Some(name) = section.names().nth(MAX_JOBS) {
        let help = "let one job run several commands";
        name.report_with_help(format!("a project can have at most {MAX_JOBS} jobs"), help);
        return BTreeMap::new();
    }
    section
        .entries()
        .filter_map(|(name, job)| Some((name.name("job"), parse_job(name, job, spec)?)))
        .collect()
}

fn parse_job(name: Entry<'_>, job: Entry<'_>, spec: &Spec) -> Option<JobSpec> {
    for (key, example) in [("command", "./report"), ("schedule", "30 2 * * *")] {
        if job.get(key).is_none() {
            let message = format!("[jobs.{}] needs `{key}`", name.text());
            name.report_with_help(message, format!("for example, `{key} = \"{example}\"`"));
        }
    }
    let command = job.get("command").map(|command| command.command("the command"));
    let schedule = parse_schedule(job);
    Some(JobSpec {
        timeout: job.at("timeout").positive_duration("the timeout").unwrap_or(DEFAULT_TIMEOUT),
        process: parse_process(job, spec),
        memory: job.at("memory").memory(),
        cpus: job.at("cpus").cpus(),
        command: command?,
        schedule: schedule?,
    })
}

/// Reads a section's `schedule` and `timezone`.
pub(super) fn parse_schedule(section: Entry<'_>) -> Option<CronSchedule> {
    let (expression, zone) = (section.get("schedule")?, section.get("timezone"));
    let timezone = zone.map_or(DEFAULT_TIMEZONE, Entry::text).to_owned();
    if let Err(error) = Schedule::parse(expression.text(), &timezone) {
        let entry = zone.filter(|_| matches!(error, ScheduleError::Zone(_))).unwrap_or(expression);
        entry.report_with_help(error.to_string(), error.help());
    }
    let expression = expression.text().split_whitespace().collect::<Vec<_>>().join(" ");
    Some(CronSchedule { expression, timezone })
}

/// The default is the same as for `temps run`.
fn parse_process(job: Entry<'_>, spec: &Spec) -> String {
    let names: Vec<_> = spec.processes.keys().map(String::as_str).collect();
    let Some(entry) = job.get("process") else {
        let default = names.iter().find(|name| **name == WEB_PROCESS).or(names.first());
        return default.copied().unwrap_or_default().to_owned();
    };
    if !names.contains(&entry.text()) {
        let help = format!("use one of: {}", names.join(", "));
        entry.report_with_help(format!("there is no process {:?}", entry.text()), help);
    }
    entry.text().to_owned()
}

#[cfg(test)]
mod tests {
    use crate::file::{FileView, parse};

    const JOB: &str = "[jobs.report]\ncommand = \"./report\"\n";

    #[test]
    fn fills_in_defaults_that_the_view_keeps() {
        let file = parse(&format!("[processes.api]\n[processes.web]\n{JOB}schedule = \" 30  2 * * *\""), "")
            .unwrap();
        let job = &file.spec.jobs["report"];
        assert_eq!((&*job.schedule.expression, &*job.schedule.timezone), ("30 2 * * *", "UTC"));
        assert_eq!((job.timeout, &*job.process), (3_600_000, "web"));
        let view = toml::to_string(&FileView::new("shop", &file)).unwrap();
        assert_eq!(parse(&view, "").unwrap().spec.jobs, file.spec.jobs);
    }

    #[test]
    fn points_at_the_value_that_is_wrong() {
        for (keys, marked_text, message) in [
            ("", "report", "[jobs.report] needs `schedule`"),
            ("schedule = '61 * * * *'", "'61 * * * *'", "is not a valid schedule"),
            ("schedule = '@daily'\ntimezone = 'Mars'", "'Mars'", "unknown time zone"),
            ("schedule = '@daily'\nprocess = 'api'", "'api'", "there is no process"),
            ("schedule = '@daily'\ntimeout = '0s'", "'0s'", "must be longer than 0"),
        ] {
            let text = format!("{JOB}{keys}");
            let problem = parse(&text, "").unwrap_err().remove(0);
            assert_eq!(&text[problem.span.unwrap()], marked_text);
            assert!(problem.message.contains(message), "{}", problem.message);
        }
    }
}
