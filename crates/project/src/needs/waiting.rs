//! Handles the commented-out lines of `temps.toml` that `temps init --provision` enables.

use std::collections::BTreeSet;

use crate::file;
use crate::pattern::{Pattern, find};

/// Matches a line marked "waits for --provision". Captures the setting and the variable that it requires.
const LINE: Pattern = r"^# (.*?)(?:  # |; )waits for --provision(?: and (\w+))?\s*$";

/// Returns the "waits for --provision" marker that ends a commented-out setting.
pub(crate) fn marker(variable: Option<&str>) -> String {
    format!("waits for --provision{}", variable.map(|name| format!(" and {name}")).unwrap_or_default())
}

/// Returns the variables that the "waits for --provision" markers in `text` name.
pub(super) fn awaited_variables(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| Some(find(LINE, line)?.groups[1]))
}

/// Uncomments each line marked "waits for --provision" that names no variable or one in `variables`. Returns
/// the new text and the uncommented lines.
///
/// A line stays commented out if it would make the file invalid, for example by repeating a key.
#[must_use]
pub fn turn_on(text: &str, variables: &BTreeSet<String>) -> (String, Vec<String>) {
    let mut lines = Vec::from_iter(text.split('\n'));
    let mut turned_on = Vec::new();
    for (index, line) in text.split('\n').enumerate() {
        let Some([setting, variable, _]) = find(LINE, line).map(|found| found.groups) else { continue };
        lines[index] = setting;
        if (variable.is_empty() || variables.contains(variable))
            && file::parse(&lines.join("\n"), "production").is_ok()
        {
            turned_on.push(setting.to_owned());
        } else {
            lines[index] = line;
        }
    }
    (lines.join("\n"), turned_on)
}
