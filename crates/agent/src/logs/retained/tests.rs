use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use temps_core::model::InstanceId;

use super::{
    LOG_FILES, LogInfo, MAX_ENVIRONMENT_BYTES, MAX_TOTAL_BYTES, RETENTION, RetainedLogs, logs_to_evict,
};
use crate::logs::{LogLine, Source, last_lines};

const MIB: u64 = 1024 * 1024;

fn log_info(owner: &str, age_s: u64, mib: u64) -> LogInfo {
    let retained_at = SystemTime::UNIX_EPOCH + Duration::from_secs(10_000_000 - age_s);
    LogInfo { owner: owner.to_owned(), retained_at, bytes: mib * MIB }
}

fn assert_evicted(logs: &[LogInfo], expected: &[u64]) {
    let logs: BTreeMap<_, _> = (1..).map(InstanceId).zip(logs.iter().cloned()).collect();
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10_000_000);
    let mut evicted_ids: Vec<u64> = logs_to_evict(&logs, now).into_iter().map(|id| id.0).collect();
    evicted_ids.sort_unstable();
    assert_eq!(evicted_ids, expected, "{logs:?}");
}

#[test]
fn evicts_oldest_logs_per_environment_and_in_total() {
    let retention_secs = RETENTION.as_secs();
    assert_evicted(&[log_info("a", retention_secs - 1, 1), log_info("a", retention_secs + 1, 1)], &[2]);
    // If an environment exceeds its limit, only its own oldest logs are evicted.
    let limit_mib = MAX_ENVIRONMENT_BYTES / MIB;
    assert_evicted(
        &[
            log_info("a", 30, 20),
            log_info("a", 20, limit_mib - 20),
            log_info("a", 10, 20),
            log_info("b", 40, 20),
        ],
        &[1],
    );
    assert_evicted(
        &[
            log_info("a", 30, 20),
            log_info("a", 20, 50),
            log_info("a", 10, limit_mib - 70),
            log_info("b", 40, 20),
        ],
        &[],
    );
    // If the total limit is exceeded, the oldest logs are evicted regardless of environment.
    let logs: Vec<_> = (0..=MAX_TOTAL_BYTES / MAX_ENVIRONMENT_BYTES + 1)
        .map(|n| log_info(&n.to_string(), 100 - n, limit_mib))
        .collect();
    assert_evicted(&logs, &[1, 2]);
}

fn stderr_line(text: &str) -> LogLine {
    LogLine { at: 7, source: Source::Err, is_complete: true, bytes: Bytes::copy_from_slice(text.as_bytes()) }
}

#[test]
fn retains_log_without_other_instance_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let instance_dir = dir.path().join("i7");
    std::fs::create_dir_all(instance_dir.join("home/deep")).expect("create directory");
    std::fs::write(instance_dir.join("home/deep/secret"), "x").expect("write file");
    let retained_logs = RetainedLogs::open(dir.path().join("logs")).expect("open retained logs");
    assert!(
        !retained_logs.retain_dir(InstanceId(7), "shop", &instance_dir).expect("retain log"),
        "there is no log yet"
    );
    assert!(instance_dir.exists());

    for (name, text) in
        [(LOG_FILES[0], "9 err last words\n"), (LOG_FILES[1], "8 out before\n"), (LOG_FILES[2], "7 out x\n")]
    {
        std::fs::write(instance_dir.join(name), text).expect("write log file");
    }
    assert!(retained_logs.retain_dir(InstanceId(7), "shop", &instance_dir).expect("retain log"));
    assert!(!instance_dir.exists());
    // The log survives a server restart.
    let retained_logs = RetainedLogs::open(dir.path().join("logs")).expect("reopen retained logs");
    let log_dir = retained_logs.log_dir(InstanceId(7));
    assert_eq!(last_lines(&log_dir, 9), ["before", "last words"]);
    assert!(!log_dir.join("home").exists());
    assert_eq!(retained_logs.index.lock()[&InstanceId(7)].owner, "shop");
}

#[test]
fn copy_appears_only_when_finished() {
    let dir = tempfile::tempdir().expect("a directory");
    let retained_logs = RetainedLogs::open(dir.path().join("logs")).expect("open retained logs");
    let mut copy = retained_logs.start_copy(InstanceId(7), "shop").expect("start copy");
    copy.write(&stderr_line("last words"));
    assert!(!retained_logs.log_dir(InstanceId(7)).exists());
    retained_logs.finish_copy(copy).expect("finish copy");
    assert_eq!(last_lines(&retained_logs.log_dir(InstanceId(7)), 9), ["last words"]);
    let empty_copy = retained_logs.start_copy(InstanceId(8), "shop").expect("start copy");
    retained_logs.finish_copy(empty_copy).expect("finish copy");
    assert!(!retained_logs.log_dir(InstanceId(8)).exists(), "an empty log is not retained");
}
