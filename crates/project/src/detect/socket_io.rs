//! Finds Socket.IO servers among a project's dependencies. Socket.IO's polling transport needs session
//! affinity.

use serde_json::Value;

use super::tree::{Tree, scan_to_depth};
use crate::Directory;

const NODE_PACKAGES: [&str; 3] = ["socket.io", "@nestjs/platform-socket.io", "fastify-socket.io"];
const PYTHON_PACKAGES: [&str; 2] = ["flask-socketio", "python-socketio"];

/// Returns the Socket.IO server package that the project depends on, if any.
pub(crate) fn find_dependency(directory: &Directory) -> Option<&'static str> {
    find_in_tree(&scan_to_depth(directory, 3))
}

fn is_python_manifest(name: &str) -> bool {
    matches!(name, "pyproject.toml" | "Pipfile")
        || (name.starts_with("requirements") && name.ends_with(".txt"))
}

fn find_in_tree(tree: &Tree) -> Option<&'static str> {
    tree.paths().find_map(|path| match path.rsplit('/').next()? {
        "package.json" => find_in_package_json(tree.text(path)),
        name if is_python_manifest(name) => find_in_python_manifest(tree.text(path)),
        _ => None,
    })
}

fn find_in_package_json(text: &str) -> Option<&'static str> {
    let package: Value = serde_json::from_str(text).ok()?;
    NODE_PACKAGES.into_iter().find(|name| package["dependencies"].get(name).is_some())
}

/// Returns the Socket.IO package that a Python manifest lists. In every manifest format, the package name
/// begins a line or a quoted string.
fn find_in_python_manifest(text: &str) -> Option<&'static str> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    lines.flat_map(|line| line.split(['"', '\''])).find_map(|part| {
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let name = part.trim_start().split(|c| !is_name_char(c)).next()?.replace(['_', '.'], "-");
        PYTHON_PACKAGES.into_iter().find(|package| name.eq_ignore_ascii_case(package))
    })
}
