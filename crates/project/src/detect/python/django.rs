//! Django: finds the application, and collects and serves its static files.
//!
//! Django settings often need variables that exist only at run time, so a `collectstatic` failure does not
//! fail the build. After such a failure, each instance runs `collectstatic` at startup.

use super::application::module_name;
use super::start::{Start, server_command};
use super::{Project, split_after_slash};
use crate::detect::writer::{DockerfileWriter, prefix_with_exec};
use crate::detect::{PORT, ProjectError, Report, is_safe_path};

/// Marker file that exists in the image if `collectstatic` succeeded during the build.
const COLLECTED_MARKER_FILE: &str = "/app/.static-collected";
/// Dummy values for variables that most Django settings files require but `collectstatic` does not use.
const PLACEHOLDER_VARIABLES: [(&str, &str); 3] =
    [("SECRET_KEY", "unused"), ("DJANGO_SECRET_KEY", "unused"), ("DATABASE_URL", "sqlite://:memory:")];
/// Endings of host names under which a cluster never serves an application.
const FOREIGN_HOSTS: [&str; 8] = [
    "127.0.0.1",
    "0.0.0.0",
    ".herokuapp.com",
    ".railway.app",
    ".onrender.com",
    ".fly.dev",
    ".vercel.app",
    ".pythonanywhere.com",
];
/// Adds the entries of the first manifest that the second one lacks.
const MERGE_MANIFESTS: &str = "import json, sys; old, new = (json.load(open(path)) for path in sys.argv[1:]); \
     new[\"paths\"] = {**old[\"paths\"], **new[\"paths\"]}; json.dump(new, open(sys.argv[2], \"w\"))";
/// The generated module that serves static files in front of the project's application.
pub(super) const STATIC_MODULE: &str = "temps_django";
/// That module's code after it has defined `application`. Files that are added later take precedence.
const ADD_STATIC_FILES: &str = r#"import os
from django.conf import settings
from django.contrib.staticfiles.finders import get_finders
url = str(settings.STATIC_URL or "")
if url.startswith("/") and not url.startswith("//"):
    finders = get_finders() if "django.contrib.staticfiles" in settings.INSTALLED_APPS else []
    storages = [storage for finder in finders for storage in getattr(finder, "storages", {}).values()]
    roots = [(storage.location, getattr(storage, "prefix", None) or "") for storage in reversed(storages)]
    served = []
    for root, prefix in roots + [(settings.STATIC_ROOT, "")]:
        # A directory that contains the project must not become public.
        if root and os.path.isdir(root) and not any(os.path.exists(os.path.join(root, name)) for name in ("manage.py", "settings.py")):
            # A dangling link stops a scan of the directory, so then each file is looked up on request.
            if not all(os.path.exists(os.path.join(top, name)) for top, _, names in os.walk(root) for name in names):
                application.autorefresh = True
            served.append((str(root), url + prefix))
    for root, prefix in served:
        application.add_files(root, prefix)"#;

#[derive(Clone, Copy, Debug)]
pub(super) struct Django<'a> {
    /// The directory of `manage.py`: empty, or ending with `/`.
    pub(super) directory: &'a str,
}

impl<'a> Django<'a> {
    pub(super) fn find(project: &Project<'a>, report: &mut Report) -> Option<Self> {
        let path = project.sources.iter().find(|path| split_after_slash(path).1 == "manage.py")?;
        let django = Self { directory: split_after_slash(path).0 };
        let has = |name| project.packages.is_listed(name);
        // Flask projects can have a manage.py too.
        let has_wsgi = django.find_file(project, "wsgi.py").is_some_and(|path| path.contains('/'));
        if !(has("django") || project.contains(path, "django") || (has_wsgi && !has("flask"))) {
            return None;
        }
        report.decide("framework", if has("wagtail") { "Django with Wagtail" } else { "Django" }, *path);
        Some(django)
    }

    /// Finds a file below `manage.py`. Prefers the package that `manage.py` takes its settings from.
    fn find_file(self, project: &Project<'a>, name: &str) -> Option<&'a str> {
        let manage = project.tree.text(&format!("{}manage.py", self.directory));
        let package = manage.split(['"', '\'']).find_map(|text| Some(text.split_once(".settings")?.0));
        let preferred =
            package.map(|package| format!("{}{}/{name}", self.directory, package.replace('.', "/")));
        let paths = project.sources.iter().copied();
        let paths =
            paths.filter(|path| path.starts_with(self.directory) && split_after_slash(path).1 == name);
        paths.min_by_key(|path| Some(*path) != preferred.as_deref())
    }

    /// Returns the start command, and adds what it needs to `start`.
    pub(super) fn command(self, project: &Project<'a>, start: &mut Start<'_>) -> Option<String> {
        let has = |name| project.packages.is_listed(name);
        let wsgi = self.find_file(project, "wsgi.py");
        let asgi = self.find_file(project, "asgi.py").filter(|path| {
            let has_only_asgi_server = !has("gunicorn") && (has("uvicorn") || has("daphne"));
            wsgi.is_none() || has_only_asgi_server || project.contains(path, "ProtocolTypeRouter")
        });
        let mut module = module_name(&asgi.or(wsgi)?[self.directory.len()..]);
        if !serves_static_files(project) && !project.input.has_commands() && start.static_module.is_none() {
            add_static_module(project, asgi.or(wsgi)?, &module, start);
            STATIC_MODULE.clone_into(&mut module);
        }
        let directory = self.directory.trim_end_matches('/');
        Some(server_command(project, asgi.is_some(), directory, &format!("{module}:application")))
    }

    /// Adds static file serving to the Django application that the user's start command `line` runs. Does
    /// nothing if the application already serves its static files.
    pub(super) fn support_command(self, project: &Project<'a>, line: &str, start: &mut Start<'a>) {
        let served = ["wsgi.py", "asgi.py"].into_iter().find_map(|name| {
            let path = self.find_file(project, name)?;
            let module = module_name(&path[self.directory.len()..]);
            let mut words = line.split([' ', '"', '\'', '=']);
            words.any(|word| word.trim_end_matches(":application") == module).then_some((path, module))
        });
        if let Some((path, module)) = served.filter(|_| !serves_static_files(project)) {
            add_static_module(project, path, &module, start);
            start.static_importer = Some(path);
        }
    }

    /// Returns the command that collects static files, if the project keeps them in the image.
    pub(super) fn collect_command(self, project: &Project<'_>) -> Option<String> {
        let lists_server = ["whitenoise", "servestatic"].iter().any(|name| project.packages.is_listed(name));
        // With django-storages, the command may upload files.
        let is_local =
            project.find_source("STATIC_ROOT").is_some() && !project.packages.is_listed("django-storages");
        if !(lists_server || is_local || serves_static_files(project)) {
            return None;
        }
        let manage = format!("python {}manage.py", self.directory);
        let collect = keep_manifest_entries(project, format!("{manage} collectstatic --noinput"));
        Some(match project.find_source("COMPRESS_OFFLINE = True") {
            Some(_) => format!("{{ {collect} && {manage} compress --force; }}"),
            None => collect,
        })
    }
}

/// Generates [`STATIC_MODULE`], which adds static files to the application in `module` (the file `path`).
fn add_static_module(project: &Project<'_>, path: &str, module: &str, start: &mut Start<'_>) {
    let (package, class) = if path.ends_with("asgi.py") {
        ("servestatic", "ServeStaticASGI")
    } else {
        ("whitenoise", "WhiteNoise")
    };
    let head = [
        "from importlib import import_module".to_owned(),
        format!("from {package} import {class}"),
        format!("application = {class}(import_module(\"{module}\").application)"),
    ];
    start.static_module = Some(head.into_iter().chain(ADD_STATIC_FILES.lines().map(str::to_owned)).collect());
    start.additions.extend(Some(package).filter(|name| !project.packages.is_listed(name)));
}

/// Makes `collect` keep the entries of an uploaded manifest. A project that commits its collected files may
/// leave out their sources, and a page that uses a file without an entry fails.
fn keep_manifest_entries(project: &Project<'_>, collect: String) -> String {
    let is_manifest = |path: &&str| {
        split_after_slash(path).1 == "staticfiles.json"
            && is_safe_path(path)
            && project.tree.is_uploaded(path)
    };
    let Some(path) = project.tree.paths().find(is_manifest) else { return collect };
    format!(
        "{{ cp {path} /tmp/staticfiles.json && {collect} && python -c '{MERGE_MANIFESTS}' /tmp/staticfiles.json {path}; }}"
    )
}

fn serves_static_files(project: &Project<'_>) -> bool {
    ["WhiteNoise", "ServeStatic", "django_heroku.settings", "django_on_heroku.settings", "Cling("]
        .iter()
        .any(|text| project.find_source(text).is_some())
}

/// Adds the step that collects static files.
pub(super) fn add_collect_step(out: &mut DockerfileWriter, project: &Project<'_>, collect: &str) {
    let variables =
        PLACEHOLDER_VARIABLES.map(|(name, value)| format!("{name}=\"${{{name}:-{value}}}\"")).join(" ");
    // Verify that the manifest was written, because the Django settings may enable manifest storage only at
    // run time, when `DEBUG` is off.
    let needs_manifest = project.find_source("ManifestStaticFilesStorage").is_some();
    let manifest_check = if needs_manifest { " && find . -name staticfiles.json | grep -q ." } else { "" };
    out.step(format!(
        "export {variables}; {collect}{manifest_check} && touch {COLLECTED_MARKER_FILE} || echo 'Static files were not collected, so each \
         instance collects them when it starts. Add the variables that the settings need to args or secrets \
         in [build].'"
    ));
}

/// Returns the start command, preceded by `collect` if that step failed during the build.
pub(super) fn start_command(command: &str, collect: &str) -> String {
    if command.contains("collectstatic") {
        return command.to_owned();
    }
    format!("[ -f {COLLECTED_MARKER_FILE} ] || {collect}; {}", prefix_with_exec(command))
}

/// Adds an entry point that runs `collect` before a command from `temps.toml`, if that step failed during the
/// build. Workers and jobs skip it: the script runs `collect` only if `PORT` is set, and nodes set `PORT`
/// only for processes that listen. The image must therefore not set `PORT` itself.
pub(super) fn add_entrypoint(out: &mut DockerfileWriter, collect: &str) {
    out.entrypoint(&format!(
        "[ -z \"$PORT\" ] || [ -f {COLLECTED_MARKER_FILE} ] || {collect} >&2; export PORT=\"${{PORT:-{PORT}}}\""
    ));
}

/// Fails if `ALLOWED_HOSTS` is hard-coded to list only local hosts and other platforms' domains.
fn check_allowed_hosts(project: &Project<'_>, line: &str) -> Result<(), ProjectError> {
    let mut hosts = line.split(['"', '\'']).skip(1).step_by(2).peekable();
    let is_foreign = |host: &str| FOREIGN_HOSTS.iter().any(|suffix| host.ends_with(suffix));
    let has_variables =
        line.split(['"', '\'']).step_by(2).skip(1).any(|text| text.contains(char::is_alphabetic));
    let spec = &project.input.file.spec;
    let names_host = !spec.routes.domains.is_empty() || spec.health.host.is_some();
    if hosts.peek().is_some()
        && hosts.all(is_foreign)
        && !has_variables
        && !names_host
        && !project.input.has_commands()
    {
        return Err(ProjectError::new("Django would respond with 400 to every request: ALLOWED_HOSTS lists only local and other platforms' hosts")
            .help("add this project's domains to the list, or read them from a variable:")
            .help("  ALLOWED_HOSTS = os.environ[\"ALLOWED_HOSTS\"].split(\",\")"));
    }
    Ok(())
}

/// Checks for settings that evidently do not suit production. `commands` are those that run in the image.
pub(super) fn check_settings(
    project: &Project<'_>,
    commands: &[&str],
    report: &mut Report,
) -> Result<(), ProjectError> {
    let runs = |text: &str| {
        let words = commands.iter().flat_map(|line| line.split_whitespace());
        let mut scripts =
            words.filter(|word| is_safe_path(word)).take(32).map(|word| word.trim_start_matches("./"));
        commands.iter().any(|line| line.contains(text)) || scripts.any(|path| project.contains(path, text))
    };
    if !serves_static_files(project) && !runs(STATIC_MODULE) && !project.packages.is_listed("django-storages")
    {
        report.warn(
            "nothing serves Django's static files with this start command; add WhiteNoise to the project",
        );
    }
    let settings: Vec<&str> =
        project.sources.iter().copied().filter(|path| path.contains("settings")).collect();
    let lines = |name: &str| -> Vec<&str> {
        let lines = settings.iter().flat_map(|path| project.code(path));
        lines.filter(|line| line.trim_start().split([' ', '=', '.', '[']).next() == Some(name)).collect()
    };
    let is_always = |name: &str| lines(name) == [format!("{name} = True")];
    if is_always("SECURE_SSL_REDIRECT") && lines("SECURE_PROXY_SSL_HEADER").is_empty() {
        report.warn("SECURE_SSL_REDIRECT without SECURE_PROXY_SSL_HEADER can redirect forever; remove it, because Temps redirects to HTTPS");
    }
    if let [line] = lines("ALLOWED_HOSTS")[..]
        && line.trim_end().ends_with(']')
        && !line.contains(['*', '(', '{'])
        && project.sources.iter().filter(|path| project.contains(path, "ALLOWED_HOSTS")).count() == 1
        // These replace or extend the settings.
        && !["heroku.settings(", "import *"].iter().any(|text| settings.iter().any(|path| project.contains(path, text)))
    {
        check_allowed_hosts(project, line)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::ADD_STATIC_FILES;

    /// Stands in for Django, whose static files are in the working directory.
    const DJANGO: &str = "import sys, unittest.mock as mock
django, application = mock.Mock(), mock.Mock(autorefresh=False)
django.settings = mock.Mock(STATIC_URL='/static/', STATIC_ROOT='.', INSTALLED_APPS=[])
sys.modules['django.conf'] = sys.modules['django.contrib.staticfiles.finders'] = django";

    #[test]
    fn static_files_are_not_scanned_if_a_link_dangles() {
        let root = tempfile::tempdir().unwrap();
        let code = format!("{DJANGO}\n{ADD_STATIC_FILES}\nprint(application.autorefresh)");
        let run = || Command::new("python3").args(["-c", &code]).current_dir(&root).output().unwrap().stdout;
        assert_eq!(run(), b"False\n");
        std::os::unix::fs::symlink("missing", root.path().join("a.css")).unwrap();
        assert_eq!(run(), b"True\n");
    }
}
