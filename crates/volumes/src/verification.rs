//! Checks a backup without downloading all of it.
//!
//! restic verifies data before it uploads it, and names each file by its SHA-256. A backup is therefore intact if its
//! files still have those checksums and restic's index lists all its data.

use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use axum::body::{Body, to_bytes};
use axum::response::Response;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, Request};
use serde_json::Value;
use temps_core::model::{DAY, Millis, Snapshot};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::Result;
use crate::location::Location;
use crate::repository::{CHECKSUM, ListedFile, is_id};
use crate::restic::{Listed, Restic};

/// Each of restic's pack files is downloaded and verified once in this period.
const CHECK_PERIOD: Millis = 30 * DAY;
/// A repository up to this size is verified in full after each backup.
const SMALL_REPOSITORY_BYTES: u64 = 32 << 20;
const CONCURRENT_READS: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
/// Maximum size of the response that lists a repository's packs. It is enough for about 10 TB of backups.
const MAX_LIST_BYTES: usize = 64 << 20;
const MAX_ERROR_BYTES: usize = 4_096;
const PROBLEM: &str = "the backups cannot be checked";

pub(crate) async fn list_packs(restic: &Restic) -> Result<Vec<ListedFile>> {
    let list = || async {
        let body = get(restic.relay().location(), "data/", Request::default()).await?.into_body();
        let json = to_bytes(body, MAX_LIST_BYTES).await.map_err(|error| error.to_string())?;
        serde_json::from_slice::<Vec<ListedFile>>(&json).map_err(|error| error.to_string())
    };
    with_retries(list).await.map_err(|error| format!("{PROBLEM}: {error}"))
}

/// Returns the paths of the packs that became due for a check between `since` and `now`. A pack's name
/// determines its due time within `CHECK_PERIOD`, so this works with any backup schedule and needs no state.
fn select_packs(packs: &[ListedFile], since: Millis, now: Millis) -> Vec<String> {
    let is_small = packs.iter().map(|pack| pack.size).fold(0, u64::saturating_add) <= SMALL_REPOSITORY_BYTES;
    let is_due = |name: &str| {
        let offset = u64::from_str_radix(&name[..12], 16).unwrap_or_default();
        (since + offset) / CHECK_PERIOD != (now + offset) / CHECK_PERIOD
    };
    let due = packs.iter().filter(|pack| is_id(&pack.name) && (is_small || is_due(&pack.name)));
    due.map(|pack| format!("data/{}", pack.name)).collect()
}

/// Verifies a backup by checking:
///
/// - the checksums of the new files that the relay has not verified yet;
/// - the checksums of the `old_packs` that are due for a check;
/// - the repository's structure.
///
/// Downloads all the data only if one of these checks fails.
pub(crate) async fn verify(restic: &Restic, snapshot: &Snapshot, old_packs: &[ListedFile]) -> Result {
    let last_backup = restic.snapshots().await?.into_iter().find(Listed::is_backup);
    let mut files = restic.relay().take_unread_files();
    files.extend(select_packs(
        old_packs,
        last_backup.map_or(0, |last| last.snapshot.taken_at),
        snapshot.taken_at,
    ));
    let read = |path: String| async move {
        let is_intact = is_intact(restic.relay().location(), &path).await?;
        if is_intact { Ok(()) } else { Err(format!("{path} has the wrong checksum")) }
    };
    if let Err(error) = stream::iter(files).map(Ok).try_for_each_concurrent(CONCURRENT_READS, read).await {
        warn!(error, "failed to verify a file of a backup; checking the whole repository");
        return check_and_repair(restic).await;
    }
    // Using restic's cache is safe: it was created during this task, so it cannot be stale.
    if restic.run(PROBLEM, &["check", "--with-cache", "--no-lock"]).await.is_ok() {
        return Ok(());
    }
    // The check has failed, but the damage may affect only older backups. Download the new backup to find out
    // whether it is intact.
    let read_back = ["dump", "--no-cache", "--no-lock", "--target", "/dev/null", &snapshot.id, "/"];
    let result = restic.run("the backup cannot be read back", &read_back).await;
    if result.is_err() {
        check_and_repair(restic).await?;
    }
    result
}

/// Returns whether a file's SHA-256 matches its name. It is downloaded only if the storage cannot compute that.
pub(crate) async fn is_intact(location: &Location, path: &str) -> Result<bool> {
    with_retries(|| async {
        let mut request = Request::default();
        request.headers_mut().insert(CHECKSUM, HeaderValue::from_static("?"));
        let response = get(location, path, request).await?;
        if let Some(checksum) = response.headers().get(CHECKSUM) {
            return Ok(path.rsplit('/').next().is_some_and(|name| name == checksum));
        }
        let mut chunks = response.into_body().into_data_stream();
        let mut hash = Context::new(&SHA256);
        while let Some(chunk) = chunks.try_next().await.map_err(|error| error.to_string())? {
            hash.update(&chunk);
        }
        Ok(path.ends_with(&hex::encode(hash.finish())))
    })
    .await
}

/// Reads the whole repository. Fails if it is damaged, after removing the damaged data so that the
/// next backup stores it again.
async fn check_and_repair(restic: &Restic) -> Result {
    let mut summary = Value::Null;
    let result = restic.read(PROBLEM, &["check", "--read-data"], |value| summary = value).await;
    if summary["num_errors"].as_u64().is_none_or(|count| count == 0) {
        return result;
    }
    const REPAIR_PROBLEM: &str = "the backups are damaged, and could not be repaired";
    let packs: Vec<_> =
        summary["broken_packs"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    restic.run(REPAIR_PROBLEM, &["repair", "index"]).await?;
    if !packs.is_empty() {
        restic.run(REPAIR_PROBLEM, &[&["repair", "packs"], &*packs].concat()).await?;
    }
    Err("the backups are damaged: the damaged data was removed, and the next backup stores it again if the volumes still have it. Check the disk that holds the backups".to_owned())
}

async fn get(location: &Location, path: &str, request: Request<Body>) -> Result<Response> {
    let response = location.respond(path, request).await;
    if response.status().is_success() {
        return Ok(response);
    }
    let details = to_bytes(response.into_body(), MAX_ERROR_BYTES).await.unwrap_or_default();
    Err(temps_control::failure_reason(&format!("cannot read {path}: {}", String::from_utf8_lossy(&details))))
}

async fn with_retries<T, F: Future<Output = Result<T>>>(read: impl Fn() -> F) -> Result<T> {
    let mut delays = RETRY_DELAYS.into_iter();
    loop {
        let result = timeout(READ_TIMEOUT, read()).await.map_err(|_| "the repository does not respond")?;
        match (result, delays.next()) {
            (Err(_), Some(delay)) => sleep(delay).await,
            (result, _) => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use aws_lc_rs::digest::{SHA256, digest};

    use super::{CHECK_PERIOD, ListedFile, Location, is_intact, select_packs};

    #[tokio::test]
    async fn directory_reports_a_changed_file() {
        let (dir, content) = (tempfile::tempdir().unwrap(), vec![7; 200_000]);
        let path = format!("index/{}", hex::encode(digest(&SHA256, &content)));
        let location = Location::Directory(dir.path().to_owned());
        std::fs::create_dir(dir.path().join("index")).unwrap();
        for (stored, expected) in [(&content[..], true), (&content[1..], false)] {
            std::fs::write(dir.path().join(&path), stored).unwrap();
            assert_eq!(is_intact(&location, &path).await, Ok(expected));
        }
    }

    #[test]
    fn every_schedule_reads_each_pack_once_in_a_period() {
        let pack =
            |n: u32| ListedFile { name: hex::encode(digest(&SHA256, &n.to_be_bytes())), size: 16 << 20 };
        let packs: Vec<_> = (0..600).map(pack).collect();
        for backups in [1, 4, 30, 120] {
            let time = |number| 1_800_000_000_000 + number * CHECK_PERIOD / backups;
            let shares: Vec<_> = (0..backups).map(|n| select_packs(&packs, time(n), time(n + 1))).collect();
            assert!(shares.iter().all(|share| share.len() as u64 <= 3 * 600 / backups));
            assert_eq!(shares.concat().len(), 600);
            assert_eq!(BTreeSet::from_iter(shares.concat()).len(), 600);
        }
    }
}
