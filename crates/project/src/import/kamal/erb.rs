//! Removes embedded Ruby (ERB) from a Kamal file. Ruby is never run, so its values are unknown.

use temps_core::names::is_variable_name;

use crate::import::draft::Draft;
use crate::import::placeholder;

/// Replaces each `<%= … %>` with a placeholder and removes other Ruby, keeping the line numbers.
pub(super) fn remove(draft: &mut Draft, text: &str) -> Result<String, String> {
    let (mut result, mut rest, mut line) = (String::new(), text, 1);
    while let Some((before, after)) = rest.split_once("<%") {
        line += before.matches('\n').count();
        result.push_str(before);
        let (code, after) = after.split_once("%>").ok_or_else(|| format!("line {line}: `<%` has no `%>`"))?;
        let code = code.trim_matches('-');
        if let Some(expression) = code.strip_prefix('=') {
            let name =
                variable_name(expression).map_or_else(|| format!("RUBY_IN_LINE_{line}"), str::to_owned);
            result.push_str(&placeholder::missing(&name));
        } else if matches!(code.trim(), "end" | "else" | "}") {
            return Err(format!(
                "line {line}: Ruby decides which of its lines count; run it through `erb` and import the result"
            ));
        } else if !code.starts_with('#') {
            draft.add_note(format!("The Ruby code in line {line} was not run."));
        }
        let line_count = code.matches('\n').count();
        result.push_str(&"\n".repeat(line_count));
        (rest, line) = (after, line + line_count);
    }
    Ok(result + rest)
}

/// Returns the name in `ENV["NAME"]` or `ENV.fetch("NAME")`.
fn variable_name(expression: &str) -> Option<&str> {
    match expression.trim().split(['"', '\'']).collect::<Vec<_>>()[..] {
        ["ENV[", name, "]"] | ["ENV.fetch(", name, ")"] if is_variable_name(name) => Some(name),
        _ => None,
    }
}
