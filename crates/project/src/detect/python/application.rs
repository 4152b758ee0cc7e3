//! Finds the application object of a framework, and a path that it responds to.

use super::frameworks::{Framework, Interface};
use super::{Project, split_after_slash};
use crate::detect::compiled::join;
use crate::detect::{Report, is_safe_path};
use crate::dotenv;

/// The usual files of an application, in order of preference. Other files follow, shallowest first.
const USUAL_FILES: [&str; 9] = [
    "main.py",
    "app.py",
    "asgi.py",
    "wsgi.py",
    "application.py",
    "server.py",
    "app/main.py",
    "app/__init__.py",
    "src/main.py",
];
const FACTORIES: [&str; 5] = ["create_app", "make_app", "get_app", "create_application", "get_application"];
const HEALTH_PATHS: [&str; 6] = ["/health", "/healthz", "/healthcheck", "/api/health", "/ping", "/status"];

#[derive(Debug)]
pub(super) struct Application<'a> {
    pub(super) path: &'a str,
    /// The name of the object or its factory. Empty for a script.
    pub(super) name: &'a str,
    pub(super) is_factory: bool,
}

pub(super) fn find<'a>(project: &Project<'a>, framework: &Framework) -> Option<Application<'a>> {
    let mut paths = project.sources.clone();
    paths.sort_by_key(|path| rank(path));
    let marker = framework.marker;
    if let Interface::Script(..) = framework.interface {
        let is_entry = |path: &&str| path.contains("streamlit_app") || path.ends_with("Home.py");
        // Streamlit shows a script's name in its menu, so names often have spaces and emoji.
        let is_unusual = |path: &&str| {
            path.strip_suffix(".py").is_some_and(|stem| !stem.contains('/'))
                && !is_safe_path(path)
                && !path.starts_with('-')
                && !path.contains(char::is_control)
        };
        paths.extend(project.tree.paths().filter(is_unusual));
        let is_page = |path: &str| split_after_slash(path).0.split('/').any(|name| name == "pages");
        let scripts: Vec<&str> =
            paths.into_iter().filter(|path| !is_page(path) && project.contains(path, marker)).collect();
        let path = scripts.iter().copied().find(is_entry).or(scripts.first().copied())?;
        return Some(Application { path, name: "", is_factory: false });
    }
    // To a server, `__main__` is its own module.
    paths.retain(|path| !path.ends_with("__main__.py"));
    let is_constructed = paths.iter().any(|path| project.contains(path, marker));
    let assigned = |path: &'a str, accepts: &dyn Fn(&str) -> bool| {
        let name = project.code(path).find_map(|line| assignment(line).filter(|(_, call)| accepts(call)))?.0;
        Some(Application { path, name, is_factory: false })
    };
    let constructed = |path| assigned(path, &|call| Some(call) == marker.strip_suffix('('));
    let from_factory = |path| assigned(path, &|call| is_constructed && FACTORIES.contains(&call));
    let factory = |path: &'a str| {
        let name = project.code(path).find_map(factory_name).filter(|_| project.contains(path, marker))?;
        Some(Application { path, name, is_factory: true })
    };
    // In a package, only a module such as main.py is meant to be served. Others call the factory for their jobs.
    let (entries, others): (Vec<&str>, Vec<&str>) =
        paths.iter().partition(|path| !path.contains('/') || rank(path) < usize::MAX);
    let usual = || paths.iter().copied().filter(|path| USUAL_FILES.contains(path));
    usual()
        .find_map(constructed)
        .or_else(|| entries.iter().find_map(|path| from_factory(path).or_else(|| constructed(path))))
        .or_else(|| paths.iter().copied().find_map(factory))
        .or_else(|| others.iter().find_map(|path| constructed(path).or_else(|| from_factory(path))))
}

fn rank(path: &str) -> usize {
    let position = |name| USUAL_FILES.iter().position(|usual| *usual == name);
    position(path)
        .or_else(|| Some(USUAL_FILES.len() + position(split_after_slash(path).1)?))
        .unwrap_or(usize::MAX)
}

/// Parses a module-level line such as `app: Flask = flask.Flask(…` into the variable and the called name.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (target, value) = line.split_once('=')?;
    let name = target.split([':', ',']).next()?.trim_end();
    let call = value.split_once('(')?.0.rsplit('.').next()?.trim();
    is_identifier(name).then_some((name, call))
}

/// Returns the name in the definition of a factory that can be called without arguments.
fn factory_name(line: &str) -> Option<&str> {
    let (name, rest) = line.strip_prefix("def ")?.split_once('(')?;
    let first = rest.split([',', ')']).next()?.trim();
    (FACTORIES.contains(&name) && (first.is_empty() || first.contains(['=', '*']))).then_some(name)
}

fn is_identifier(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

impl<'a> Application<'a> {
    /// Returns the directory to add to the import path, which may be empty, and the module's name.
    pub(super) fn module(&self, project: &Project<'_>) -> (&'a str, String) {
        let is_import_root = |(top, rest): &(&str, &str)| {
            let imports = |text: &str| project.code(self.path).any(|line| line.starts_with(text));
            let is_package = *top == "app"
                || project.tree.has_file(&format!("{top}/__init__.py"))
                || imports(&format!("from {top}."))
                || imports(&format!("from {top} "))
                || imports(&format!("import {top}"))
                || (!rest.contains('/') && imports("from ."));
            !is_package
        };
        let (directory, path) = self.path.split_once('/').filter(is_import_root).unwrap_or(("", self.path));
        (directory, module_name(path))
    }

    /// Returns the value to set for `FLASK_APP`, or `None` if the `flask` program finds an application by
    /// itself.
    pub(super) fn flask_app(&self, project: &Project<'_>) -> Option<String> {
        let files = project.tree.uploaded_files(&[".env", ".flaskenv"]);
        // Copy `FLASK_APP` out of the env files, because Flask reads them only with python-dotenv installed.
        if let Some(value) = files.iter().find_map(|path| dotenv::value(project.tree.text(path), "FLASK_APP"))
        {
            return value.split(':').all(is_safe_path).then_some(value);
        }
        let (directory, module) = self.module(project);
        let is_found = ["app.py", "wsgi.py"].iter().any(|path| project.tree.has_file(path));
        (!is_found).then(|| format!("{}:{}", join(directory, &module), self.name))
    }

    /// Proposes a health check path if the application has no page at `/`.
    pub(super) fn choose_health_path(
        &self,
        project: &Project<'_>,
        framework: &Framework,
        report: &mut Report,
    ) {
        let has_route = |file: &str, route: &str| {
            let calls = [format!("(\"{route}\""), format!("('{route}'"), format!("=\"{route}\"")];
            project.code(file).any(|line| calls.iter().any(|call| line.contains(call.as_str())))
        };
        let has_prefix = |file: &str| {
            file != self.path && ["prefix=\"/", "prefix='/"].iter().any(|text| project.contains(file, text))
        };
        let has_root = project.sources.iter().any(|file| {
            (has_route(file, "/") && !has_prefix(file))
                || project.contains(file, ":path}")
                || project.contains(file, "<path:")
        });
        // Dependencies of the whole application guard every route, but not the documentation.
        let is_guarded = project.contains(self.path, "FastAPI(dependencies=");
        if !matches!(framework.name, "FastAPI" | "Flask" | "Quart") || (has_root && !is_guarded) {
            return;
        }
        let is_own_route = |route: &&str| {
            let is_decorator = |line: &str| line.trim_start().starts_with("@app.") && line.contains(*route);
            !is_guarded && has_route(self.path, route) && project.code(self.path).any(is_decorator)
        };
        let moves_docs = |line: &str| {
            let is_default = ["\"/docs\"", "openapi.json"].iter().any(|path| line.contains(path));
            (line.contains("docs_url") || line.contains("openapi_url"))
                && line.contains('=')
                && (!is_default || line.contains("None") || line.contains(" if "))
        };
        let has_docs = framework.name == "FastAPI"
            && !project.sources.iter().any(|file| project.code(file).any(moves_docs));
        if let Some(path) = HEALTH_PATHS.into_iter().find(is_own_route).or(has_docs.then_some("/docs")) {
            report.use_health_path(path, "the application has no public page at /");
        }
    }
}

pub(super) fn module_name(path: &str) -> String {
    path.trim_end_matches(".py").trim_end_matches("/__init__").replace('/', ".")
}
