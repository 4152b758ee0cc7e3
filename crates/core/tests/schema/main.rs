//! Compares the encoding of log entries and of the state with the schema in `log.snap`.
//!
//! Each line of that file starts with a log format; format 20 stands for all older ones too. The lines of a
//! released format never change. `TEMPS_UPDATE_SCHEMA=1` rewrites the others.

#![cfg(test)]

mod source;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use source::Declarations;
use temps_core::command::LOG_FORMAT;
use temps_core::model::{EventType, Setting, Topic};
use temps_core::version::RELEASED_FORMATS;

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/schema/log.snap");

#[test]
fn log_schema_keeps_released_formats() {
    let mut declarations = Declarations::default();
    for path in ["command.rs", "command", "model"] {
        declarations.read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(path));
    }
    let actual =
        [declarations.schema("entry", "Entry"), declarations.schema("state", "ClusterState")].concat();
    let recorded = fs::read_to_string(RECORDED).unwrap();
    let updated = update(&recorded, &actual, LOG_FORMAT).unwrap_or_else(|problem| panic!("{problem}"));
    if std::env::var_os("TEMPS_UPDATE_SCHEMA").is_some() {
        fs::write(RECORDED, &updated).unwrap();
    } else {
        let [old, new] = [&recorded, &updated].map(|text| text.lines().collect::<BTreeSet<_>>());
        assert!(
            recorded == updated,
            "log format {LOG_FORMAT} has changed: {:#?}\nMake sure that only entries of that format can contain or \
             store the additions. Then run: TEMPS_UPDATE_SCHEMA=1 ./scripts/test log_schema",
            old.symmetric_difference(&new).collect::<Vec<_>>()
        );
    }

    for setting in Setting::ALL {
        let line = format!("\n{LOG_FORMAT} entry.command/set_settings.unset/{} ", setting.key());
        assert!(!updated.contains(&line), "version/new_features.rs must know {}", setting.key());
    }
    let topics =
        actual.iter().filter_map(|line| path_of(line).strip_prefix("entry.command/add_channel.topics/"));
    let unlisted: Vec<_> = topics.filter(|name| Topic::from_name(name).is_none()).collect();
    assert_eq!(unlisted, ["preview_removed", "test"], "all other topics belong in Topic::ALL");
}

#[test]
fn log_schema_has_each_event_type() {
    let recorded = fs::read_to_string(RECORDED).unwrap();
    for name in EventType::NAMES {
        let tags = [format!(" state.events.what/{name} "), format!(".change/{name} ")];
        assert!(tags.iter().any(|tag| recorded.contains(tag)), "no event is named {name}");
    }
}

#[test]
fn log_schema_accepts_only_compatible_changes() {
    const RELEASED: &str = "
        #[derive(Serialize)] struct Root { a: u32, #[serde(default)] b: Kind, }
        #[derive(Serialize)] enum Kind { One { c: bool, }, Two, }";
    let schema = |source: &str| {
        let mut declarations = Declarations::default();
        declarations.parse(Path::new("root.rs"), source);
        declarations.schema("root", "Root")
    };
    let recorded: String = schema(RELEASED).iter().map(|line| format!("20 {line}\n")).collect();
    let unreleased_format = u16::MAX;
    for (from, to, is_compatible) in [
        ("Kind", "Sort", true),
        ("a: u32", r#"#[serde(rename = "a")] z: Box<u32>"#, true),
        ("Two,", "Two, Three { d: u8 },", true),
        ("c: bool,", r#"c: bool, #[serde(default, skip_serializing_if = "is_zero")] d: u8"#, true),
        ("c: bool,", "c: bool, #[serde(default)] d: u8", false),
        ("c: bool,", "c: bool, d: Option<u8>", false),
        ("a: u32", "z: u32", false),
        ("a: u32", "a: u64", false),
        ("#[serde(default)]", "", false),
        ("Two,", "", false),
        ("One { c: bool, }, Two,", "Two, One { c: bool, },", false),
        ("enum", r#"#[serde(tag = "kind")] enum"#, false),
    ] {
        let result = update(&recorded, &schema(&RELEASED.replace(from, to)), unreleased_format);
        assert_eq!(result.is_ok(), is_compatible, "{from} -> {to}: {result:?}");
    }
    let extended = schema(&RELEASED.replace("Two,", "Two, Three,"));
    assert!(update(&recorded, &extended, 20).unwrap_err().contains("needs a new log format"));
}

/// Returns the recorded schema with the additions in `actual` assigned to `newest_format`. Fails if `actual`
/// changes a released format. Order matters, because the state's hash depends on it.
fn update(recorded: &str, actual: &[String], newest_format: u16) -> Result<String, String> {
    let lines = recorded.lines().map(|line| line.split_once(' ').unwrap());
    let released: Vec<_> =
        lines.filter(|(format, _)| RELEASED_FORMATS.contains(&format.parse().unwrap())).collect();
    let mut remaining = actual.iter();
    if let Some((format, line)) = released.iter().find(|(_, line)| !remaining.any(|actual| actual == line)) {
        return Err(format!(
            "log format {format} is released, but this part of it was changed, moved or removed: {line}\n\
             Restore it. To rename a field or variant, keep its stored name with #[serde(rename)]."
        ));
    }
    let mut released = released.into_iter().peekable();
    let mut updated = String::new();
    let mut last_addition = None;
    for line in actual {
        if let Some((format, _)) = released.next_if(|(_, released)| released == line) {
            updated += &format!("{format} {line}\n");
            continue;
        }
        if RELEASED_FORMATS.contains(&newest_format) {
            return Err(format!(
                "log format {newest_format} is released, so this needs a new log format: {line}"
            ));
        }
        let is_inside_addition = last_addition
            .and_then(|path| line.strip_prefix(path))
            .is_some_and(|rest| rest.starts_with(['.', '/', '[']));
        if !is_inside_addition {
            if !line.ends_with(", variant") && !line.ends_with(", optional") {
                return Err(format!(
                    "this field changes the encoding of released formats: {line}\n\
                     Give it #[serde(default, skip_serializing_if = \"...\")]."
                ));
            }
            last_addition = Some(path_of(line));
        }
        updated += &format!("{newest_format} {line}\n");
    }
    Ok(updated)
}

fn path_of(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}
