//! Detects the background workers that an application needs.

use super::Findings;
use super::server::DEVELOPMENT_COMMAND;
use crate::names::slugify;
use crate::needs::project::Clue::{self, Code, NoCode, Package};
use crate::needs::project::Project;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, is_match};

const CELERY_TASK: Pattern = r"\.(delay\w*|apply_async)\(|(?i:beat_schedule)|add_periodic_task";
/// Task queues that work only with a broker.
const BROKER_QUEUES: [&[Clue]; 2] = [
    &[Package(r"^celery$"), Code(CELERY_TASK), NoCode(r"(?m)^\w*ALWAYS_EAGER = True")],
    &[Package(r"^(django-rq|django-dramatiq|sidekiq|laravel/horizon)$")],
];
/// Task queues that can keep their tasks in the application's database.
const DATABASE_QUEUES: [&[Clue]; 7] = [
    &[Package(r"^django-q2?$"), Code(r"Q_CLUSTER")],
    &[Package(r"^huey$"), Code(r"contrib\.djhuey")],
    &[Package(r"^django-tasks"), Code(r"django_tasks\S*DatabaseBackend")],
    &[Package(r"^procrastinate$"), Code(r"procrastinate\.contrib\.django")],
    &[Package(r"^solid_queue$"), Code(r"queue_adapter = :solid_queue")],
    &[Package(r"^delayed_job")],
    &[Package(r"^laravel/framework$"), Code(r"implements .*ShouldQueue"), NoCode(r"QUEUE_\w+', 'sync")],
];
/// A start command that runs workers beside the server.
const RUNS_WORKERS: Pattern =
    r"celery|sidekiq|rq ?worker|qcluster|run_huey|queue:work|supervisord|honcho|foreman|s6-|pm2";
/// Matches schedulers, which must run as a single instance.
const SCHEDULER: Pattern = r"beat|clock|schedule|cron| -B\b";
const OTHER_SERVER: Pattern = r"^(gunicorn|uvicorn|daphne) ";
/// Matches management commands such as `manage.py` or `rake`. They count as one-off tasks rather than
/// workers, unless the command or its process name matches [`LASTING_WORDS`].
const MANAGEMENT_COMMAND: Pattern = r"manage\.py|\b(flask|rake|artisan) ";
const LASTING_WORDS: Pattern =
    r"work|queue|job|task|run|cluster|consum|listen|loop|horizon|beat|clock|schedule";
const MAX_PROCESSES: usize = 16;

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    let has_workers = project.spec.processes.values().any(|process| !process.http)
        || is_match(RUNS_WORKERS, &project.startup)
        || project.is_set("SOLID_QUEUE_IN_PUMA");
    let stated = project.platforms.commands.iter().filter(|(name, command)| {
        !is_match(r"^(web|release|console|rake|postdeploy|migrate|css|js|vite)$", name)
            && !is_match(DEVELOPMENT_COMMAND, &command.value) && !is_match(OTHER_SERVER, &command.value)
            // With a generated image, use only the Procfile's commands. Commands from other files assume the
            // project's own image.
            && (command.path == "Procfile" || project.own_dockerfile().is_some())
            && (findings.has_queue || !command.value.contains("celery"))
    });
    let stated: Vec<_> = stated.take(MAX_PROCESSES).collect();
    for (name, command) in stated.iter().filter(|_| !has_workers) {
        if is_match(MANAGEMENT_COMMAND, &command.value)
            && !is_match(LASTING_WORDS, &format!("{name} {}", command.value))
        {
            findings.note(format!(
                "`{name}` in {} seems to run once and exit; use `temps run` or a job for it",
                command.path
            ));
            continue;
        }
        let line = adapt(&command.value);
        findings.add(Need::new("workers", format!("the process `{name}`"), command.path).with(process(
            project,
            &slugify(name),
            &line,
        )));
    }
    if stated.is_empty() && !has_workers {
        check_queues(project, findings);
    }
}

fn adapt(command: &str) -> String {
    // Pass the URL explicitly, because RQ does not read `REDIS_URL`.
    if is_match(r"^rq worker[\w -]*$", command) && !is_match(r" (-u|--url|-c) ", command) {
        return format!("{command} --url \"$REDIS_URL\"");
    }
    // Move `-A` before the subcommand. Celery 5 requires that, and older versions accept it too.
    match capture(r"^celery (?:worker|beat)\b.*?( (?:-A |--app[= ])\S+)", command) {
        Some(option) => command.replacen(option, "", 1).replacen("celery", &format!("celery{option}"), 1),
        None => command.to_owned(),
    }
}

/// Names a task queue that has no worker. Only the user knows the worker's command.
fn check_queues(project: &Project<'_>, findings: &mut Findings) {
    let mut queues = BROKER_QUEUES.iter().filter(|_| findings.has_queue).chain(&DATABASE_QUEUES);
    let script = || {
        let package = project.package(r"^(bull|bullmq|pg-boss|graphile-worker|agenda)$")?;
        let mut names = project.scripts.package.keys();
        let name = names.rfind(|name| is_match(r"^(start:)?workers?(:start|:prod)?$", name))?;
        Some(format!("{package}, the `{name}` script"))
    };
    if let Some(evidence) = queues.find_map(|clues| project.evidence(clues)).or_else(script) {
        let need = Need::new("workers", "a worker for its queue", evidence);
        findings.add(need.advise("add [processes.worker] with the `command` that starts it"));
    }
}

fn process(project: &Project<'_>, name: &str, command: &str) -> Vec<Remedy> {
    let section = format!("processes.{name}");
    // Clear an entry point that ignores its arguments, because it would start the web server, not the worker.
    let wrapper = &project.dockerfile.image.entrypoint;
    let ignores_command =
        wrapper.contains("entrypoint") && !is_match(r"\$\{?[@*1]", &project.scripts.expand(wrapper));
    let entrypoint = ignores_command.then(|| Remedy::set(&section, "entrypoint", Vec::<&str>::new()));
    let exclusive =
        is_match(SCHEDULER, &format!("{name} {command}")).then(|| Remedy::set(&section, "exclusive", true));
    [Remedy::set(&section, "command", project.with_port(command))]
        .into_iter()
        .chain(exclusive)
        .chain(entrypoint)
        .collect()
}
