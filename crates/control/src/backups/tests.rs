//! Tests of backups to a directory, and to buckets that misbehave. The `nodes` suite uses a real Garage.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use temps_bucket::Location;
use temps_bucket::backup_names;
use temps_core::command::{BackupCommand, Command};
use temps_core::model::{BackupDestination, BackupTarget, ClusterState, EventKind, NodeId};
use temps_ledger::{Ledger, MemoryLedger};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::directory::{MAX_BACKUPS, save};
use super::{BackupSaver, DailyBackups};
use crate::Duty;
use crate::mock::MockHttpServer;
use crate::testing::{HANG_TIMEOUT, write};

async fn start_saver() -> (Arc<MemoryLedger>, DropGuard) {
    let ledger = Arc::new(MemoryLedger::new(NodeId(1), ClusterState::default()));
    write(&ledger, Command::Init { domain: "localhost".to_owned(), token_hash: "00".to_owned() }).await;
    let (recipient, verifier) = (format!("age1{}", "q".repeat(58)), "0".repeat(64));
    write(&ledger, Command::SetRecoveryKey { recipient, verifier }).await;
    let shutdown = CancellationToken::new();
    let encoder = Arc::new(|state: &ClusterState| Ok(format!("state of {}", state.domain).into_bytes()));
    tokio::spawn(BackupSaver::new(ledger.clone(), encoder, "0a".to_owned()).run(shutdown.clone()));
    (ledger, shutdown.drop_guard())
}

async fn add_destination(ledger: &MemoryLedger, name: &str, target: BackupTarget) {
    let interval_ms = 3_600_000;
    write(
        ledger,
        Command::Backups(BackupCommand::AddDestination {
            name: name.to_owned(),
            target,
            interval: interval_ms,
            is_write_only: false,
        }),
    )
    .await;
}

/// Waits until the named backup destination satisfies `predicate`, then returns the destination.
async fn wait_for_destination(
    ledger: &MemoryLedger,
    name: &str,
    predicate: impl Fn(&BackupDestination) -> bool,
) -> BackupDestination {
    let mut changes = ledger.changes();
    let wait_future =
        changes.wait_for(|_| ledger.state().backup_destinations.get(name).is_some_and(&predicate));
    tokio::time::timeout(HANG_TIMEOUT, wait_future)
        .await
        .expect("timed out waiting for the destination")
        .expect("the ledger should still be running");
    ledger.state().backup_destinations[name].clone()
}

fn file_names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> = directory
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test]
async fn saves_first_backup_immediately_and_reports_missing_directory() {
    let (ledger, _guard) = start_saver().await;
    let dir = tempfile::tempdir().unwrap();
    add_destination(&ledger, "nas", BackupTarget::Directory { path: dir.path().display().to_string() }).await;
    let destination = wait_for_destination(&ledger, "nas", |d| d.last.is_some()).await;
    let last_backup = destination.last.unwrap();
    assert!(last_backup.file.ends_with("Z_0a.age"), "{}", last_backup.file);
    assert_eq!(file_names(dir.path()), std::slice::from_ref(&last_backup.file));
    assert_eq!(std::fs::read_to_string(dir.path().join(&last_backup.file)).unwrap(), "state of localhost");
    assert!(destination.due_at > ledger.now() + 3_000_000, "the next backup is due in an hour");

    let missing_dir = dir.path().join("not-mounted");
    add_destination(&ledger, "away", BackupTarget::Directory { path: missing_dir.display().to_string() })
        .await;
    let failed_destination = wait_for_destination(&ledger, "away", |d| d.failure.is_some()).await;
    assert!(failed_destination.failure.unwrap().reason.contains("not-mounted") && !missing_dir.exists());
    let is_failure =
        |kind: &EventKind| matches!(kind, EventKind::BackupFailed { destination: d, .. } if d == "away");
    assert_eq!(ledger.state().events.values().filter(|event| is_failure(&event.kind)).count(), 1);
}

#[tokio::test]
async fn bucket_is_ok_only_if_a_recovery_could_read_it_or_it_is_declared_write_only() {
    let list = |objects| {
        (
            200,
            format!(
                "<ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'>{objects}</ListBucketResult>"
            ),
        )
    };
    let listed = || list("<Contents><Key>temps-2026-03-01T021500Z.age</Key><Size>18</Size></Contents>");
    let error = |status, code| (status, format!("<Error><Code>{code}</Code></Error>"));
    let content = || (200, "state of localhost".to_owned());
    for (is_write_only, on_list, on_get, expected) in [
        (false, listed(), content(), "ok"),
        (false, listed(), content(), "cannot delete"),
        (false, error(403, "AccessDenied"), content(), "unreadable"),
        (false, listed(), error(403, "AccessDenied"), "unreadable"),
        (false, error(401, "Unauthorized"), content(), "unreadable"),
        (false, error(403, "SignatureDoesNotMatch"), content(), "could not read it: SignatureDoesNotMatch"),
        (false, error(501, "NotImplemented"), content(), "could not read it: NotImplemented"),
        (true, error(501, "NotImplemented"), content(), "write-only"),
        (false, list(""), content(), "list of backups is empty"),
        (false, listed(), error(403, "InvalidObjectState"), "could not read it: InvalidObjectState"),
        (false, listed(), error(404, "NoSuchKey"), "as it was written"),
        (false, listed(), (200, "another state".to_owned()), "as it was written"),
    ] {
        // The first upload is refused, as Backblaze B2 does when one of its servers is busy.
        let is_busy = AtomicBool::new(true);
        let store = MockHttpServer::start(move |line, _| match line.starts_with("PUT") {
            true if is_busy.swap(false, Ordering::Relaxed) => error(503, "ServiceUnavailable"),
            true => (200, String::new()),
            false if line.contains("list-type=2") => on_list.clone(),
            false if line.starts_with("DELETE") && expected == "cannot delete" => error(403, "AccessDenied"),
            false => on_get.clone(),
        })
        .await;
        let location =
            Location { to: "s3://shop", endpoint: &store.url, region: "", access_key: "a", secret_key: "b" };
        let (name, target) = ("offsite".to_owned(), location.parse().unwrap());
        let (ledger, _guard) = start_saver().await;
        let add = BackupCommand::AddDestination { name, target, interval: 3_600_000, is_write_only };
        write(&ledger, Command::Backups(add)).await;
        let destination =
            wait_for_destination(&ledger, "offsite", |d| d.last.is_some() || d.failure.is_some()).await;
        let state = match (&destination.failure, &destination.last) {
            (Some(failure), _) => &failure.reason,
            _ if destination.is_unreadable() => "unreadable",
            (_, Some(backup)) if backup.is_write_only => "write-only",
            (_, Some(backup)) if backup.cannot_delete => "cannot delete",
            _ => "ok",
        };
        assert!(state.ends_with(expected), "{state:?} instead of {expected:?}");
    }
}

#[tokio::test]
async fn prunes_old_backups_and_ignores_other_files() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("holiday.age"), "").unwrap();
    for day in 0..MAX_BACKUPS as u64 + 3 {
        let name = backup_names::name(1_766_304_000_000 + day * 86_400_000, 0);
        save(dir.path().to_owned(), name, "x".into(), MAX_BACKUPS).await.unwrap();
    }
    let remaining_files = file_names(dir.path());
    assert_eq!((remaining_files.len(), remaining_files[0].as_str()), (MAX_BACKUPS + 1, "holiday.age"));
    assert_eq!(remaining_files[1], "temps-2025-12-24T080000Z.age");
    for minute in 1..=2 * MAX_BACKUPS as u64 {
        let name = backup_names::name(
            1_766_304_000_000 + (MAX_BACKUPS as u64 + 2) * 86_400_000 + minute * 60_000,
            0,
        );
        save(dir.path().to_owned(), name, "x".into(), MAX_BACKUPS).await.unwrap();
    }
    let files = file_names(dir.path());
    assert_eq!(
        (files.len(), &files[1]),
        (2 * MAX_BACKUPS, &remaining_files[1]),
        "a busy day displaces no other"
    );
}

#[tokio::test]
async fn prunes_only_the_backups_of_its_own_cluster_and_its_predecessors() {
    let dir = tempfile::tempdir().unwrap();
    let time = |second: u64| 1_766_304_000_000 + second * 1_000;
    let name = |second, cluster, era| backup_names::name_with_cluster(time(second), cluster, era);
    // These are from 0.17, from another cluster, and from a later recovery of this one.
    let foreign = [backup_names::name(time(0), 0), name(0, "0b", 0), name(1, "0a", 2), name(5, "0b", 1)];
    for file in foreign.iter().chain([&name(0, "0a", 0)]) {
        std::fs::write(dir.path().join(file), "x").unwrap();
    }
    for second in 2..=5 {
        save(dir.path().to_owned(), name(second, "0a", 1), "x".into(), 2).await.unwrap();
    }
    let mut expected = [&foreign[..], &[name(4, "0a", 1), name(5, "0a", 1)]].concat();
    expected.sort();
    assert_eq!(file_names(dir.path()), expected);
}

#[tokio::test]
async fn saves_one_local_backup_per_day_once_recovery_key_is_set() {
    let (ledger, _guard) = start_saver().await;
    let data_dir = tempfile::tempdir().unwrap();
    let directory = data_dir.path().join("backups");
    let encoder = Arc::new(|state: &ClusterState| Ok(format!("state of {}", state.domain).into_bytes()));
    let daily_backups = DailyBackups::new(ledger.clone(), encoder, directory.clone());
    daily_backups.save_if_due().await.unwrap();
    daily_backups.save_if_due().await.unwrap();
    let [first_file] = &file_names(&directory)[..] else { panic!("expected exactly one backup per day") };
    assert_eq!(std::fs::read_to_string(directory.join(first_file)).unwrap(), "state of localhost");
    let yesterday = std::time::SystemTime::now() - Duration::from_secs(25 * 60 * 60);
    let backup_file = std::fs::File::options().write(true).open(directory.join(first_file)).unwrap();
    backup_file.set_modified(yesterday).unwrap();
    std::fs::rename(directory.join(first_file), directory.join("temps-2025-12-24T080000Z.age")).unwrap();
    daily_backups.save_if_due().await.unwrap();
    assert_eq!(file_names(&directory).len(), 2);
}
