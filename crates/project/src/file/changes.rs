//! Lists the settings in which two releases differ, with the keys and the syntax of `temps.toml`.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::Spec;
use toml::Value;

use super::{FileView, ProjectFile};

/// The sections that hold values, which may be secret. A comparison names them separately.
const VALUE_SECTIONS: [&str; 2] = ["env", "derived_env"];
/// Maximum length of a printed value, in characters.
const MAX_VALUE_CHARS: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedSetting {
    /// The whole key, such as `processes.web.instances`.
    pub key: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

/// Returns the changed settings. Without `old`, returns those that differ from the defaults. The keys of a removed
/// process or job are left out, as are the defaults of a new process.
#[must_use]
pub fn changed_settings(old: Option<&Spec>, new: &Spec) -> Vec<ChangedSetting> {
    let mut defaults = ProjectFile::default();
    defaults.apply_overload_defaults();
    let mut before = old.unwrap_or(&defaults.spec).clone();
    before.jobs.retain(|name, _| new.jobs.contains_key(name));
    let processes = new.processes.keys().map(|name| {
        let default = temps_core::model::ProcessSpec { instances: 1, ..Default::default() };
        (name.clone(), before.processes.get(name).cloned().unwrap_or(default))
    });
    before.processes = processes.collect();
    let (before, after) = (flatten(before), flatten(new.clone()));
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let changed = keys.into_iter().filter(|key| before.get(*key) != after.get(*key));
    changed
        .map(|key| {
            let (old, new) = (before.get(key), after.get(key));
            ChangedSetting {
                key: key.clone(),
                old: old.map(|value| format_value(value, new)),
                new: new.map(|value| format_value(value, old)),
            }
        })
        .collect()
}

fn flatten(spec: Spec) -> BTreeMap<String, Value> {
    let is_public = !spec.routes.is_private();
    let file = ProjectFile { spec, ..ProjectFile::default() };
    // Settings from the HTTP API can have numbers that are too large for TOML.
    let mut sections = toml::Table::try_from(FileView::new("", &file)).unwrap_or_else(|error| {
        toml::Table::from_iter([("unreadable".to_owned(), error.to_string().into())])
    });
    sections.retain(|name, _| !VALUE_SECTIONS.contains(&name));
    let (mut settings, mut pending) = (BTreeMap::new(), Vec::from_iter(sections));
    while let Some((key, value)) = pending.pop() {
        match value {
            Value::Table(table) => {
                pending.extend(table.into_iter().map(|(name, value)| (format!("{key}.{name}"), value)))
            }
            value => _ = settings.insert(key, value),
        }
    }
    if is_public {
        settings.insert("routes.public".to_owned(), true.into());
    }
    // This default comes and goes with the password.
    settings.retain(|key, value| key != "routes.pass_authorization" || *value != false.into());
    settings
}

/// Formats a value. Of a long list, it prints only the entries that `other` lacks.
fn format_value(value: &Value, other: Option<&Value>) -> String {
    let mut text = value.to_string();
    if let (Value::Array(entries), Some(Value::Array(others))) = (value, other)
        && text.len() > MAX_VALUE_CHARS
    {
        let shared: BTreeSet<_> = others.iter().map(Value::to_string).collect();
        let own = entries.iter().map(Value::to_string).filter(|entry| !shared.contains(entry));
        text = format!("[{}]", own.chain(["…".to_owned()]).collect::<Vec<_>>().join(", "));
    }
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::changed_settings;
    use crate::file::parse;

    fn changes(old: &str, new: &str) -> Vec<String> {
        let [old, new] = [old, new].map(|text| parse(text, "production").unwrap().spec);
        let describe = |c: super::ChangedSetting| {
            format!("{}: {} > {}", c.key, c.old.unwrap_or_default(), c.new.unwrap_or_default())
        };
        changed_settings(Some(&old), &new).into_iter().map(describe).collect()
    }

    #[test]
    fn lists_changed_settings_without_values_or_defaults() {
        let old = "[processes.web]\ninstances = 2\n[processes.old]\ncommand = 'a'\n[env]\nKEY = 'one'";
        let new = "[processes.web]\ninstances = 3\n[processes.mail]\ncommand = 'b'\n[env]\nOTHER = 'two'\n[health]\ninterval = '1s'";
        assert_eq!(
            changes(old, new),
            [
                r#"health.interval: "5s" > "1s""#,
                r#"processes.mail.command:  > "b""#,
                "processes.web.instances: 2 > 3"
            ]
        );
    }

    #[test]
    fn shows_only_the_difference_of_long_lists() {
        let file = |last: &str| {
            let networks: Vec<_> = (0..100).map(|n| format!("'10.0.{n}.0/24'")).collect();
            format!("[routes]\nallow = [{}, '{last}']", networks.join(", "))
        };
        assert_eq!(
            changes(&file("192.0.2.1"), &file("192.0.2.2")),
            [r#"routes.allow: ["192.0.2.1", …] > ["192.0.2.2", …]"#]
        );
    }
}
