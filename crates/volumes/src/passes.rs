//! The two passes of a backup or move: everything while the application runs, and the changes while it does not.
//!
//! The second pass skips files whose size and timestamps are as in the first. A write through a memory mapping changes
//! no timestamp while its page is dirty, so the first pass's snapshot leaves out all files that changed recently. Their
//! content stays in the repository, and is not sent again.

mod changes;
mod patterns;

use serde_json::Value;
use temps_core::model::{Millis, Snapshot};
use temps_ledger::wall_clock;

use crate::Result;
use crate::restic::{Restic, VOLUMES_DIR, parse_time, short_id};
use changes::Changes;
use patterns::Patterns;

/// Linux writes a dirty page back within 35 seconds by default.
const RECENT: Millis = 60_000;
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
    let exclusions: Vec<_> = recent_files.iter().flat_map(|pattern| ["--exclude", pattern]).collect();
    if exclusions.is_empty() {
        return Ok(snapshot);
    }
    restic.run(PROBLEM, &[&["rewrite", "--forget", &snapshot.id], &exclusions[..]].concat()).await?;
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

/// The snapshot with which a move has filled its new volumes.
pub(crate) struct Loaded {
    snapshot: Snapshot,
    has_hard_links: bool,
}

impl Loaded {
    pub(crate) async fn inspect(restic: &Restic, snapshot: Snapshot) -> Result<Self> {
        Ok(Self { has_hard_links: restic.has_hard_links(&snapshot).await?, snapshot })
    }
}

/// Turns volumes that equal `first` into `second`, without reading the files that are the same in both. It does not even
/// visit them, unless there are hard links: restic links only the names that it restores together.
pub(crate) async fn load_changes(restic: &Restic, first: &Loaded, second: &Snapshot) -> Result {
    let (mut changes, mut is_complete) = (Changes::default(), false);
    let on_change = |change: Value| {
        is_complete = change["message_type"] == "statistics";
        if let (Some(modifier), Some(path)) = (change["modifier"].as_str(), change["path"].as_str()) {
            changes.add(modifier, path);
        }
    };
    restic
        .read(LOAD_PROBLEM, &["diff", "--no-lock", "--metadata", &first.snapshot.id, &second.id], on_change)
        .await?;
    if !is_complete {
        return Err(format!("{LOAD_PROBLEM}: restic's list of the changes is incomplete"));
    }
    let Changes { paths, modified_files, retyped_paths, .. } = changes.finish();
    let options = ["--overwrite", "if-changed", "--delete"];
    let load_changed_paths = || async {
        match first.has_hard_links {
            true => load(restic, second, &options).await,
            false => load_paths(restic, second, &paths, &options).await,
        }
    };
    match load_changed_paths().await {
        // restic cannot replace a tree of directories with a file or link.
        Err(_) if !retyped_paths.is_empty() => {
            restic.remove(&retyped_paths).await?;
            load_changed_paths().await?;
        }
        result => result?,
    }
    // `if-changed` skips a file that was replaced by one with the same size and time.
    load_paths(restic, second, &modified_files, &[]).await
}

async fn load_paths(restic: &Restic, snapshot: &Snapshot, paths: &Patterns, options: &[&str]) -> Result {
    let paths =
        paths.iter().filter_map(|pattern| pattern.strip_prefix(VOLUMES_DIR)).filter(|path| !path.is_empty());
    let includes: Vec<_> = paths.flat_map(|path| ["--include", path]).collect();
    if includes.is_empty() { Ok(()) } else { load(restic, snapshot, &[options, &includes].concat()).await }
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
