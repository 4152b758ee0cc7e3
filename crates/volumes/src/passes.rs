//! The two passes of a backup or move: everything while the application runs, and the changes while it does not.
//!
//! The second pass skips files whose size and timestamps are as in the first. A write through a memory mapping changes
//! no timestamp while its page is dirty, so the first pass's snapshot leaves out all files that changed recently. Their
//! content stays in the repository, and is not sent again.

use std::collections::BTreeSet;

use serde_json::Value;
use temps_core::model::{Millis, Snapshot};
use temps_ledger::wall_clock;

use crate::Result;
use crate::restic::{Restic, VOLUMES_DIR, parse_time, short_id};

/// Linux writes a dirty page back within 35 seconds by default.
const RECENT: Millis = 60_000;
/// restic compares every file with every pattern.
const MAX_PATTERNS: usize = 200;
const PROBLEM: &str = "cannot save the volumes";
const LOAD_PROBLEM: &str = "cannot fill the new volumes";

pub(crate) async fn first(restic: &Restic) -> Result<Snapshot> {
    let started_at = wall_clock();
    let tag = format!("pass-{started_at}");
    // Files that change or vanish make the snapshot incomplete, which the second pass corrects.
    let (snapshot, result) = save(restic, &["--force", "--tag", &tag]).await;
    let snapshot = snapshot.ok_or_else(|| missing_snapshot(result))?;
    let mut recent_files = Patterns::default();
    let on_file = |file: Value| {
        let changed_at = parse_time(&file["ctime"]).unwrap_or(Millis::MAX);
        if let Some(path) = file["path"].as_str().filter(|_| file["type"] == "file")
            && changed_at.saturating_add(RECENT) >= started_at
        {
            recent_files.add(path);
        }
    };
    restic.read(PROBLEM, &["ls", "--no-lock", &snapshot.id], on_file).await?;
    if recent_files.patterns.is_empty() {
        return Ok(snapshot);
    }
    let exclusions = recent_files.patterns.iter().flat_map(|pattern| ["--exclude", pattern]);
    restic
        .run(
            PROBLEM,
            &["rewrite", "--forget", &snapshot.id].into_iter().chain(exclusions).collect::<Vec<_>>(),
        )
        .await?;
    let rewritten = restic.snapshots().await?.into_iter().find(|listed| listed.has_tag(&tag));
    rewritten.map(|listed| listed.snapshot).ok_or_else(|| missing_snapshot(Ok(())))
}

pub(crate) async fn second(restic: &Restic, first: &Snapshot) -> Result<Snapshot> {
    save_all(restic, &["--parent", &first.id]).await
}

/// Saves volumes that nothing writes to.
pub(crate) async fn only(restic: &Restic) -> Result<Snapshot> {
    save_all(restic, &["--force"]).await
}

async fn save_all(restic: &Restic, options: &[&str]) -> Result<Snapshot> {
    match save(restic, options).await {
        (Some(snapshot), Ok(())) => Ok(snapshot),
        (_, result) => Err(missing_snapshot(result)),
    }
}

/// Restores a snapshot. Unless `options` say otherwise, restic compares the content of files that exist.
pub(crate) async fn load(restic: &Restic, snapshot: &Snapshot, options: &[&str]) -> Result {
    let source = format!("{}:{VOLUMES_DIR}", snapshot.id);
    let arguments = [
        "restore",
        &source,
        "--target",
        VOLUMES_DIR,
        "--no-lock",
        "--sparse",
        "--exclude-xattr",
        "security.selinux",
    ];
    restic.run(LOAD_PROBLEM, &[&arguments, options].concat()).await
}

/// Turns volumes that equal `first` into `second`, without reading the files that are the same in both.
pub(crate) async fn load_changes(restic: &Restic, first: &Snapshot, second: &Snapshot) -> Result {
    let mut modified_files = Patterns::default();
    let mut retyped_paths = Vec::new();
    let on_change = |change: Value| match (change["modifier"].as_str(), change["path"].as_str()) {
        (Some(modifier), Some(path)) if modifier.contains('T') && retyped_paths.len() < MAX_PATTERNS => {
            retyped_paths.push(path.trim_end_matches('/').to_owned());
        }
        (Some(modifier), Some(path)) if modifier.contains(['M', '?']) => modified_files.add(path),
        _ => {}
    };
    let options = ["--overwrite", "if-changed", "--delete"];
    let diff = ["diff", "--no-lock", &first.id, &second.id];
    let (load_result, diff_result) =
        tokio::join!(load(restic, second, &options), restic.read(LOAD_PROBLEM, &diff, on_change));
    diff_result?;
    if load_result.is_err() && !retyped_paths.is_empty() {
        // restic cannot replace a tree of directories with a file or link.
        restic.remove(&retyped_paths).await?;
        load(restic, second, &options).await?;
    } else {
        load_result?;
    }
    if modified_files.patterns.is_empty() {
        return Ok(());
    }
    // `if-changed` skips a file that was replaced by one with the same size and time.
    let paths = modified_files.patterns.iter().filter_map(|pattern| pattern.strip_prefix(VOLUMES_DIR));
    load(restic, second, &paths.flat_map(|path| ["--include", path]).collect::<Vec<_>>()).await
}

/// restic may write a snapshot and still fail, if it could not read a file.
async fn save(restic: &Restic, options: &[&str]) -> (Option<Snapshot>, Result) {
    let paths = restic.paths().collect::<Vec<_>>();
    let taken_at = wall_clock();
    let mut snapshot = None;
    let mut arguments = [&["backup", "--host", "temps", "--no-scan"], options].concat();
    arguments.extend(paths.iter().map(String::as_str));
    let on_value = |summary: Value| {
        if let Some(id) = short_id(&summary["snapshot_id"]) {
            let bytes = summary["total_bytes_processed"].as_u64().unwrap_or_default();
            snapshot =
                Some(Snapshot { id, taken_at, bytes, volumes: restic.volumes().keys().cloned().collect() });
        }
    };
    let result = restic.read(PROBLEM, &arguments, on_value).await;
    (snapshot, result)
}

fn missing_snapshot(result: Result) -> String {
    result.err().unwrap_or_else(|| format!("{PROBLEM}: restic wrote no snapshot"))
}

/// A bounded set of restic patterns that match at least the added paths.
struct Patterns {
    patterns: BTreeSet<String>,
    /// Paths are cut to this many segments.
    depth: usize,
}

impl Default for Patterns {
    fn default() -> Self {
        Self { patterns: BTreeSet::new(), depth: 16 }
    }
}

impl Patterns {
    fn add(&mut self, path: &str) {
        let mut pattern = String::new();
        for c in cut(path, self.depth).chars() {
            if c.is_ascii_alphanumeric() || "/._-".contains(c) {
                pattern.push(c);
            } else if !pattern.ends_with('*') {
                pattern.push('*');
            }
        }
        self.patterns.insert(pattern);
        while self.patterns.len() > MAX_PATTERNS && self.depth > 2 {
            self.depth -= 1;
            self.patterns = self.patterns.iter().map(|pattern| cut(pattern, self.depth).to_owned()).collect();
        }
    }
}

fn cut(path: &str, depth: usize) -> &str {
    path.match_indices('/').nth(depth).map_or(path, |(at, _)| &path[..at])
}

#[cfg(test)]
mod tests {
    use super::Patterns;

    #[test]
    fn patterns_cover_odd_names_and_become_directories_when_many() {
        let mut set = Patterns::default();
        set.add("/volumes/data/[ü] $x\n.db");
        assert_eq!(Vec::from_iter(&set.patterns), ["/volumes/data/*x*.db"]);
        (0..1_000).for_each(|n| set.add(&format!("/volumes/data/uploads/{n}")));
        assert_eq!(Vec::from_iter(&set.patterns), ["/volumes/data/*x*.db", "/volumes/data/uploads"]);
    }
}
