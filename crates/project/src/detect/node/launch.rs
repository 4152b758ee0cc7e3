//! Decides how a package is served: by its own start command, by its framework's server, or as a static site.

use super::frameworks::{FRAMEWORKS, Framework, Output};
use super::manager::PackageManager;
use super::package::Package;
use super::{output, scripts};
use crate::ProjectError;
use crate::detect::sign::{Manifest, evidence};
use crate::detect::writer::is_safe_path;
use crate::detect::{DetectInput, Report, procfile};

/// Scripts that start a production server, in order of preference.
const START_SCRIPTS: [&str; 5] = ["start", "start:prod", "start:production", "prod", "production"];
/// Conventional entry files, after `server.js` and the `main` of `package.json`.
const ENTRY_FILES: [&str; 8] = [
    "index.js",
    "app.js",
    "server.mjs",
    "index.mjs",
    "main.js",
    "src/server.js",
    "src/index.js",
    "src/app.js",
];

pub(super) struct Launch {
    /// The framework, and the evidence for it.
    pub(super) framework: Option<(&'static Framework, String)>,
    pub(super) start: Start,
    reason: String,
    /// Whether `start` comes from the framework table.
    pub(super) is_framework_default: bool,
    /// The project's own start command, if it is not fit for production.
    skipped_command: Option<String>,
}

pub(super) enum Start {
    Command(String),
    /// nginx serves this directory.
    Site(String),
    /// The image has no command, because each process defines its own.
    None,
}

/// Returns `None` if nothing in the package shows how it is served.
pub(super) fn resolve(
    package: &Package,
    manager: &PackageManager,
    input: DetectInput<'_>,
) -> Result<Option<Launch>, ProjectError> {
    let matching = FRAMEWORKS.iter().filter_map(|row| Some((row, evidence(row.signs, package)?)));
    let matching: Vec<_> = matching.collect();
    let framework = matching.first().cloned();
    // A project with its own server may use a site builder too, but only for its pages.
    let server_framework =
        matching.into_iter().find(|(row, _)| matches!(row.output, Output::Server(_) | Output::Entry));
    let is_unusable = |line: &str| {
        let template =
            framework.as_ref().map(|(row, _)| row.unusable_start).filter(|start| !start.is_empty());
        template
            .is_some_and(|start| scripts::expand(package, line).lines().any(|line| line.starts_with(start)))
            || scripts::starts_dev_server(package, line)
    };
    let own_commands = own_commands(package, manager);
    let skipped_command = own_commands.first().map(|(line, _)| line.clone()).filter(|line| is_unusable(line));
    let launch = |framework: Option<(&'static Framework, String)>, start, reason: &str| Launch {
        framework: framework.filter(|(row, _)| !matches!(row.output, Output::Unsupported(_))),
        start,
        reason: reason.to_owned(),
        is_framework_default: false,
        skipped_command: skipped_command.clone(),
    };
    if let Some(directory) = &input.steps().output {
        return Ok(Some(launch(framework, Start::Site(directory.clone()), "[build] in temps.toml")));
    }
    if let Some((line, source)) = own_commands.iter().find(|(line, _)| !is_unusable(line)) {
        // A template's start script may serve a static build, for example with `serve out`.
        let framework =
            server_framework.filter(|(row, _)| !is_static_variant(row, framework.as_ref())).or(framework);
        return Ok(Some(launch(framework, Start::Command(line.clone()), source)));
    }
    let row = framework.as_ref().map(|(row, _)| *row);
    let entry = entry_file(package, row, server_framework.is_some());
    if let Some(file) = entry.as_deref().filter(|file| {
        *file == "server.js" || !row.is_some_and(|row| matches!(row.output, Output::Server(_)))
    }) {
        return Ok(Some(launch(
            server_framework,
            Start::Command(manager.adapt(&format!("node {file}"))),
            file,
        )));
    }
    if input.has_commands() {
        return Ok(Some(launch(framework, Start::None, "")));
    }
    let start = match row.map(|row| (row.name, &row.output)) {
        Some((_, Output::Site(default, settings))) => {
            Start::Site(output::site_directory(package, default, settings))
        }
        Some((_, Output::Server(command))) => Start::Command(manager.adapt(&output::fill(command, package))),
        Some((name, Output::Unsupported(advice))) => {
            return Err(ProjectError::new(format!(
                "this project builds nothing that can run here: it uses {name}"
            ))
            .help(*advice)
            .help("or set the start command with `command = \"…\"` under [processes.web] in temps.toml"));
        }
        Some((_, Output::Entry)) | None => {
            return match fallback(package) {
                Some((start, reason)) => Ok(Some(launch(framework, start, reason))),
                None => skipped_command.map_or(Ok(None), |line| Err(dev_server_error(&line))),
            };
        }
    };
    Ok(Some(Launch { is_framework_default: true, ..launch(framework, start, "the framework's default") }))
}

/// Returns whether `first` is the static variant of the server framework `row`.
fn is_static_variant(row: &Framework, first: Option<&(&Framework, String)>) -> bool {
    first.is_some_and(|(first, _)| {
        matches!(first.output, Output::Site(..)) && first.name.starts_with(row.name)
    })
}

/// Returns the project's own start commands and where each is declared.
fn own_commands(package: &Package, manager: &PackageManager) -> Vec<(String, String)> {
    let in_procfile =
        procfile::web_command(&package.tree).map(|line| (line.to_owned(), "Procfile".to_owned()));
    // Without a `start` script, npm runs server.js.
    let has_default = package.script("start").is_none() && package.tree.has_file("server.js");
    let in_scripts = START_SCRIPTS.iter().filter_map(|name| {
        let line = package.script(name).filter(|_| !has_default)?;
        // `prod` and `production` often name a build instead.
        if !name.starts_with("start") && !scripts::words(line).any(|word| matches!(word, "node" | "bun")) {
            return None;
        }
        // Start through npm only if it has hooks to run, because npm does not forward signals to the server.
        let has_hooks = ["pre", "post"].iter().any(|hook| package.script(&format!("{hook}{name}")).is_some());
        let line = match has_hooks {
            true => manager.adapt(&format!("npm run {name}")),
            false => scripts::without_watcher(package, line).unwrap_or_else(|| line.to_owned()),
        };
        Some((line, format!("the `{name}` script")))
    });
    in_procfile.into_iter().chain(in_scripts).collect()
}

/// Returns the file that starts the server.
fn entry_file(
    package: &Package,
    framework: Option<&Framework>,
    has_server_framework: bool,
) -> Option<String> {
    let main = package.json["main"].as_str().or(package.json["module"].as_str());
    let main = main.map(|path| path.trim_start_matches("./")).filter(|path| is_safe_path(path));
    let has_site = package.has_page() || framework.is_some_and(|row| !matches!(row.output, Output::Entry));
    let is_server = |path: &&str| {
        let code = package.tree.text(path);
        let listens = ["createServer(", ".listen(", ".serve("].iter().any(|call| code.contains(call))
            || (has_server_framework
                && (Some(*path) == main || *path == "index.js")
                && !code.contains("document.")
                && !code.contains("window."));
        // Where there is a site, such a file may be meant for browsers.
        package.tree.has_file(path) && (listens || !has_site || *path == "server.js")
    };
    let existing = ["server.js"].into_iter().chain(main).chain(ENTRY_FILES).find(is_server);
    let is_built = |_: &&str| !has_site && framework.is_some() && package.build_script_name().is_some();
    existing.or(main.filter(is_built)).map(str::to_owned)
}

/// Handles packages without a start command or a framework that has a default.
fn fallback(package: &Package) -> Option<(Start, &'static str)> {
    if let Some(line) = package.script("dev").and_then(|line| scripts::without_watcher(package, line)) {
        return Some((Start::Command(line), "the `dev` script, without its file watcher"));
    }
    let (page, directory) = [("index.html", "."), ("public/index.html", "public")]
        .into_iter()
        .find(|(page, _)| package.tree.has_file(page))?;
    Some((Start::Site(directory.to_owned()), page))
}

fn dev_server_error(line: &str) -> ProjectError {
    ProjectError::new(format!(
        "the start command `{line}` runs a development server, which is not fit for production"
    ))
    .help(
        "if the build writes a static site, name its directory in temps.toml: `output = \"dist\"` in [build]",
    )
    .help("otherwise set the production command with `command = \"…\"` in [processes.web]")
}

impl Launch {
    pub(super) fn row(&self) -> Option<&'static Framework> {
        self.framework.as_ref().map(|(row, _)| *row)
    }

    pub(super) fn command(&self) -> Option<&str> {
        if let Start::Command(line) = &self.start { Some(line) } else { None }
    }

    pub(super) fn report(&self, package: &Package, input: DetectInput<'_>, report: &mut Report) {
        if let Some((row, evidence)) = &self.framework {
            report.decide("framework", row.name, evidence);
        }
        let skipped = self.skipped_command.as_ref().map(|line| format!("; `{line}` is not for production"));
        let reason = format!("{}{}", self.reason, skipped.unwrap_or_default());
        match &self.start {
            Start::Command(line) => report.decide("start", line, reason),
            Start::Site(directory) => report.decide("start", format!("nginx serves {directory}"), reason),
            Start::None => {}
        }
        let is_request = |line: &str| ["curl ", "wget "].iter().any(|program| line.starts_with(program));
        if matches!(self.start, Start::Site(_)) && !input.commands().all(is_request) {
            report.warn("this is a static site, so its image has only nginx: the commands in temps.toml cannot use Node");
        }
        let server_command =
            package.script("start").filter(|line| !scripts::starts_dev_server(package, line));
        if let Some(line) = server_command.filter(|_| input.steps().output.is_some()) {
            report.warn(format!("`output` in [build] makes this a static site, so `{line}` does not run; for a server, remove `output`"));
        }
        if package.has_package("@angular/ssr")
            && package.major_version("@angular/ssr").is_none_or(|major| major >= 21)
        {
            report.warn("Angular renders pages only for hosts that it knows; list your domains in the variable NG_ALLOWED_HOSTS");
        }
    }
}
