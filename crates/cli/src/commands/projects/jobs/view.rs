//! Formats jobs and their runs as text and JSON.

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use temps_core::model::RunState;
use temps_core::text;
use temps_wire::proto::{Job, JobRun};
use temps_wire::wording::jobs as wording;

use crate::json;
use crate::screen::{Table, escape};
use crate::timeline::format_date;

pub(super) fn jobs_table(jobs: &[Job], zone: &TimeZone) -> String {
    let mut table = Table::new(["JOB", "SCHEDULE", "LAST RUN", "NEXT RUN"]);
    for job in jobs {
        let describe_run = |run: &JobRun| format!("{} {}", format_date(run.due_ms, zone), state(run));
        let last_run =
            job.runs.iter().find(|run| run.state() == Some(RunState::Running)).or(job.runs.first());
        table.add_row([
            job.name.clone(),
            schedule(job),
            last_run.map_or("-".to_owned(), describe_run),
            next_run(job, zone),
        ]);
    }
    table.render()
}

pub(super) fn describe_job(job: &Job, zone: &TimeZone) -> String {
    let fields = [
        ("Job", job.name.clone()),
        ("Command", job.command.clone()),
        ("Schedule", schedule(job)),
        ("Timeout", text::duration(job.timeout_ms)),
        ("Next run", next_run(job, zone)),
    ];
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    let header: Vec<_> = fields.map(|(label, value)| format!("{label:10}{}", escape(value))).collect();
    let mut table = Table::new(["RUN", "DUE", "STATE", "DURATION", "DETAILS"]);
    for run in &job.runs {
        let duration = wording::duration(run).unwrap_or_else(|| "-".to_owned());
        table.add_row([
            run.number.to_string(),
            format_date(run.due_ms, zone),
            state(run),
            duration,
            wording::details(run),
        ]);
    }
    let runs = if job.runs.is_empty() { "No runs yet.".to_owned() } else { table.render() };
    format!("{}\n\n{runs}", header.join("\n"))
}

pub(super) fn job_json(job: &Job) -> Value {
    json!({
        "name": job.name,
        "command": json::text_or_null(&job.command),
        "schedule": job.schedule,
        "timezone": job.timezone,
        "timeout_ms": job.timeout_ms,
        "paused_by": json::text_or_null(&job.paused_by),
        "next_run_at": json::time(job.next_ms),
        "note": json::text_or_null(&job.note),
        "runs": job.runs.iter().map(run_json).collect::<Vec<_>>(),
    })
}

pub(super) fn run_json(run: &JobRun) -> Value {
    json!({
        "number": run.number,
        "state": run.state,
        "detail": json::text_or_null(&run.detail),
        "exit_code": run.exit_code,
        "requested_by": json::text_or_null(&run.requested_by),
        "due_at": json::time(Some(run.due_ms)),
        "started_at": json::time(run.started_ms),
        "ended_at": json::time(run.ended_ms),
        "instance": run.instance.map(|id| format!("i{id}")),
        "node": json::text_or_null(&run.node),
        "release": run.release,
    })
}

fn schedule(job: &Job) -> String {
    format!("{} ({})", job.schedule, job.timezone)
}

fn next_run(job: &Job, zone: &TimeZone) -> String {
    match job.next_ms.map(|time| format_date(time, zone)) {
        Some(time) if job.note.is_empty() => time,
        Some(time) => format!("{time} ({})", job.note),
        None => job.note.clone(),
    }
}

fn state(run: &JobRun) -> String {
    run.state.replace('_', " ")
}
