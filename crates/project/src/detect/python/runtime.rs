//! Chooses the Python version.

use toml::{Table, Value};

use super::{Installer, Project, lookup};
use crate::detect::Report;
use crate::detect::range::{PYTHON_LINES, pep440_tag};
use crate::detect::version::{self, parse_exact_version};

const DEFAULT_VERSION: &str = "3.13";
/// Packages that need setuptools, each with the first version that no longer does. Earlier versions import
/// `pkg_resources` from setuptools, which Python 3.12 and later do not include.
const NEED_SETUPTOOLS: [(&str, &[u32]); 4] = [
    ("django-polymorphic", &[4]),
    ("django-widget-tweaks", &[1, 5]),
    ("djangorestframework-simplejwt", &[5, 3, 1]),
    ("drf-yasg", &[1, 21, 6]),
];
/// Packages whose old versions fail to install or import on [`DEFAULT_VERSION`]. Each row holds the package,
/// a version limit, and the newest Python 3 release that supports the package's versions below that limit.
const LIMITS: &[(&str, &[u32], u32)] = &[
    ("aiohttp", &[3, 9], 11),
    ("aiohttp", &[3, 10], 12),
    ("asyncpg", &[0, 27], 10),
    ("asyncpg", &[0, 29], 11),
    ("asyncpg", &[0, 30], 12),
    ("cffi", &[1, 15], 9),
    ("cffi", &[1, 16], 11),
    ("cffi", &[1, 17], 12),
    ("django", &[2], 7),
    ("django", &[3], 9),
    ("django", &[4, 1], 10),
    ("gevent", &[23, 9], 11),
    ("gevent", &[24, 10], 12),
    ("greenlet", &[1, 1], 9),
    ("greenlet", &[2], 10),
    ("greenlet", &[3], 11),
    ("greenlet", &[3, 1], 12),
    ("grpcio", &[1, 59], 11),
    ("grpcio", &[1, 66], 12),
    ("gunicorn", &[21], 11),
    ("httptools", &[0, 5], 10),
    ("httptools", &[0, 6, 1], 11),
    ("jinja2", &[2, 11], 9),
    ("lxml", &[4, 6, 4], 9),
    ("lxml", &[4, 9, 2], 10),
    ("lxml", &[4, 9, 3], 11),
    ("lxml", &[5], 12),
    ("numpy", &[1, 19, 3], 8),
    ("numpy", &[1, 21, 2], 9),
    ("numpy", &[1, 23, 2], 10),
    ("numpy", &[1, 26], 11),
    ("numpy", &[2], 12),
    ("pandas", &[1, 1, 3], 8),
    ("pandas", &[1, 3, 3], 9),
    ("pandas", &[1, 5], 10),
    ("pandas", &[2, 1, 1], 11),
    ("pandas", &[2, 2, 3], 12),
    ("pillow", &[8], 8),
    ("pillow", &[8, 3, 2], 9),
    ("pillow", &[9, 2], 10),
    ("pillow", &[10], 11),
    ("pillow", &[10, 4], 12),
    ("psycopg-binary", &[3, 1, 12], 11),
    ("psycopg-binary", &[3, 2, 2], 12),
    ("psycopg2", &[2, 9], 9),
    ("psycopg2", &[2, 9, 10], 12),
    ("psycopg2-binary", &[2, 8, 6], 8),
    ("psycopg2-binary", &[2, 9, 1], 9),
    ("psycopg2-binary", &[2, 9, 5], 10),
    ("psycopg2-binary", &[2, 9, 9], 11),
    ("psycopg2-binary", &[2, 9, 10], 12),
    ("pydantic", &[1, 10], 10),
    ("pydantic", &[1, 10, 17], 11),
    ("pydantic-core", &[2, 20], 12),
    ("pyyaml", &[6], 9),
    ("pyyaml", &[6, 0, 1], 11),
    ("scikit-learn", &[1, 3, 1], 11),
    ("scikit-learn", &[1, 5, 2], 12),
    ("scipy", &[1, 11, 2], 11),
    ("scipy", &[1, 14, 1], 12),
    ("six", &[1, 16], 11),
    ("sphinx", &[6, 2], 11),
    ("sqlalchemy", &[1, 4], 11),
    ("urllib3", &[1, 26, 5], 11),
    ("uvloop", &[0, 17], 10),
    ("uvloop", &[0, 18], 11),
    ("uvloop", &[0, 21], 12),
];

pub(super) fn choose_version(project: &Project<'_>, report: &mut Report) -> String {
    let declared = version::declared(project.tree, &[".python-version", "runtime.txt"], &["python"]);
    if let Some((text, file)) = declared.or_else(|| pipfile_version(project)) {
        let number = text.trim_start_matches("python-").trim_start_matches("cpython-");
        let tag = parse_exact_version(if number == "latest" { "3" } else { number }).map(str::to_owned);
        return version::choose("Python", Some((tag, file)), DEFAULT_VERSION, report);
    }
    let limit = find_limit(project);
    let preferred = limit.as_ref().map_or(DEFAULT_VERSION.to_owned(), |(minor, _)| format!("3.{minor}"));
    let paths = ["project.requires-python", "tool.poetry.dependencies.python"];
    let range = paths.iter().find_map(|path| lookup(&project.pyproject, path)?.as_str());
    let tag = range.map(|range| {
        // Prefer 3.11 for `~=3.11`. The range allows any later 3.x, but authors usually mean 3.11.x.
        let intended = range.strip_prefix("~=").and_then(|rest| rest.split(',').next()).map(str::trim);
        let default = intended.filter(|line| PYTHON_LINES.contains(line)).unwrap_or(&preferred);
        let tag = pep440_tag(range, default, PYTHON_LINES)?;
        Some(if tag.contains('.') { tag } else { preferred.clone() })
    });
    let found = match &limit {
        Some((_, reason)) if tag.as_ref().is_none_or(|tag| tag.as_ref() == Some(&preferred)) => {
            Some((Some(preferred.clone()), reason.as_str()))
        }
        _ => tag.map(|tag| (tag, "pyproject.toml")),
    };
    version::choose("Python", found, &preferred, report)
}

fn pipfile_version(project: &Project<'_>) -> Option<(String, &'static str)> {
    let is_used = matches!(project.installer, Installer::Pipenv { .. });
    let pipfile: Table = is_used.then(|| project.tree.text("Pipfile"))?.parse().ok()?;
    let paths = ["requires.python_full_version", "requires.python_version"];
    let version = paths.iter().find_map(|path| lookup(&pipfile, path).and_then(Value::as_str))?;
    Some((version.to_owned(), "Pipfile"))
}

/// Returns the newest Python 3 release that the project works with, and the reason, if the default is too new.
fn find_limit(project: &Project<'_>) -> Option<(u32, String)> {
    let packages = &project.packages;
    let limits = LIMITS.iter().filter(|(name, version, _)| packages.is_older(name, version));
    let lack_setuptools = NEED_SETUPTOOLS
        .iter()
        .filter(|(name, version)| packages.is_older(name, version) && !packages.is_listed("setuptools"));
    let limits =
        limits.map(|(name, _, minor)| (*name, *minor)).chain(lack_setuptools.map(|(name, _)| (*name, 11)));
    // Only early releases of SQLAlchemy 2 fail; 1.4 works.
    let has_early_sqlalchemy =
        packages.is_older("sqlalchemy", &[2, 0, 31]) && !packages.is_older("sqlalchemy", &[2]);
    let limits = limits
        .chain(has_early_sqlalchemy.then_some(("sqlalchemy", 12)))
        .map(|(name, minor)| (minor, format!("the newest that the project's version of {name} supports")));
    let imports_distutils = |path: &&&str| {
        let is_import =
            |line: &str| line.starts_with("from distutils") || line.starts_with("import distutils");
        **path != "setup.py" && project.code(path).any(is_import)
    };
    let importer =
        project.sources.iter().find(imports_distutils).filter(|_| !packages.is_listed("setuptools"));
    // The newest Python for an old package may be too old for Django.
    let floor = [(6, 12), (5, 10)].into_iter().find(|(major, _)| {
        packages.is_older("django", &[u32::MAX]) && !packages.is_older("django", &[*major])
    });
    limits
        .filter(|(minor, _)| floor.is_none_or(|(_, floor)| *minor >= floor))
        .chain(importer.map(|path| (11, format!("{path} imports distutils, which Python 3.12 removed"))))
        .min()
}
