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
    let lines: Vec<&str> = code.lines().map(|line| line.split(" //").next().unwrap_or(line)).collect();
    let code = lines.join("\n").replace(|c: char| c.is_whitespace() && c != '\n', "");
    let code = code.replace(['\'', '`'], "\"").replace("\":", ":");
    // For each open brace: whether it is conditional, and the name of the constant that it is part of.
    let mut blocks: Vec<(bool, &str)> = Vec::new();
    let mut previous = "";
    for part in code.split_inclusive(['{', '}']) {
        let (is_conditional, name) = blocks.last().copied().unwrap_or_default();
        if part.contains(setting) && !is_conditional {
            return !is_used_conditionally(&code, name);
        }
        if let Some(before) = part.strip_suffix('{') {
            let line = before.trim_end().rsplit('\n').next().unwrap_or_default();
            let constant = line.strip_prefix("const").and_then(|rest| rest.split([':', '=']).next());
            let is_alternative = previous.ends_with('}') && before.trim() == ":";
            blocks.push((is_conditional || is_alternative || opens_branch(line), constant.unwrap_or(name)));
        } else {
            blocks.pop();
        }
        previous = part;
    }
    false
}

/// Returns whether a brace after this text, which has no spaces, depends on a condition.
fn opens_branch(line: &str) -> bool {
    let is_alternative = line.ends_with(':') && (line.starts_with(':') || line.contains('?'));
    is_alternative
        || ["?", "&&"].iter().any(|operator| line.trim_end_matches('(').ends_with(operator))
        || ["if(", "else", "switch("].iter().any(|keyword| line.starts_with(keyword))
}

/// Returns whether the only use of a constant is in one branch of a condition.
fn is_used_conditionally(code: &str, name: &str) -> bool {
    let mut uses = code.match_indices(name).skip(1).map(|(start, _)| &code[..start]);
    let is_branch = |before: &str| before.ends_with(['?', ':', '&']);
    !name.is_empty() && uses.next().is_some_and(is_branch) && uses.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::has_setting;

    #[test]
    fn ignores_conditional_settings() {
        for (code, expected) in [
            ("module.exports = { SETTING }", true),
            ("const config = {\n images: { a: b ? 1 : 2 },\n SETTING,\n}\nexport default config", true),
            (
                "const config = {\n ...(ci ? { a: 1 } : {}),\n SETTING }\nuse(ci ? wrap(config) : config)",
                true,
            ),
            ("if (ci) {\n log()\n}\nexport default { SETTING }", true),
            ("export default { a: 1, // SETTING\n}", false),
            ("export default {\n ...(ci ? {\n basePath: '/a',\n SETTING,\n } : {}),\n}", false),
            ("export default server\n ? {}\n : { SETTING }", false),
            ("export default server ? base : { SETTING }", false),
            ("if (process.env.PAGES) {\n Object.assign(config, { SETTING })\n}", false),
            ("if (a) {\n} else {\n return { SETTING }\n}", false),
            ("const pages = { SETTING }\nexport default ci ? pages : base", false),
        ] {
            let code = code.replace("SETTING", "output: 'export'");
            assert_eq!(has_setting(&code, "output:\"export\""), expected, "{code}");
        }
    }
}
