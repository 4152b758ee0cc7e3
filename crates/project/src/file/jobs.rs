//! Reads `[jobs.NAME]`: commands that run on a schedule.

use std::collections::BTreeMap;

use temps_core::model::{CronSchedule, JobSpec, MAX_JOBS, Millis, Spec};
use temps_schedule::{Schedule, ScheduleError};
use toml::Spanned;

use super::process::WEB_PROCESS;
use super::raw;
use super::validate::Problems;

const DEFAULT_TIMEOUT: Millis = 60 * 60_000;
const DEFAULT_TIMEZONE: &str = "UTC";

/// `spec` must already have its processes.
pub(super) fn parse_jobs(
    raw: &raw::RawFile,
    spec: &Spec,
    problems: &mut Problems,
) -> BTreeMap<String, JobSpec> {
    if let Some(name) = raw.jobs.keys().nth(MAX_JOBS) {
        let help = "let one job run several commands";
        problems.report_with_help(name.span(), format!("a project can have at most {MAX_JOBS} jobs"), help);
        return BTreeMap::new();
    }
    let jobs = raw.jobs.iter();
    jobs.filter_map(|(name, job)| Some((name.get_ref().clone(), parse_job(name, job, spec, problems)?)))
        .collect()
}

fn parse_job(
    name: &Spanned<String>,
    job: &raw::Job,
    spec: &Spec,
    problems: &mut Problems,
) -> Option<JobSpec> {
    problems.check_name("job", name);
    for (key, value, example) in
        [("command", &job.command, "./report"), ("schedule", &job.schedule, "30 2 * * *")]
    {
        if value.is_none() {
            let message = format!("[jobs.{}] needs `{key}`", name.get_ref());
            problems.report_with_help(name.span(), message, format!("for example, `{key} = \"{example}\"`"));
        }
    }
    let command = job.command.as_ref().map(|command| problems.check_command("the command", command));
    let schedule =
        job.schedule.as_ref().map(|expression| parse_schedule(expression, &job.timezone, problems));
    let timeout = problems.check_positive_duration("the timeout", &job.timeout, DEFAULT_TIMEOUT);
    let process = parse_process(&job.process, spec, problems);
    let (memory, cpus) = (job.memory.map(|memory| memory.0), job.cpus.map(|cpus| cpus.0));
    Some(JobSpec { command: command?, schedule: schedule?, timeout, process, memory, cpus })
}

pub(super) fn parse_schedule(
    expression: &Spanned<String>,
    zone: &raw::OptionalText,
    problems: &mut Problems,
) -> CronSchedule {
    let timezone = zone.as_ref().map_or(DEFAULT_TIMEZONE, |zone| zone.get_ref()).to_owned();
    if let Err(error) = Schedule::parse(expression.get_ref(), &timezone) {
        let value = zone.as_ref().filter(|_| matches!(error, ScheduleError::Zone(_))).unwrap_or(expression);
        problems.report_with_help(value.span(), error.to_string(), error.help());
    }
    CronSchedule {
        expression: expression.get_ref().split_whitespace().collect::<Vec<_>>().join(" "),
        timezone,
    }
}

/// The default is the same as for `temps run`.
fn parse_process(value: &raw::OptionalText, spec: &Spec, problems: &mut Problems) -> String {
    let names = || spec.processes.keys().map(String::as_str);
    let Some(value) = value else {
        return names()
            .find(|name| *name == WEB_PROCESS)
            .or_else(|| names().next())
            .unwrap_or_default()
            .to_owned();
    };
    if !spec.processes.contains_key(value.get_ref()) {
        let help = format!("use one of: {}", names().collect::<Vec<_>>().join(", "));
        problems.report_with_help(value.span(), format!("there is no process {:?}", value.get_ref()), help);
    }
    value.get_ref().clone()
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
