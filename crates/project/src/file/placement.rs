//! Reads `[volumes]`, `[storage]` and `[placement]`, which configure persistent data and node selection.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::container_data::check_disposable;
use temps_core::model::Placement;

use super::entry::Entry;

const MAX_PATH_LEN: usize = 255;
/// System directories that exist in every container.
const RESERVED_DIRS: [&str; 3] = ["proc", "sys", "dev"];

pub(super) fn parse_volumes(section: Entry<'_>) -> BTreeMap<String, String> {
    let mut volumes = BTreeMap::new();
    let mut paths = BTreeSet::new();
    for (name, path) in section.entries() {
        let mount_path = parse_mount_path(name.text(), path);
        if !paths.insert(mount_path.clone()) {
            path.report(format!("two volumes cannot both be mounted at {mount_path}"));
        }
        volumes.insert(name.name("volume"), mount_path);
    }
    volumes
}

pub(super) fn parse_disposable(path: Entry<'_>) -> String {
    if let Err(reason) = check_disposable(path.text()) {
        path.report_with_help(reason, "use a list such as `disposable = [\"/var/cache/app\"]`");
    }
    format!("/{}", path.text().trim_matches('/'))
}

/// Validates a volume's mount path and strips any trailing slash.
fn parse_mount_path(name: &str, value: Entry<'_>) -> String {
    let path = value.text();
    let trimmed_path = path.trim_end_matches('/');
    let is_normal_segment = |part: &str| !matches!(part, "" | "." | "..");
    let help = format!("use an entry such as `{name} = \"/var/lib/{name}\"`");
    let Some(rest) = trimmed_path.strip_prefix('/') else {
        let message = if path.starts_with('/') {
            "a volume cannot be mounted at /"
        } else {
            "a volume must be mounted at an absolute path inside the container"
        };
        value.report_with_help(message, help);
        return trimmed_path.to_owned();
    };
    let is_printable = path.bytes().all(|b| b.is_ascii_graphic() && !matches!(b, b':' | b','));
    if !rest.split('/').all(is_normal_segment) || !is_printable || trimmed_path.len() > MAX_PATH_LEN {
        let message = format!(
            "a volume path must be at most {MAX_PATH_LEN} printable ASCII characters, with no spaces, colons or commas, and no `.` or `..` segments"
        );
        value.report_with_help(message, help);
    } else if rest.split('/').next().is_some_and(|top_level| RESERVED_DIRS.contains(&top_level)) {
        value.report_with_help(format!("{trimmed_path} is a reserved system path in the container"), help);
    }
    trimmed_path.to_owned()
}

/// Applies the file's placement settings on top of `base`.
pub(super) fn merge(base: Placement, section: Entry<'_>) -> Placement {
    let parse_labels = |labels: Entry<'_>| {
        labels.entries().map(|(name, value)| (parse_label(name), parse_label(value))).collect()
    };
    Placement {
        topology_key: section.get("spread").map_or(base.topology_key, parse_label),
        required_labels: section.get("require").map_or(base.required_labels, parse_labels),
    }
}

/// Validates a node label's name or value.
fn parse_label(entry: Entry<'_>) -> String {
    let text = entry.text();
    if !(1..=64).contains(&text.len()) || !text.bytes().all(|b| b.is_ascii_graphic()) {
        entry.report("a label must be 1 to 64 printable ASCII characters without spaces");
    }
    text.to_owned()
}
