//! Reads `[volumes]`, `[storage]` and `[placement]`, which configure persistent data and node selection.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::container_data::check_disposable;
use temps_core::model::Placement;
use toml::Spanned;

use super::raw;
use super::validate::Problems;

const MAX_PATH_LEN: usize = 255;
/// System directories that exist in every container.
const RESERVED_DIRS: [&str; 3] = ["proc", "sys", "dev"];

pub(super) fn parse_volumes(raw: &raw::StringMap, problems: &mut Problems) -> BTreeMap<String, String> {
    let mut volumes = BTreeMap::new();
    let mut paths = BTreeSet::new();
    for (name, path) in raw {
        problems.check_name("volume", name);
        let mount_path = parse_mount_path(name.get_ref(), path, problems);
        if !paths.insert(mount_path.clone()) {
            problems.report(path.span(), format!("two volumes cannot both be mounted at {mount_path}"));
        }
        volumes.insert(name.get_ref().clone(), mount_path);
    }
    volumes
}

pub(super) fn parse_disposable(raw: &raw::Storage, problems: &mut Problems) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for path in raw.disposable.iter().flatten() {
        if let Err(reason) = check_disposable(path.get_ref()) {
            problems.report_with_help(
                path.span(),
                reason,
                "use a list such as `disposable = [\"/var/cache/app\"]`",
            );
        }
        paths.insert(format!("/{}", path.get_ref().trim_matches('/')));
    }
    paths
}

/// Validates a volume's mount path and strips any trailing slash.
fn parse_mount_path(name: &str, value: &Spanned<String>, problems: &mut Problems) -> String {
    let path = value.get_ref();
    let trimmed_path = path.trim_end_matches('/');
    let is_normal_segment = |part: &str| !matches!(part, "" | "." | "..");
    let help = format!("use an entry such as `{name} = \"/var/lib/{name}\"`");
    let Some(rest) = trimmed_path.strip_prefix('/') else {
        let message = if path.starts_with('/') {
            "a volume cannot be mounted at /"
        } else {
            "a volume must be mounted at an absolute path inside the container"
        };
        problems.report_with_help(value.span(), message, help);
        return trimmed_path.to_owned();
    };
    let is_printable = path.bytes().all(|b| b.is_ascii_graphic() && !matches!(b, b':' | b','));
    if !rest.split('/').all(is_normal_segment) || !is_printable || trimmed_path.len() > MAX_PATH_LEN {
        let message = format!(
            "a volume path must be at most {MAX_PATH_LEN} printable ASCII characters, with no spaces, colons or commas, and no `.` or `..` segments"
        );
        problems.report_with_help(value.span(), message, help);
    } else if rest.split('/').next().is_some_and(|top_level| RESERVED_DIRS.contains(&top_level)) {
        problems.report_with_help(
            value.span(),
            format!("{trimmed_path} is a reserved system path in the container"),
            help,
        );
    }
    trimmed_path.to_owned()
}

/// Applies the file's placement settings on top of `base`.
pub(super) fn merge(base: &Placement, raw: &raw::Placement, problems: &mut Problems) -> Placement {
    let required_labels = raw.require.as_ref().map(|labels| {
        labels.iter().map(|(name, value)| (problems.check_label(name), problems.check_label(value))).collect()
    });
    Placement {
        topology_key: raw
            .spread
            .as_ref()
            .map_or_else(|| base.topology_key.clone(), |label| problems.check_label(label)),
        required_labels: required_labels.unwrap_or_else(|| base.required_labels.clone()),
    }
}
