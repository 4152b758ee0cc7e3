//! The conditions by which the framework tables recognize a project.

use super::Tree;

#[derive(Clone, Copy, Debug)]
pub(super) enum Sign {
    /// The project depends on this package.
    Package(&'static str),
    /// A file's path starts with this text.
    File(&'static str),
    /// A file whose path starts with the first text contains the second, outside comment lines.
    Text(&'static str, &'static str),
    /// Like `Text`, for an unconditional JavaScript setting such as `output:"export"`. Spaces and the kind of
    /// quotes do not matter.
    Setting(&'static str, &'static str),
    /// The project's build script contains this text.
    Script(&'static str),
    /// At least one of these signs is present.
    Any(&'static [Sign]),
}

/// A project of some language, as far as signs can examine it.
pub(super) trait Manifest {
    fn tree(&self) -> &Tree;

    fn has_package(&self, name: &str) -> bool;

    fn build_script(&self) -> &str {
        ""
    }
}

/// If all `signs` are present, describes them for the user.
pub(super) fn evidence(signs: &[Sign], project: &impl Manifest) -> Option<String> {
    let descriptions: Option<Vec<String>> = signs.iter().map(|sign| sign.describe(project)).collect();
    Some(descriptions?.join(", "))
}

impl Sign {
    fn describe(self, project: &impl Manifest) -> Option<String> {
        let tree = project.tree();
        let first_path = |prefix| tree.paths_with_prefix(prefix).next();
        let found_in = |prefix, text| Some(format!("`{text}` in {}", first_path(prefix)?));
        match self {
            Sign::Package(name) => project.has_package(name).then(|| format!("package {name}")),
            Sign::File(prefix) => first_path(prefix).map(str::to_owned),
            Sign::Text(prefix, text) => found_in(prefix, text).filter(|_| tree.code(prefix).contains(text)),
            Sign::Setting(prefix, text) => {
                found_in(prefix, text).filter(|_| has_setting(&tree.code(prefix), text))
            }
            Sign::Script(text) => {
                project.build_script().contains(text).then(|| format!("`{text}` in the build script"))
            }
            Sign::Any(signs) => signs.iter().find_map(|sign| sign.describe(project)),
        }
    }
}

fn has_setting(code: &str, setting: &str) -> bool {
    let mut previous = String::new();
    code.lines().any(|line| {
        let line = line.split(" //").next().unwrap_or(line);
        let line = line.replace(char::is_whitespace, "").replace(['\'', '`'], "\"").replace("\":", ":");
        let is_conditional =
            |text: &str| ["?{", "&&{", "?({", "&&({"].iter().any(|start| text.contains(start));
        let opens_condition = is_conditional(&previous) && previous.ends_with('{');
        let is_set = line.split_once(setting).is_some_and(|(before, _)| !is_conditional(before));
        previous = line;
        is_set && !opens_condition
    })
}
