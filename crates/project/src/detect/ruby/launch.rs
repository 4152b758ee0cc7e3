//! Decides what serves a Ruby project.

use super::frameworks::{Framework, SERVERS};
use super::gems::Gems;
use crate::detect::writer::is_safe_path;
use crate::detect::{DetectInput, ProjectError, Report, no_start_command_error, procfile};
use crate::file::Language;

const DEVELOPMENT_SERVERS: [&str; 7] =
    ["jekyll s", "middleman s", "bridgetown s", "hanami dev", "shotgun", "rerun ", "bin/dev"];
const SINATRA_FILES: [&str; 5] = ["app.rb", "main.rb", "server.rb", "web.rb", "application.rb"];

pub(super) enum Launch {
    /// nginx serves the directory that the build writes, which is this one by default.
    Site(&'static str),
    Server {
        /// `None` if `temps.toml` has all commands.
        command: Option<String>,
        /// Gems that the command needs and the Gemfile lacks.
        missing_gems: Vec<&'static str>,
    },
}

pub(super) fn resolve(
    framework: &Framework,
    gems: &Gems<'_>,
    input: DetectInput<'_>,
    report: &mut Report,
) -> Result<Launch, ProjectError> {
    if procfile::web_command(input.tree) != procfile_command(input) {
        report.warn("the Procfile's `web` entry starts a development server, so it is not used");
    }
    if let Some(directory) = framework.site {
        return Ok(Launch::Site(directory));
    }
    if input.steps().output.is_some() {
        if input.has_commands() || input.steps().command.is_none() {
            return Err(ProjectError::new("`output` in [build] names a static site, but this Ruby project runs a server")
                .help("remove `output`; or, for a static site, set the `command` in [build] that writes it, and no command in [processes]"));
        }
        return Ok(Launch::Site("."));
    }
    let found = start_command(framework, gems, input);
    if input.has_commands() {
        report.decide("start", "the commands in temps.toml", "[processes] in temps.toml");
    } else {
        let (command, reason) = found.as_ref().ok_or_else(|| {
            let candidates = "`web` in Procfile; config/application.rb with the `rails` gem; config.ru; a file that requires Sinatra; Jekyll, Middleman or Bridgetown";
            no_start_command_error(Language::Ruby, candidates)
        })?;
        report.decide("start", command, reason);
    }
    let command = found.map(|(command, _)| command);
    let server = if input.has_commands() { input.web_command() } else { command.as_deref() };
    let missing_gems = server.map(|line| missing_gems(line, framework, gems, input)).unwrap_or_default();
    if !missing_gems.is_empty() {
        report.warn(format!(
            "the Gemfile lacks a production server, so the build adds one; to pin its version, run  bundle add {}",
            missing_gems.join(" ")
        ));
    }
    Ok(Launch::Server { command, missing_gems })
}

/// Returns the Procfile's `web` command, unless it starts a development server.
pub(super) fn procfile_command(input: DetectInput<'_>) -> Option<&str> {
    procfile::web_command(input.tree).filter(|line| !is_dev_server(line))
}

fn is_dev_server(line: &str) -> bool {
    DEVELOPMENT_SERVERS.iter().any(|server| line.contains(server))
}

/// Returns the start command and the reason for it.
fn start_command(framework: &Framework, gems: &Gems<'_>, input: DetectInput<'_>) -> Option<(String, String)> {
    let tree = gems.tree;
    if let Some(line) = procfile_command(input) {
        return Some((line.to_owned(), "`web` in Procfile".to_owned()));
    }
    let (server, command) = SERVERS.into_iter().find(|(gem, _)| gems.is_installed(gem)).unwrap_or(SERVERS[0]);
    // `rails server` cannot start the servers that only run as programs of their own.
    if framework.is_rails() && (matches!(server, "puma" | "falcon" | "thin") || gems.is_installed("thin")) {
        return Some((
            "bundle exec rails server -b 0.0.0.0 -p $PORT".to_owned(),
            "the framework's default".to_owned(),
        ));
    }
    if tree.has_file("config.ru") {
        return Some((command.to_owned(), "config.ru".to_owned()));
    }
    let starts_sinatra = |path: &&str| {
        let text = tree.text(path);
        text.contains("'sinatra'") || text.contains("\"sinatra\"") || text.contains("run!")
    };
    let scripts = tree
        .paths()
        .filter(|path| !path.contains('/') && path.rsplit('.').next() == Some("rb") && is_safe_path(path));
    let file =
        SINATRA_FILES.into_iter().chain(scripts).filter(|_| framework.is_sinatra()).find(starts_sinatra)?;
    // In production, Sinatra listens on `$PORT` of all addresses.
    Some((format!("bundle exec ruby {file}"), format!("{file} starts Sinatra")))
}

fn missing_gems(
    command: &str,
    framework: &Framework,
    gems: &Gems<'_>,
    input: DetectInput<'_>,
) -> Vec<&'static str> {
    let runs = |program| command.split([' ', '/']).any(|word| word == program);
    let is_own_command = input.has_commands() || procfile_command(input).is_some();
    let runs_sinatra = framework.is_sinatra() && runs("ruby");
    let uses_rackup = runs_sinatra || runs("rackup");
    let has_server = SERVERS.iter().any(|(gem, _)| gems.is_installed(gem))
        || ((is_own_command || runs_sinatra) && gems.is_installed("webrick"));
    // Without a lock file, a Gemfile that includes other files may have gems that are not visible here.
    if !gems.has_lock_file && gems.needs_project_files() && is_own_command {
        return Vec::new();
    }
    let needs_server = !has_server && (!is_own_command || uses_rackup || runs("puma") || runs("rails"));
    // Rack 3 moved the code that starts servers into a gem of its own.
    let needs_rackup =
        uses_rackup && !gems.is_installed("rackup") && gems.version("rack").is_none_or(|rack| rack >= (3, 0));
    [("puma", needs_server), ("rackup", needs_rackup)]
        .into_iter()
        .filter_map(|(gem, is_needed)| is_needed.then_some(gem))
        .collect()
}
