//! Recognizes databases and uploads by the names of the files that a container has written.

use std::collections::{BTreeMap, BTreeSet};

use super::{MAX_UNSAVED_PATHS, is_disposable, is_within};
use crate::model::UnsavedKind;

/// Suffixes that SQLite and DuckDB append to a database's file name to name its journal.
pub const JOURNAL_SUFFIXES: [&str; 3] = ["-wal", "-journal", ".wal"];
const DATABASE_EXTENSIONS: [&str; 6] = [".db", ".db3", ".sqlite", ".sqlite3", ".duckdb", ".rdb"];
/// Files in the data directories of PostgreSQL, MySQL and MongoDB.
const DATABASE_MARKERS: [&str; 3] = ["PG_VERSION", "ibdata1", "WiredTiger"];
/// Directory names that conventionally hold data and no code.
const DATA_DIRECTORIES: [&str; 4] = ["data", "instance", "state", "storage"];
const UPLOAD_DIRECTORIES: [&str; 5] = ["attachments", "media", "storage", "upload", "uploads"];
const SYSTEM_DIRECTORIES: [&str; 5] = ["/dev", "/etc", "/run", "/usr/lib", "/var/run"];
/// Path fragments that identify caches, logs, packages, compiled assets and browser profiles.
const REPRODUCIBLE_PARTS: [&str; 16] = [
    "/.cache/",
    "/.config/chromium/",
    "/.config/google-chrome/",
    "/.mozilla/",
    "/.next/",
    "/.pki/",
    "/__pycache__/",
    "/cache/",
    "/log/",
    "/logs/",
    "/node_modules/",
    "/site-packages/",
    "/static/media/",
    "/staticfiles/",
    "/storage/framework/",
    "/tmp/",
];

/// The difference between a container and its image.
#[derive(Clone, Debug, Default)]
pub struct Changes<'a> {
    /// The files and directories that were added or modified.
    pub written: BTreeSet<&'a str>,
    pub added: BTreeSet<&'a str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: UnsavedKind,
    pub path: String,
    /// If `path` is a file, the other data files that were found in the same directory.
    pub siblings: BTreeSet<String>,
}

/// Finds databases and uploads among a container's changed files. Returns at most one finding for each
/// directory. Findings are never nested, and never contain an `ignored` path.
#[must_use]
pub fn find_data(changes: &Changes<'_>, ignored: &BTreeSet<String>) -> Vec<Finding> {
    let is_ignored = |path: &str| is_disposable(ignored, path);
    let parents: BTreeSet<_> = changes.written.iter().map(|path| split(path).0).collect();
    let leaves = changes.written.difference(&parents).filter(|path| !is_ignored(path));
    let mut places = BTreeMap::new();
    for (path, kind) in leaves.filter_map(|path| Some(narrow(path, classify(path, &changes.added)?, ignored)))
    {
        places.entry(path).or_insert(kind);
    }
    let mut findings = Vec::<Finding>::new();
    for (path, kind) in places {
        if is_ignored(path) || findings.iter().any(|finding| is_within(path, &finding.path)) {
            continue;
        }
        let is_sibling = |other: &&mut Finding| {
            kind.is_file() && other.kind.is_file() && split(&other.path).0 == split(path).0
        };
        if let Some(first) = findings.iter_mut().find(is_sibling) {
            first.siblings.insert(path.to_owned());
        } else if findings.len() < MAX_UNSAVED_PATHS {
            findings.push(Finding { kind, path: path.to_owned(), siblings: BTreeSet::new() });
        }
    }
    findings
}

/// Returns the parent directory and the last segment.
#[must_use]
pub fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Walks down from the directory `place` towards `file`, and returns the first directory that contains no
/// ignored path. Returns the file itself if there is no such directory.
fn narrow<'a>(
    file: &'a str,
    (place, kind): (&'a str, UnsavedKind),
    ignored: &BTreeSet<String>,
) -> (&'a str, UnsavedKind) {
    let deeper = file
        .match_indices('/')
        .filter_map(|(end, _)| file.get(..end))
        .filter(|path| path.len() > place.len());
    let directory =
        [place].into_iter().chain(deeper).find(|path| !ignored.iter().any(|other| is_within(other, path)));
    directory.map_or((file, UnsavedKind::File), |directory| (directory, kind))
}

fn classify<'a>(path: &'a str, added: &BTreeSet<&str>) -> Option<(&'a str, UnsavedKind)> {
    let with_slash = format!("{path}/");
    if SYSTEM_DIRECTORIES.iter().any(|directory| is_within(path, directory))
        || REPRODUCIBLE_PARTS.iter().any(|part| with_slash.contains(part))
    {
        return None;
    }
    let (directory, name) = split(path);
    if DATABASE_MARKERS.contains(&name) && !directory.is_empty() {
        return Some((directory, UnsavedKind::DatabaseDirectory));
    }
    let file = JOURNAL_SUFFIXES.iter().find_map(|suffix| path.strip_suffix(suffix)).unwrap_or(path);
    if DATABASE_EXTENSIONS.iter().any(|extension| file.ends_with(extension)) {
        let has_no_code = added.contains(directory) || DATA_DIRECTORIES.contains(&split(directory).1);
        return Some(if has_no_code {
            (directory, UnsavedKind::DatabaseDirectory)
        } else {
            (file, UnsavedKind::DatabaseFile)
        });
    }
    let mut ancestors = path.match_indices('/').filter_map(|(end, _)| path.get(..end));
    let uploads = ancestors.find(|ancestor| UPLOAD_DIRECTORIES.contains(&split(ancestor).1))?;
    added.contains(path).then_some((uploads, UnsavedKind::Uploads))
}
