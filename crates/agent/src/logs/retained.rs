//! Retains the logs of instances that have been removed from this node.
//!
//! Each instance has a directory with its newest log files and a file that names its project and environment.
//! Logs that exceed the age or size limits are evicted, oldest first, even if the instance or its deployment
//! is still in the cluster state.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use temps_core::model::InstanceId;

use super::{LOG_FILES, LogLine, MAX_FILE_BYTES, RotatedLog};
use crate::files;
use crate::runtime::parse_instance_id;

/// How long a log is retained after its instance was removed.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Size limit for the retained logs of one environment on one node.
const MAX_ENVIRONMENT_BYTES: u64 = 100 * 1024 * 1024;
/// Size limit for all retained logs on one node.
const MAX_TOTAL_BYTES: u64 = 1024 * 1024 * 1024;
/// Number of files retained per log. Together they hold at least the last [`MAX_FILE_BYTES`] of output.
const RETAINED_FILES: usize = 2;
const COPY_BUFFER_BYTES: usize = 64 * 1024;
/// File that names the project and environment that a log belongs to.
const OWNER_FILE: &str = "owner";
/// Directory name prefix of logs that are still being copied.
const TEMP_PREFIX: &str = ".new-";

/// The logs of instances that were removed from this node.
#[derive(Debug)]
pub(crate) struct RetainedLogs {
    dir: PathBuf,
    index: Mutex<BTreeMap<InstanceId, LogInfo>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LogInfo {
    owner: String,
    retained_at: SystemTime,
    bytes: u64,
}

/// A log that is being copied. The copy is retained only after it is complete.
pub(crate) struct LogCopy {
    instance: InstanceId,
    dir: PathBuf,
    log: RotatedLog,
    /// Buffered lines that have not been written yet.
    lines: Vec<u8>,
}

impl RetainedLogs {
    /// Opens or creates the directory and cleans up after interrupted operations.
    pub(crate) fn open(dir: PathBuf) -> io::Result<Self> {
        files::create_private_dir(&dir)?;
        let mut logs = BTreeMap::new();
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            if name.starts_with(TEMP_PREFIX) {
                files::remove_tree(&entry.path())?;
            } else if let Some(id) = parse_instance_id(name) {
                remove_extra_files(&entry.path())?;
                logs.insert(id, LogInfo::read(&entry.path()));
            }
        }
        Ok(Self { dir, index: Mutex::new(logs) })
    }

    /// Returns the directory of an instance's retained log.
    pub(crate) fn log_dir(&self, instance: InstanceId) -> PathBuf {
        self.dir.join(instance.to_string())
    }

    /// Moves a stopped instance's directory into the retained logs directory, and deletes everything in it
    /// except the log. If there is no log, returns `false` and leaves the directory in place.
    pub(crate) fn retain_dir(
        &self,
        instance: InstanceId,
        owner: &str,
        instance_dir: &Path,
    ) -> io::Result<bool> {
        if !fs::metadata(instance_dir.join(LOG_FILES[0])).is_ok_and(|log| log.len() > 0) {
            return Ok(false);
        }
        // Ignore errors: on a full disk, keeping the log matters more than recording its owner.
        let _ = fs::write(instance_dir.join(OWNER_FILE), owner);
        let target = self.log_dir(instance);
        files::remove_tree(&target)?;
        // The rename is atomic, so readers always find the log in one of the two locations.
        fs::rename(instance_dir, &target)?;
        if let Err(error) = remove_extra_files(&target) {
            tracing::warn!(%instance, %error, "failed to remove leftover instance files");
        }
        self.add(instance);
        Ok(true)
    }

    /// Starts copying a log that cannot be moved.
    pub(crate) fn start_copy(&self, instance: InstanceId, owner: &str) -> io::Result<LogCopy> {
        let dir = self.dir.join(format!("{TEMP_PREFIX}{instance}"));
        files::remove_tree(&dir)?;
        files::create_private_dir(&dir)?;
        fs::write(dir.join(OWNER_FILE), owner)?;
        Ok(LogCopy { instance, log: RotatedLog::new(&dir, MAX_FILE_BYTES), dir, lines: Vec::new() })
    }

    /// Completes a copy and retains it, unless it is empty.
    pub(crate) fn finish_copy(&self, copy: LogCopy) -> io::Result<()> {
        let LogCopy { instance, dir, mut log, lines } = copy;
        if !lines.is_empty() {
            log.write(&lines);
        }
        if !dir.join(LOG_FILES[0]).exists() {
            return files::remove_tree(&dir);
        }
        remove_extra_files(&dir)?;
        let target = self.log_dir(instance);
        files::remove_tree(&target)?;
        fs::rename(&dir, &target)?;
        self.add(instance);
        Ok(())
    }

    /// Deletes an instance's log, if there is one.
    pub(crate) fn remove(&self, instance: InstanceId) -> io::Result<()> {
        let mut index = self.index.lock();
        if index.contains_key(&instance) {
            files::remove_tree(&self.log_dir(instance))?;
            index.remove(&instance);
        }
        Ok(())
    }

    /// Deletes the logs that exceed the age limit or a size limit. If a log cannot be deleted, continues with
    /// the others and returns the first error.
    pub(crate) fn evict(&self) -> io::Result<()> {
        let (mut index, mut result) = (self.index.lock(), Ok(()));
        for instance in logs_to_evict(&index, SystemTime::now()) {
            result =
                result.and(files::remove_tree(&self.log_dir(instance)).map(|()| _ = index.remove(&instance)));
        }
        result
    }

    fn add(&self, instance: InstanceId) {
        let info = LogInfo::read(&self.log_dir(instance));
        self.index.lock().insert(instance, info);
        // Ignore errors: the periodic cleanup tries again, and reports them.
        let _ = self.evict();
    }
}

impl LogCopy {
    pub(crate) fn write(&mut self, line: &LogLine) {
        LogLine::encode(line.at, line.source, line.is_complete, &line.bytes, &mut self.lines);
        if self.lines.len() >= COPY_BUFFER_BYTES {
            self.log.write(&self.lines);
            self.lines.clear();
        }
    }
}

impl LogInfo {
    /// Reads a log's metadata. An unreadable file yields an empty owner or a size of zero.
    fn read(dir: &Path) -> Self {
        let file_size = |name: &&str| fs::metadata(dir.join(name)).map_or(0, |file| file.len());
        Self {
            owner: fs::read_to_string(dir.join(OWNER_FILE)).unwrap_or_default(),
            // The directory's modification time is the time at which the log was retained.
            retained_at: fs::metadata(dir).and_then(|dir| dir.modified()).unwrap_or(SystemTime::UNIX_EPOCH),
            bytes: LOG_FILES.iter().map(file_size).sum(),
        }
    }
}

/// Deletes everything in `dir` except the newest log files and the owner file.
fn remove_extra_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == OWNER_FILE || LOG_FILES.iter().take(RETAINED_FILES).any(|file| name == *file) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            files::remove_tree(&entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns the logs that exceed the age or size limits.
fn logs_to_evict(logs: &BTreeMap<InstanceId, LogInfo>, now: SystemTime) -> Vec<InstanceId> {
    let mut logs_newest_first: Vec<_> = logs.iter().collect();
    logs_newest_first.sort_by_key(|(id, info)| std::cmp::Reverse((info.retained_at, **id)));
    let (mut total_bytes, mut bytes_by_owner, mut evicted_ids) =
        (0, BTreeMap::<&str, u64>::new(), Vec::new());
    for (id, info) in logs_newest_first {
        // If the clock was set back, the log does not count as expired.
        let is_expired = now.duration_since(info.retained_at).is_ok_and(|age| age > RETENTION);
        let owner_bytes = bytes_by_owner.entry(&info.owner).or_default();
        if is_expired
            || *owner_bytes + info.bytes > MAX_ENVIRONMENT_BYTES
            || total_bytes + info.bytes > MAX_TOTAL_BYTES
        {
            evicted_ids.push(*id);
            continue;
        }
        *owner_bytes += info.bytes;
        total_bytes += info.bytes;
    }
    evicted_ids
}

#[cfg(test)]
mod tests;
