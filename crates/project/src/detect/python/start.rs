//! Chooses the start command, and the server to install for it.

use super::Project;
use super::application::{self, Application};
use super::django::{self, Django};
use super::frameworks::{FRAMEWORKS, Framework, Interface};
use crate::ProjectError;
use crate::detect::sign::evidence;
use crate::detect::{Report, no_start_command_error, procfile};
use crate::file::Language;

const DEVELOPMENT_SERVERS: [&str; 4] = [" runserver ", " runserver_plus ", "flask run", "fastapi dev"];
/// The servers that are installed if a command needs them, each with the packages that provide it.
const SERVERS: [(&str, &str, &[&str]); 2] = [
    ("gunicorn", "gunicorn", &["gunicorn"]),
    ("uvicorn", "'uvicorn[standard]'", &["uvicorn", "fastapi[standard]", "fastapi[all]", "python-fasthtml"]),
];
/// The Gunicorn command with threads. Its keep-alive timeout is longer than the edge proxy's, so that
/// Gunicorn never closes a connection while the proxy sends a request on it.
const THREADED_GUNICORN: &str = "gunicorn --bind 0.0.0.0:$PORT --threads 8 --keep-alive 30";
/// Maximum concurrent requests per instance: twice the thread count, so that no thread waits for work.
const THREADED_GUNICORN_CONCURRENCY: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Start<'a> {
    /// The image's start command. `None` if none was detected and every process has its own command.
    pub(super) command: Option<String>,
    /// The packages to install besides the project's, quoted for a shell.
    pub(super) additions: Vec<&'static str>,
    pub(super) django: Option<Django<'a>>,
    /// The lines of the module that adds static files to a Django application, if the command uses it.
    pub(super) static_module: Option<Vec<String>>,
    /// The `wsgi.py` or `asgi.py` that the user's start command loads. The build appends an import of
    /// `static_module` to this file, so that the application serves static files.
    pub(super) static_importer: Option<&'a str>,
    /// The directory from which the application is imported. Empty for the project's root.
    pub(super) import_directory: &'a str,
    /// The value for `FLASK_APP`. `None` if the `flask` program finds the application by itself.
    pub(super) flask_app: Option<String>,
    /// The environment variables from which the framework's own server reads its listen address and port.
    pub(super) listen_variables: Option<(&'static str, &'static str)>,
}

pub(super) fn choose<'a>(project: &Project<'a>, report: &mut Report) -> Result<Start<'a>, ProjectError> {
    let mut start = Start { django: Django::find(project, report), ..Start::default() };
    let found = if start.django.is_some() { None } else { find_framework(project, report) };
    let has_commands = project.input.has_commands();
    let procfile_line = procfile::web_command(project.tree);
    let own_command = project.input.web_command().or(procfile_line);
    if let Some(django) = start.django {
        start.import_directory = django.directory;
        django.support_command(project, own_command.unwrap_or_default(), &mut start);
    }
    // The length of what precedes a development server: commands such as migrations, and its variables.
    let development_server = procfile_line.and_then(|line| {
        let index = DEVELOPMENT_SERVERS.iter().find_map(|server| format!("{line} ").find(server))?;
        let start = line[..index].rfind([';', '&']).map_or(0, |end| end + 1);
        let is_variable =
            |word: &&str| word.trim().is_empty() || (word.contains('=') && !word.contains(['"', '\'']));
        Some(
            start
                + line[start..index]
                    .split_inclusive(' ')
                    .take_while(is_variable)
                    .map(str::len)
                    .sum::<usize>(),
        )
    });
    if let Some(line) = procfile_line.filter(|_| development_server.is_none()) {
        let words: Vec<&str> = line.split(' ').filter(|word| *word != "--reload").collect();
        let command = words.join(" ");
        let reason =
            if command == line { "Procfile" } else { "Procfile, without the development option --reload" };
        report.decide("start", &command, reason);
        start.command = Some(command);
    } else {
        let inferred = match (start.django, &found) {
            (Some(django), _) => {
                django.command(project, &mut start).map(|command| (command, "Django".to_owned()))
            }
            (None, Some((framework, application))) => {
                Some((command(project, framework, application), application.path.to_owned()))
            }
            (None, None) => None,
        };
        if let Some((command, reason)) = inferred {
            if let Some(process) =
                project.input.served_by_image_command().filter(|_| command.starts_with(THREADED_GUNICORN))
            {
                report.concurrency = process.requests.concurrency.or(Some(THREADED_GUNICORN_CONCURRENCY));
            }
            let preparation =
                procfile_line.zip(development_server).map_or("", |(line, end)| line[..end].trim_end());
            // The inferred command names its own directory.
            let preparation = if preparation.starts_with("cd ") { "" } else { preparation };
            // The closing quote of a shell's script was cut off with the development server.
            let script = ["sh -c ", "bash -c "].iter().find_map(|shell| preparation.strip_prefix(shell));
            let script = script.filter(|_| shlex::split(preparation).is_none());
            let preparation = script.map_or(preparation, |text| text.trim_start_matches(['"', '\'']));
            let command = format!("{preparation} {command}").trim().to_owned();
            if !has_commands {
                report.decide("start", &command, reason);
                if development_server.is_some() {
                    report.warn(format!(
                        "the Procfile starts a development server, so `{command}` runs instead"
                    ));
                }
            }
            start.command = Some(command);
        } else if !has_commands {
            return Err(no_start_command_error(
                Language::Python,
                "a production server as `web` in Procfile; manage.py with wsgi.py (Django); a module with `app = FastAPI(`, \
                 `app = Flask(` or `create_app()`; a Streamlit, Dash or Gradio script",
            ));
        }
    }
    if let Some((framework, application)) = &found {
        application.choose_health_path(project, framework, report);
        start.import_directory = application.module(project).0;
        start.flask_app = application.flask_app(project).filter(|_| framework.name == "Flask");
        start.listen_variables = own_command.and(framework.listen_variables);
    }
    let image_command = start.command.as_deref().filter(|_| !has_commands);
    let mut commands: Vec<&str> = image_command.into_iter().collect();
    for command in project.input.commands() {
        commands.push(command);
    }
    for (program, addition, providers) in SERVERS {
        let is_used = commands.iter().flat_map(|line| line.split([' ', '.'])).any(|word| word == program);
        if is_used && !providers.iter().any(|name| project.packages.is_listed(name)) {
            report.warn(format!(
                "{program} is not among the project's dependencies, so it is installed as well; list it to choose its version"
            ));
            start.additions.push(addition);
        }
    }
    if start.django.is_some() {
        commands.extend(start.static_importer.map(|_| django::STATIC_MODULE));
        django::check_settings(project, &commands, report)?;
    }
    Ok(start)
}

fn find_framework<'a>(
    project: &Project<'a>,
    report: &mut Report,
) -> Option<(&'static Framework, Application<'a>)> {
    FRAMEWORKS.iter().find_map(|framework| {
        let reason = evidence(&[framework.sign], project)?;
        let application = application::find(project, framework)?;
        report.decide("framework", framework.name, format!("{reason}, {}", application.path));
        Some((framework, application))
    })
}

fn command(project: &Project<'_>, framework: &Framework, application: &Application<'_>) -> String {
    let (directory, module) = application.module(project);
    let (name, is_factory) = (application.name, application.is_factory);
    let target = match framework.interface {
        Interface::Script(before, after) => {
            return format!("{before}{}{after}", shlex::try_quote(application.path).unwrap_or_default());
        }
        Interface::Asgi if is_factory => format!("--factory {module}:{name}"),
        Interface::Asgi => format!("{module}:{name}"),
        // A Dash object is itself a WSGI application only in recent versions, and gunicorn reads no attributes.
        Interface::WsgiAttribute
            if project.code(application.path).any(|line| line.starts_with("server = ")) =>
        {
            format!("{module}:server")
        }
        Interface::WsgiAttribute if !is_factory => {
            let option = if directory.is_empty() { String::new() } else { format!("--app-dir {directory} ") };
            return format!(
                "uvicorn --host 0.0.0.0 --port $PORT --interface wsgi {option}{module}:{name}.server"
            );
        }
        _ if is_factory => format!("'{module}:{name}()'"),
        _ => format!("{module}:{name}"),
    };
    server_command(project, framework.interface == Interface::Asgi, directory, &target)
}

/// Returns the command that serves `target`, which is imported from `directory` unless that is empty.
pub(super) fn server_command(project: &Project<'_>, is_asgi: bool, directory: &str, target: &str) -> String {
    let has = |name| project.packages.is_listed(name);
    let configures_gunicorn = project.tree.has_file("gunicorn.conf.py")
        || project.input.file.spec.variables.contains_key("GUNICORN_CMD_ARGS");
    let (server, option) = match is_asgi {
        true if has("daphne") && !has("uvicorn") && directory.is_empty() && !target.starts_with('-') => {
            ("daphne --bind 0.0.0.0 --port $PORT --proxy-headers", "")
        }
        // Unlike the program, the module keeps the project's root on the import path.
        true if !directory.is_empty() => ("python -m uvicorn --host 0.0.0.0 --port $PORT", "--app-dir"),
        true => ("uvicorn --host 0.0.0.0 --port $PORT", "--app-dir"),
        // Add the thread options only if they would not override the project's own Gunicorn settings.
        false if !configures_gunicorn => (THREADED_GUNICORN, "--pythonpath"),
        false => ("gunicorn --bind 0.0.0.0:$PORT", "--pythonpath"),
    };
    if directory.is_empty() {
        format!("{server} {target}")
    } else {
        format!("{server} {option} {directory} {target}")
    }
}
