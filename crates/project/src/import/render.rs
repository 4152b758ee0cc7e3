//! Turns a draft into a valid `temps.toml`.

use toml::de::{DeTable, DeValue};
use toml::{Table, Value};

use super::draft::{Draft, NOBODY};
use super::limits::MAX_DROPPED_SETTINGS;
use super::placeholder;
use crate::file::{self, Problem};

/// The defaults that differ most between tools.
const DEFAULTS_COMMENT: &str =
    "# Unless set below, Temps uses its own check intervals and SIGTERM, sets PORT, and redirects to HTTPS.";
/// The order of the sections. Any other follows them.
const SECTIONS: [&str; 13] = [
    "project",
    "build",
    "processes",
    "jobs",
    "health",
    "release",
    "deploy",
    "routes",
    "network",
    "volumes",
    "files",
    "secrets",
    "env",
];

/// Renders the draft. Settings that fail validation are dropped and reported in the notes.
pub(super) fn render(draft: &mut Draft, source_name: &str) -> Result<String, String> {
    add_user_tasks(draft);
    for _ in 0..=MAX_DROPPED_SETTINGS {
        if draft.is_closed {
            draft.set("routes", "allow", vec![NOBODY]);
        }
        let text = to_text(draft, source_name)?;
        if text.len() as u64 > file::MAX_BYTES {
            return Err(format!("the result is larger than {} MiB", file::MAX_BYTES >> 20));
        }
        match file::parse(&text, "production").err().and_then(|problems| problems.into_iter().next()) {
            None => return Ok(text),
            Some(problem) => drop_setting(draft, &text, &problem).ok_or(problem.message)?,
        }
    }
    Err(format!("it has more than {MAX_DROPPED_SETTINGS} invalid settings"))
}

/// Lists the secrets and variables that the user has to set.
fn add_user_tasks(draft: &mut Draft) {
    let secrets: Vec<_> = draft.required_secrets.iter().cloned().collect();
    for name in &secrets {
        draft.section("env").remove(name);
    }
    let variables: Vec<_> = draft.missing_variables.difference(&draft.required_secrets).cloned().collect();
    if let Some(first) = variables.first() {
        let verb = if variables.len() == 1 { "has" } else { "have" };
        draft.add_note(format!(
            "{} {verb} no value in the imported file. Set what you need, for example with `temps env set {first}=…`.",
            variables.join(", ")
        ));
    }
    if let Some(first) = secrets.first() {
        draft.add_note(format!(
            "Before you deploy, set these secrets: {}. For example, run `temps secrets set {first}`.",
            secrets.join(", ")
        ));
    }
    if !draft.origins.is_empty() {
        let origins = draft.origins.join("; ");
        draft.add_note(format!("Set values that match, as in the imported file: {origins}."));
    }
    draft.extend("secrets", "required", secrets);
}

fn to_text(draft: &Draft, source_name: &str) -> Result<String, String> {
    let mut sections = Vec::new();
    let other_names = draft.table.keys().map(String::as_str).filter(|name| !SECTIONS.contains(name));
    for name in SECTIONS.into_iter().chain(other_names) {
        let Some(section) =
            draft.table.get(name).filter(|value| value.as_table().is_some_and(|t| !t.is_empty()))
        else {
            continue;
        };
        let text = toml::to_string(&Table::from_iter([(name.to_owned(), section.clone())]));
        let comment = match name {
            "routes" if draft.is_closed => {
                "# `allow` admits no visitor: the imported service was not open to everybody.\n"
            }
            _ => "",
        };
        sections.push(format!("{comment}{}", text.map_err(|error| error.to_string())?));
    }
    let source_name = source_name.replace(char::is_control, " ");
    Ok(placeholder::display(&format!("# From {source_name}.\n{DEFAULTS_COMMENT}\n{}", sections.join("\n"))))
}

/// Removes the setting or list item that caused `problem`, and adds a note about it.
fn drop_setting(draft: &mut Draft, text: &str, problem: &Problem) -> Option<()> {
    let document = DeTable::parse(text).ok()?;
    let (mut path, index) = locate(document.get_ref(), problem.span.as_ref()?.start)?;
    let key = path.pop()?;
    let section = Some(path.join(".")).filter(|section| !section.is_empty())?;
    match (draft.section(&section).get_mut(&key)?, index) {
        (Value::Array(items), Some(index)) if index < items.len() => drop(items.remove(index)),
        _ => drop(draft.section(&section).remove(&key)),
    }
    let subject = if index.is_some() { "An item of " } else { "" };
    draft.add_note(format!("{subject}`{key}` in [{section}] was skipped: {}.", problem.message));
    if section == "routes" && key != "domains" {
        draft.close(&format!("`{key}` is missing"));
    }
    Some(())
}

/// Returns the keys that lead to the setting at `offset`, and the index if that is an item of a list.
fn locate(table: &DeTable<'_>, offset: usize) -> Option<(Vec<String>, Option<usize>)> {
    table.iter().find_map(|(key, value)| {
        let (mut path, index) = match value.get_ref() {
            DeValue::Table(child) => locate(child, offset)?,
            _ if !(key.span().start..value.span().end).contains(&offset) => return None,
            DeValue::Array(items) => {
                (Vec::new(), items.iter().position(|item| item.span().contains(&offset)))
            }
            _ => (Vec::new(), None),
        };
        path.insert(0, key.get_ref().to_string());
        Some((path, index))
    })
}
