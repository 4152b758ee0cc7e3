//! Limits that keep the time and stack space of an import proportional to the size of its file.

use serde_json::Value;

/// How deep variables can be nested, as in `${A:-${B:-c}}`.
pub(super) const DEPTH_MAX: usize = 32;
/// Services in a Compose file. Each is compared with every other.
pub(super) const SERVICES_MAX: usize = 256;
/// Bytes in the name of a service, which every note about it repeats.
pub(super) const NAME_MAX: usize = 255;
/// Invalid settings that are dropped from one `temps.toml`. The file is parsed again after each.
pub(super) const DROPPED_MAX: usize = 100;

/// Refuses variables that are nested deeper than [`DEPTH_MAX`]. The parsers limit the depth of `value` itself.
pub(super) fn check_depth(value: &Value) -> Result<(), String> {
    match value {
        Value::String(text) if is_too_deep(text) => {
            Err(format!("its variables are nested more than {DEPTH_MAX} levels deep"))
        }
        Value::Array(all) => all.iter().try_for_each(check_depth),
        Value::Object(all) => all.values().try_for_each(check_depth),
        _ => Ok(()),
    }
}

fn is_too_deep(text: &str) -> bool {
    // For each open brace, how many variables enclose what follows it.
    let mut open = Vec::new();
    let mut previous = 0;
    for byte in text.bytes() {
        match byte {
            b'{' => open.push(open.last().unwrap_or(&0) + usize::from(previous == b'$')),
            b'}' => drop(open.pop()),
            _ => {}
        }
        if open.last() > Some(&DEPTH_MAX) {
            return true;
        }
        previous = byte;
    }
    false
}
