//! Checks how the application is served: by which command, on which port, and by how many instances.

use super::Findings;
use super::migrations::MIGRATES;
use crate::build_plan::BuildPlan;
use crate::needs::code::parent;
use crate::needs::project::Clue::{self, Code, NoCode, Package};
use crate::needs::project::Project;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, is_match};

pub(super) const DEVELOPMENT_COMMAND: Pattern = r"runserver|\bdev\.sh|--reload\b|\bnodemon\b|watchfiles|watchmedo|--watch\b|\btsx watch|\b(npm run|pnpm|pnpm run|yarn|bun run|next|nuxt|vite|fastapi) dev\b";
const PRODUCTION_SERVER: Pattern = r"gunicorn|uwsgi|daphne|granian|hypercorn|waitress|(?i:production)";
const STATED_PORT: Pattern = r#"(?:0\.0\.0\.0:|\[::\]:|(?:-b|bind|http)[ ='"]+:|(?:corn|flask|fastapi|daphne|serve|start)\b.* '?(?:--port|-p)[ =])(\d{2,5})\b"#;
/// Signs that two instances would have separate state or duplicate work, each with a reason to display.
const LOCAL_STATE: [(&[Clue], &str); 7] = [
    (
        &[
            Code(r#"(?m)^\s*(\S*SECRET_KEY["'\]]*|app\.secret_key) = (os\.urandom|secrets\.token)"#),
            NoCode(r#"(get|getenv)\(["']\w*SECRET"#),
        ],
        "each instance makes its own key",
    ),
    (
        &[Code(r"(?m)^(const )?(?i:(active_?)?sessions)(:[^=\n]*)? = (new Map|\{\})")],
        "sessions are in memory",
    ),
    (
        &[Package(r"^(express-session|@fastify/session)$"), NoCode(r"\bstore *[:,=]")],
        "sessions are in memory",
    ),
    (&[Package(r"^(memorystore|session-file-store|connect-sqlite3)$")], "sessions are local"),
    (&[Package(r"^flask-session$"), Code(r#"SESSION_TYPE["'\]]* = ["']filesystem"#)], "sessions are local"),
    (
        &[Package(r"^channels$"), Code(r"InMemoryChannelLayer"), NoCode(r"channels_redis")],
        "its channels are in memory",
    ),
    (
        &[Package(r"^(node-cron|node-schedule|@nestjs/schedule|(flask-)?apscheduler)$")],
        "each instance runs its scheduled tasks",
    ),
];

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    let Some((name, process)) = project.spec.processes.iter().find(|(_, process)| process.http) else {
        return;
    };
    let section = format!("processes.{name}");
    if process.instances > 1
        && !project.spec.routes.options.affinity
        && let Some((evidence, reason)) =
            LOCAL_STATE.iter().find_map(|(clues, reason)| Some((project.evidence(clues)?, reason)))
    {
        let need = Need::new("instances", format!("a single instance, because {reason}"), evidence);
        findings.add(need.with([Remedy::set(&section, "instances", 1)]));
    }
    if let Some(evidence) = project.package(r"^(sql\.js|lowdb|nedb|lokijs)$").filter(|_| !process.exclusive)
        && project.has_code(r"writeFile|JSONFile|FileSync|autoload")
    {
        let need = Need::new(
            "instances",
            "one instance at a time, because each overwrites the database file",
            evidence,
        );
        findings.add(
            need.with([Remedy::set(&section, "instances", 1), Remedy::set(&section, "exclusive", true)]),
        );
    }
    if project.django.is_some() {
        check_django_debug(project, findings);
    }
    findings.report.starts_slowly =
        is_match(MIGRATES, &project.startup) || is_match(r"(run|yarn|pnpm) build", &project.startup);
    if process.port.is_none() && !matches!(project.input.plan, BuildPlan::Bundle) {
        check_port(project, findings, &section);
    }
    // Check only a project's own Dockerfile, because a generated one already avoids these problems.
    if let Some(path) = project.own_dockerfile() {
        check_own_image(project, findings, path, &section, &process.command);
    }
}

/// Checks the start command: `configured` from `temps.toml`, or if empty, that of the Dockerfile at `path`.
fn check_own_image(
    project: &Project<'_>,
    findings: &mut Findings,
    path: &str,
    section: &str,
    configured: &str,
) {
    let (image, startup) = (&project.dockerfile.image, &project.startup);
    let is_plain_base = is_match(r"(^|/)(python|node|ruby|bun|uv)(:|$)", &image.base);
    let passes_command_on = image.entrypoint.is_empty()
        || (is_match(r#"(\$@|\$\{?cmd\}?)"?\s*$"#, startup)
            && !is_match(r"corn|uwsgi|daphne|granian|node |npm |bun ", startup));
    if configured.is_empty() && image.command.is_empty() && is_plain_base && passes_command_on {
        let stated = project
            .platforms
            .commands
            .get("web")
            .filter(|stated| !is_match(DEVELOPMENT_COMMAND, &project.scripts.expand(&stated.value)));
        return findings.add(match stated {
            Some(stated) => Need::new(Need::COMMAND, "a start command", stated.path).with([Remedy::set(
                section,
                "command",
                &*stated.value,
            )]),
            None => Need::new(Need::IMAGE, "a start command", format!("no CMD in {path}"))
                .advise(format!("set `command` in [{section}]")),
        });
    }
    if is_match(DEVELOPMENT_COMMAND, startup) && !is_match(PRODUCTION_SERVER, startup) {
        let need = Need::new(Need::IMAGE, "a production server in place of the development server", path);
        return findings.add(need.advise(format!("change CMD, or set `command` in [{section}]")));
    }
    let command = if configured.is_empty() { &image.command } else { configured };
    if is_match(r"^gunicorn [^&;|]*$", command)
        && !command.contains("0.0.0.0")
        && is_match(r"(?m)^bind = .(unix:|127\.0|localhost)", startup)
    {
        let need =
            Need::new("port", "an address that other containers reach", "`bind` in gunicorn's configuration");
        findings.add(need.with([Remedy::set(section, "command", format!("{command} --bind 0.0.0.0:$PORT"))]));
    }
    if let Some(manage) = project.django {
        check_static_files(project, findings, manage, section, command);
    }
}

/// Reports a start command that hard-codes a port other than the one that Temps would use.
fn check_port(project: &Project<'_>, findings: &mut Findings, section: &str) {
    let ports = &project.dockerfile.image.ports;
    let chosen = ports.first().filter(|_| ports.len() == 1).map_or(8080, |port| *port);
    let port = capture(STATED_PORT, &project.startup).and_then(|port| port.parse::<u16>().ok());
    if let Some(port) = port.filter(|port| {
        *port != chosen && !is_match(r"(:|port|-p|PORT=)\W*\$\{?PORT\b|nginx|caddy", &project.startup)
    }) {
        let need = Need::new(
            "port",
            format!("the port {port}"),
            project.own_dockerfile().unwrap_or("the start command"),
        );
        findings.add(need.with([Remedy::set(section, "port", i64::from(port))]));
    }
}

fn check_static_files(
    project: &Project<'_>,
    findings: &mut Findings,
    manage: &str,
    section: &str,
    command: &str,
) {
    let commands = format!("{}{}", project.startup, project.scripts.expand(&project.dockerfile.steps));
    if !project.has_code(r"contrib\.staticfiles")
        || is_match(r"nginx|caddy|static-map|--static|apache", &commands)
    {
        return;
    }
    if !project.has_code(r"WhiteNoise|ServeStatic|heroku\.settings|views\.static") {
        if !project.has_package(r"^django-storages$") {
            let need = Need::new(Need::IMAGE, "a server for Django's static files", manage);
            findings
                .add(need.advise("add WhiteNoise to the project, or set `builder = \"python\"` in [build]"));
        }
    } else if !commands.contains("collectstatic")
        && !command.is_empty()
        && !project.has_code(r"USE_FINDERS = True")
    {
        let collect = project.command_in(parent(manage), "python manage.py collectstatic --noinput");
        let need = Need::new("static-files", "its static files, which nothing collects", manage);
        findings.add(need.with([Remedy::set(section, "command", format!("({collect}) && {command}"))]));
    }
}

fn check_django_debug(project: &Project<'_>, findings: &mut Findings) {
    if let [(source, found)] = &Vec::from_iter(project.find_all(r"(?m)^\s*DEBUG = (.*)"))[..]
        && found.groups[0].trim() == "True"
    {
        let need = Need::new("DEBUG", "production mode", format!("DEBUG = True in {}", source.path));
        findings.add(need.advise("error pages show code and settings to visitors; turn it off"));
    }
}
