//! Detects the background workers and scheduled jobs that an application needs.

use super::Findings;
use super::server::DEVELOPMENT_COMMAND;
use crate::detect::is_safe_path;
use crate::names::slugify;
use crate::needs::code::parent;
use crate::needs::project::Clue::{self, Code, File, NoCode, Package};
use crate::needs::project::Project;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, is_match};

const CELERY_TASK: Pattern = r"\.(delay\w*|apply_async)\(|(?i:beat_schedule)|add_periodic_task";
/// For each task queue: the clues that identify it, its worker command, and whether it needs a broker. In a
/// command, `APP` is a placeholder for the Python module that defines the Celery application.
const WORKERS: [(&[Clue], &str, bool); 12] = [
    (
        &[Package(r"^celery$"), Code(CELERY_TASK), NoCode(r"(?m)^\w*ALWAYS_EAGER = True")],
        "celery -A APP worker --concurrency 2",
        true,
    ),
    (&[Package(r"^django-rq$")], "python manage.py rqworker", true),
    (&[Package(r"^django-q2?$"), Code(r"Q_CLUSTER")], "python manage.py qcluster", false),
    (&[Package(r"^huey$"), Code(r"contrib\.djhuey")], "python manage.py run_huey", false),
    (&[Package(r"^django-dramatiq$")], "python manage.py rundramatiq", true),
    (
        &[Package(r"^django-tasks"), Code(r"django_tasks\S*DatabaseBackend")],
        "python manage.py db_worker",
        false,
    ),
    (
        &[Package(r"^procrastinate$"), Code(r"procrastinate\.contrib\.django")],
        "python manage.py procrastinate worker",
        false,
    ),
    (&[Package(r"^sidekiq$")], "bundle exec sidekiq", true),
    (
        &[Package(r"^solid_queue$"), Code(r"queue_adapter = :solid_queue")],
        "bundle exec rake solid_queue:start",
        false,
    ),
    (&[Package(r"^delayed_job")], "bundle exec rake jobs:work", false),
    (&[Package(r"^laravel/horizon$")], "php artisan horizon", true),
    (
        &[Package(r"^laravel/framework$"), Code(r"implements .*ShouldQueue"), NoCode(r"QUEUE_\w+', 'sync")],
        "php artisan queue:work",
        false,
    ),
];
const SCHEDULES: [(&[Clue], Schedule); 5] = [
    (
        &[Package(r"^celery$"), Code(r"(?i:beat_schedule)\b|add_periodic_task")],
        Schedule::Process("celery -A APP beat --schedule /tmp/schedule"),
    ),
    (
        &[Package(r"^laravel/framework$"), Code(r"(Schedule::|\$schedule->)(command|job|call)\(")],
        Schedule::EveryMinute("php artisan schedule:run"),
    ),
    (&[Package(r"^whenever$"), File(r"^config/schedule\.rb$")], Schedule::Manual),
    (&[Package(r"^django-crontab$"), Code(r"CRONJOBS")], Schedule::Manual),
    (&[File(r"^crontab$")], Schedule::Manual),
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

#[derive(Clone, Copy)]
enum Schedule {
    Process(&'static str),
    EveryMinute(&'static str),
    Manual,
}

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
        check_known_workers(project, findings);
    }
    let has_scheduler = stated.iter().any(|(_, command)| is_match(SCHEDULER, &command.value))
        || is_match(SCHEDULER, &project.startup);
    if !has_scheduler && project.spec.jobs.is_empty() {
        check_schedules(project, findings);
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

fn check_known_workers(project: &Project<'_>, findings: &mut Findings) {
    let known = WORKERS.iter().filter(|(_, _, needs_broker)| findings.has_queue || !needs_broker);
    let known = known
        .into_iter()
        .find_map(|(clues, command, _)| Some((project.evidence(clues)?, complete(project, command)?)));
    let script = || {
        let package = project.package(r"^(bull|bullmq|pg-boss|graphile-worker|agenda)$")?;
        let is_worker = |name, line| {
            is_match(r"^(start:)?workers?(:start|:prod)?$", name) && !is_match(DEVELOPMENT_COMMAND, line)
        };
        let (name, _) = project.scripts.package.iter().rfind(|(name, line)| is_worker(name, line))?;
        Some((format!("{package}, the `{name}` script"), project.command_in("", &format!("npm run {name}"))))
    };
    if let Some((evidence, command)) = known.or_else(script) {
        findings.add(
            Need::new("workers", "a worker for its queue", evidence)
                .with(process(project, "worker", &command).into_iter().map(Remedy::guessed)),
        );
    }
}

fn check_schedules(project: &Project<'_>, findings: &mut Findings) {
    let known = SCHEDULES.iter().find_map(|(clues, schedule)| Some((project.evidence(clues)?, *schedule)));
    let stated = ["vercel.json", "app.json"]
        .into_iter()
        .find(|path| is_match(r#""crons?":\s*\[\s*\{"#, project.tree.text(path)));
    let Some((evidence, schedule)) = known.or(stated.map(|path| (path.to_owned(), Schedule::Manual))) else {
        return;
    };
    let need = Need::new("schedules", "its scheduled tasks, which nothing runs", evidence);
    let need = match schedule {
        Schedule::Process(command) => match complete(project, command).filter(|_| findings.has_queue) {
            Some(command) => need.with(process(project, "scheduler", &command)),
            None => return,
        },
        Schedule::EveryMinute(command) => need.with([
            Remedy::set("jobs.schedule", "command", command),
            Remedy::set("jobs.schedule", "schedule", "* * * * *"),
        ]),
        Schedule::Manual => need.advise("add each task as a [jobs.NAME] with its `command` and `schedule`"),
    };
    findings.add(Need { remedies: need.remedies.into_iter().map(Remedy::guessed).collect(), ..need });
}

/// Replaces `APP` with the Celery application's module, and makes the command run in the right directory.
fn complete(project: &Project<'_>, command: &str) -> Option<String> {
    let mut command = command.to_owned();
    if command.contains("APP") {
        let (source, _) = project
            .find(r"(?m)^\w+ = (\w+\.)?(Celery|make_celery|celery_init_app)\(")
            .filter(|(source, _)| is_safe_path(source.path))?;
        command = command.replace("APP", &project.python_module(source.path));
    }
    Some(project.command_in(project.django.map_or("", parent), &command))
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
