//! Writes the Dockerfile of a Python server or site.

use super::frameworks::Generator;
use super::frontend::find_frontend;
use super::start::Start;
use super::{Project, django, installer, libraries};
use crate::ProjectError;
use crate::detect::layers::{APPLICATION_DIR, Dependencies};
use crate::detect::node::Frontend;
use crate::detect::site::BuiltSite;
use crate::detect::writer::DockerfileWriter;
use crate::detect::{PORT, Report, is_safe_path};
use crate::pattern::capture;

/// Moves the packages that were installed from the project's own files out of the virtual environment, which then
/// changes only with the dependencies.
const MOVE_LOCAL_PACKAGES: &str = "RUN mkdir -p /local/opt/venv && cd /opt/venv/lib/python*/site-packages \
     && grep -ls '\"file://' */direct_url.json | sed 's/direct_url.json$/RECORD/' | xargs -r cut -d, -f1 \
     | xargs -rd '\\n' realpath -qe --relative-base=/opt/venv | grep -v ^/ | sort -u \
     | tar -cC /opt/venv --remove-files --no-recursion --verbatim-files-from -T - | tar -xC /local/opt/venv";

pub(super) fn for_server(
    project: &Project<'_>,
    start: &Start<'_>,
    summary: &str,
    version: &str,
    report: &mut Report,
) -> Result<String, ProjectError> {
    let steps = project.input.steps();
    let libraries = libraries::choose(project, version, report);
    let frontend = find_frontend(project, report)?;
    let mut out = begin(project, summary, version, &libraries.build, frontend.as_ref());
    let has_source = installer::add_install(&mut out, project, false, &start.additions, report);
    if let Some(lines) = &start.static_module {
        let (lines, module) = (lines.join("' '"), django::STATIC_MODULE);
        out.line(format!(
            "RUN cd /opt/venv/lib/python*/site-packages && printf '%s\\n' '{lines}' > {module}.py"
        ));
    }
    let detected = frontend.as_ref().and_then(Frontend::build_command);
    let detected = detected.map(|command| (command, "the build script in package.json".to_owned()));
    let build = report.choose_step("build", steps.command.as_deref(), detected);
    if let Some(command) = &build {
        add_source(&mut out, project, has_source, frontend.as_ref());
        out.step(command);
    }
    let is_built = build.is_some() || steps.install.is_some();
    if has_source {
        out.line(MOVE_LOCAL_PACKAGES);
    }
    let has_node_modules = is_built && frontend.is_some();
    if has_node_modules {
        Dependencies::NODE.add_separation(&mut out, "/app");
    }
    let is_replaced =
        steps.command.as_ref().is_some_and(|line| line.is_empty() || line.contains("collectstatic"));
    let collect = start.django.filter(|_| !is_replaced).and_then(|django| django.collect_command(project));
    let is_cmd_replaced = project.input.web_command().is_some_and(|line| !line.contains("collectstatic"));
    let collect_in_entrypoint = collect.as_ref().filter(|_| is_cmd_replaced);
    let variant = if libraries.needs_full_image { "" } else { "-slim" };
    out.from(&format!("python:{version}{variant}"), None)
        .install_packages(&libraries.run)
        .env(&[
            ("PATH", "/opt/venv/bin:$PATH"),
            ("VIRTUAL_ENV", "/opt/venv"),
            ("PYTHONUNBUFFERED", "1"),
            ("PYTHONDONTWRITEBYTECODE", "1"),
            // Make uvicorn and gunicorn trust forwarded headers. This is safe because only the edge proxy can
            // reach these servers.
            ("FORWARDED_ALLOW_IPS", "*"),
        ])
        .create_user()
        .line("WORKDIR /app")
        .line("COPY --from=build /opt/venv /opt/venv");
    match collect_in_entrypoint {
        Some(collect) => django::add_entrypoint(&mut out, collect),
        None => _ = out.env(&[("PORT", &PORT.to_string())]),
    }
    add_command_support(&mut out, project, start);
    if collect.is_some() {
        add_outer_static_root(&mut out, project);
    }
    if has_node_modules {
        out.line("COPY --from=build --chown=app:app /app .");
    }
    if has_source {
        out.line("COPY --from=build /local/opt/venv /opt/venv");
    }
    let application = if has_node_modules { APPLICATION_DIR } else { "/app" };
    if is_built {
        out.line(format!("COPY --from=build --chown=app:app {application} ."));
    } else {
        out.line("COPY --chown=app:app . .");
    }
    out.switch_to_app_user();
    if let Some(path) = start.static_importer {
        out.line(format!("RUN printf '\\nfrom {} import application\\n' >> {path}", django::STATIC_MODULE));
    }
    if let Some(collect) = &collect {
        report.decide("build", collect, "Django's static files");
        django::add_collect_step(&mut out, project, collect);
    }
    out.expose_port();
    if let Some(command) = &start.command {
        out.shell_command(
            &collect.map_or(command.clone(), |collect| django::start_command(command, &collect)),
        );
    }
    Ok(out.finish())
}

/// Creates a writable directory such as `/static` in the image, if `STATIC_ROOT` may point outside `/app`.
fn add_outer_static_root(out: &mut DockerfileWriter, project: &Project<'_>) {
    let setting =
        r#"(?m)^STATIC_ROOT = (?:["']/|.*\.\./|.*(?:\.parent|dirname\(|\.\.).*["'])(static\w*)/?["']"#;
    if let Some(name) = project.sources.iter().find_map(|path| capture(setting, project.tree.text(path))) {
        out.line(format!("RUN install -d -o app -g app /{name}"));
    }
}

/// Sets up variables, import paths and shims, so that commands from `temps.toml` work as in a local checkout.
fn add_command_support(out: &mut DockerfileWriter, project: &Project<'_>, start: &Start<'_>) {
    let input = project.input;
    out.env(start.flask_app.as_deref().map(|app| ("FLASK_APP", app)).as_slice());
    if let Some((address, port)) = start.listen_variables {
        out.env(&[(address, "0.0.0.0")]).export_port_as(&[port]);
    }
    if input.commands().next().is_some() && is_safe_path(&format!("/app/{}", start.import_directory)) {
        // Extend the import path with a `.pth` file. Unlike `PYTHONPATH`, it cannot shadow an installed package.
        out.line(format!(
            "RUN cd /opt/venv/lib/python*/site-packages && printf '%s\\n' /app /app/{} > temps.pth",
            start.import_directory
        ));
    }
    let is_run_by = |tool: &str| {
        let prefix = format!("{tool} run ");
        input.commands().any(|line| line.contains(&prefix))
            || start.command.as_ref().is_some_and(|line| line.contains(&prefix))
    };
    // Install shims that make `poetry run CMD` and the like run `CMD` directly. The real tools are not in the
    // image, and the virtual environment is already active.
    for tool in ["poetry", "pipenv", "pdm"].into_iter().filter(|tool| is_run_by(tool)) {
        out.program(
            tool,
            "[ \"$1\" = run ] || { echo \"$0 supports only run\" >&2; exit 2; }; shift; exec \"$@\"",
        );
    }
    if is_run_by("uv") {
        out.env(&[("UV_PROJECT_ENVIRONMENT", "/opt/venv"), ("UV_NO_SYNC", "1")]);
    }
}

/// Builds a site with `generator`, or else with `[build] command`.
pub(super) fn for_site(
    project: &Project<'_>,
    generator: Option<&Generator>,
    summary: &str,
    version: &str,
    report: &mut Report,
) -> Result<String, ProjectError> {
    let input = project.input;
    let frontend = find_frontend(project, report)?;
    let mut out = begin(project, summary, version, &[], frontend.as_ref());
    let package = generator.map(|generator| match generator.package {
        "mkdocs" if project.tree.code("mkdocs.y").contains("name: material") => "mkdocs-material",
        package => package,
    });
    let additions = Vec::from_iter(package.filter(|name| !project.packages.is_listed_or_locked(name)));
    let has_source = installer::add_install(&mut out, project, true, &additions, report);
    add_source(&mut out, project, has_source, frontend.as_ref());
    let site = BuiltSite::new(generator.map_or(".", |generator| generator.output), input);
    let detected = generator.map(|generator| {
        (
            generator.build.replace(&format!(" {}", generator.output), &format!(" {}", site.directory)),
            generator.name.to_owned(),
        )
    });
    let build = report.choose_step("build", input.steps().command.as_deref(), detected);
    let reason =
        generator.filter(|_| !site.is_certain).map_or("[build] in temps.toml", |generator| generator.name);
    report.decide("start", format!("nginx serves {}", site.directory), reason);
    site.add_build_and_serve(&mut out, "", input, report, |out| {
        if let Some(command) = build {
            out.step(command);
        }
    });
    Ok(out.finish())
}

/// Starts the build stage, with an empty virtual environment.
fn begin(
    project: &Project<'_>,
    summary: &str,
    version: &str,
    libraries: &[&str],
    frontend: Option<&Frontend>,
) -> DockerfileWriter {
    let mut out = DockerfileWriter::new(summary, project.input);
    out.from(&format!("python:{version}"), Some("build")).install_packages(libraries).line("WORKDIR /app");
    if let Some(frontend) = frontend {
        frontend.add_tools(&mut out);
    }
    out.env(&[
        ("VIRTUAL_ENV", "/opt/venv"),
        ("PATH", "/opt/venv/bin:$PATH"),
        ("PIP_DISABLE_PIP_VERSION_CHECK", "1"),
    ])
    .line("RUN python -m venv /opt/venv");
    out
}

/// Adds what a build command needs: the project's files and the frontend's packages.
fn add_source(
    out: &mut DockerfileWriter,
    project: &Project<'_>,
    has_source: bool,
    frontend: Option<&Frontend>,
) {
    if !has_source {
        out.line("COPY . .");
    }
    let install = project.input.steps().install.as_deref().unwrap_or_default();
    let is_installed = ["npm ", "yarn", "bun "].iter().any(|program| install.contains(program));
    if let Some(frontend) = frontend.filter(|_| !is_installed) {
        frontend.add_install(out);
    }
    if frontend.is_some() {
        out.use_public_variables();
    }
}
