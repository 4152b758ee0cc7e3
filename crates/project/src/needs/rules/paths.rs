//! Resolves path expressions in source code to paths in the image.

use crate::dockerfile::resolve;
use crate::needs::code::{self, parent};
use crate::needs::project::Project;
use crate::pattern::{capture, capture_all, find_all, is_match};

/// Maximum length of a chain of constants to resolve, such as `MEDIA_ROOT` -> `DATA_DIR` -> `BASE_DIR`.
const MAX_DEPTH: usize = 4;

/// Evaluates an expression such as `BASE_DIR / "media"` or `join(__dirname, "../uploads")` in the file `path`.
pub(super) fn evaluate(project: &Project<'_>, path: &str, expression: &str) -> Option<String> {
    evaluate_to_depth(project, path, expression, MAX_DEPTH).filter(|result| is_match(r"^[\w./-]+$", result))
}

fn evaluate_to_depth(project: &Project<'_>, path: &str, expression: &str, depth: usize) -> Option<String> {
    // In `a || b`, evaluate only the last alternative, which is the default.
    let expression = expression.rsplit("||").next()?;
    let segments = segments(expression);
    let mut code = expression.to_owned();
    segments.iter().for_each(|segment| {
        code = code.replacen(&format!("{segment}\""), "", 1).replacen(&format!("{segment}'"), "", 1)
    });
    let constant = capture(r"(?i)\b((?:\w*(?:dir|root|folder|directory)|\w+path|base|here))\b", &code);
    let own_directory = || project.image_path(parent(path));
    let levels = find_all(r"dirname\(|\.parent\b", &code).len()
        + capture(r"parents\[(\d)", &code)
            .and_then(|digit| digit.parse::<usize>().ok())
            .map_or(0, |index| index + 1)
        + capture(r"\) - (\d)", &code).and_then(|digit| digit.parse().ok()).unwrap_or(0);
    let base = if code.contains("__file__") {
        resolve(&own_directory(), &"../".repeat(levels.saturating_sub(1)))
    } else if is_match(r"(__|\b)dirname\b[^(]|__DIR__|import\.meta", &code) || is_match(r"\.prisma$", path) {
        own_directory()
    } else if code.contains("root_path") {
        project.image_path(parent(project.find(r"\bFlask\(")?.0.path))
    } else if code.contains("tmpPath") {
        format!("{}/tmp", project.dockerfile.image.working_dir)
    } else if code.contains("instance_path")
        || (constant.is_none() && is_in_flask_instance(project, path, expression))
    {
        project.image_path("instance")
    } else if let Some((path, definition)) = constant.and_then(|name| definition(project, path, name)) {
        resolve(&evaluate_to_depth(project, path, definition, depth.checked_sub(1)?)?, &"../".repeat(levels))
    } else if segments.is_empty() && !code.contains("cwd") {
        return None;
    } else {
        let directory = project.django.map(|manage| project.image_path(parent(manage)));
        return Some(resolve(
            directory.as_ref().unwrap_or(&project.dockerfile.image.working_dir),
            &segments.join("/"),
        ));
    };
    Some(resolve(&base, segments.join("/").trim_start_matches('/')))
}

/// Returns the literal path segments in an expression. Omits URL schemes and variable names.
fn segments(expression: &str) -> Vec<&str> {
    let literals = code::literals(expression).into_iter().flat_map(|literal| {
        let text = capture(r"^(?:sqlite[\w+]*:/{0,3}|file:)?([^?]*)", literal).unwrap_or_default();
        let mut parts = code::literals(text);
        parts.extend(capture_all(r"(?:^|\})([^{}$%]+)$", text));
        parts
    });
    literals.filter(|segment| !is_match(r"^[A-Z0-9_]*$|://", segment)).collect()
}

/// Returns whether this is a relative SQLite URL that Flask-SQLAlchemy 3 resolves in the instance directory.
fn is_in_flask_instance(project: &Project<'_>, path: &str, expression: &str) -> bool {
    is_match(r"\.db|sqlite", expression)
        && is_match(r"sqlite:///([\w.]|\{\w*NAME\})", project.tree.text(path))
        && project.has_package(r"^flask-sqlalchemy$")
        && !is_match(r"(?i)flask.sqlalchemy==2", project.tree.text("requirements.txt"))
}

/// Finds the expression assigned to the constant `name`, in the file `path` or another in its directory.
fn definition<'a>(project: &'a Project<'a>, path: &str, name: &str) -> Option<(&'a str, &'a str)> {
    let mut sources: Vec<_> =
        project.sources.iter().filter(|source| parent(source.path) == parent(path)).collect();
    sources.sort_by_key(|source| source.path != path);
    sources.into_iter().take(8).find_map(|source| {
        let assignments =
            find_all(r"(?m)^\s*(?:export )?(?:const |let |var )?(\w+)(?:: \w+)? *=\s*", &source.code);
        let found = assignments.into_iter().find(|found| found.groups[0] == name)?;
        Some((source.path, code::statement(&source.code, found.range.end)))
    })
}

/// Returns whether a volume mounted at `path` would cover program files, and so hide later releases' code.
pub(super) fn hides_code(project: &Project<'_>, path: &str) -> bool {
    let image = &project.dockerfile.image;
    let prefix = format!("{path}/");
    let is_inside = |other: &str| other == path || other.starts_with(&prefix);
    let name = format!("{}/", code::file_name(path));
    let is_code = |file: &&str| {
        file.contains(&name)
            && is_match(r"\.(py|[cm]?[jt]sx?|rb|php|sql|prisma|html|css|vue|svelte|ejs|sh)$", file)
    };
    is_inside(&image.working_dir)
        || is_match(
            r"^/(etc|usr|bin|lib|proc|sys|dev|var|opt|home)$|/(node_modules|dist|build|\.next|\.?venv)$",
            path,
        )
        || image
            .copies
            .iter()
            .any(|copy| is_inside(&copy.target) && (copy.source.is_empty() || copy.target != path))
        || project
            .tree
            .paths()
            .filter(is_code)
            .take(200)
            .any(|file| is_inside(&project.image_path(parent(file))))
}
