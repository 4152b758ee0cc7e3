//! Finds Socket.IO servers among a project's dependencies. Their polling transport needs session affinity.

use serde_json::Value;

use super::tree::{Tree, gather_by};
use crate::Directory;

const NODE: [&str; 3] = ["socket.io", "@nestjs/platform-socket.io", "fastify-socket.io"];
const PYTHON: [&str; 2] = ["flask-socketio", "python-socketio"];

/// The name of the Socket.IO server package that the directory depends on.
pub(crate) fn dependency(directory: &Directory) -> Option<&'static str> {
    find(&gather_by(directory, |name, _| name == "package.json" || is_python_manifest(name)))
}

fn is_python_manifest(name: &str) -> bool {
    matches!(name, "pyproject.toml" | "Pipfile")
        || (name.starts_with("requirements") && name.ends_with(".txt"))
}

pub(super) fn find(tree: &Tree) -> Option<&'static str> {
    tree.paths().find_map(|path| {
        let text = tree.text(path).trim_start_matches('\u{feff}');
        match path.rsplit('/').next()? {
            "package.json" => in_package(text),
            name if is_python_manifest(name) => in_python_manifest(text),
            _ => None,
        }
    })
}

fn in_package(text: &str) -> Option<&'static str> {
    let package: Value = serde_json::from_str(text).ok()?;
    NODE.into_iter().find(|name| package["dependencies"].get(name).is_some())
}

/// All formats have the name at the start of a line or of a quoted string.
fn in_python_manifest(text: &str) -> Option<&'static str> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    lines.flat_map(|line| line.split(['"', '\''])).find_map(|part| {
        let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let name = part.trim_start().split(|c| !is_name(c)).next()?.replace(['_', '.'], "-");
        PYTHON.into_iter().find(|known| name.eq_ignore_ascii_case(known))
    })
}
