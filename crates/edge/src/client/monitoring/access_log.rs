//! The access log. A dedicated thread writes it, so requests never wait for the disk.
//!
//! If the thread falls behind or a write fails, lines are dropped and counted. Only whole lines are appended,
//! so two edges can share the file during a handover. The file is reopened after log rotation.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tracing::{info, warn};

use super::log_entry::LogEntry;
use crate::process::config::EdgeError;

/// Maximum number of lines waiting to be written.
const QUEUE_CAPACITY: usize = 8192;

/// How long lines accumulate before a write, so that a busy edge rarely wakes the thread.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// Buffer size that triggers a flush.
const FLUSH_THRESHOLD_BYTES: usize = 64 * 1024;

/// Handle for sending entries to the access log.
#[derive(Clone, Debug)]
pub(crate) struct AccessLog {
    /// Sending `None` stops the writer thread.
    queue: SyncSender<Option<Box<LogEntry>>>,
    dropped_lines: Arc<AtomicU64>,
}

impl AccessLog {
    /// Queues an entry without blocking. Drops it if the queue is full.
    pub(crate) fn write(&self, entry: Box<LogEntry>) {
        if self.queue.try_send(Some(entry)).is_err() {
            self.dropped_lines.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Owns the writer thread. Dropping the guard blocks until all entries are written.
#[derive(Debug)]
pub(crate) struct WriterGuard {
    log: AccessLog,
    thread: Option<JoinHandle<()>>,
}

impl Drop for WriterGuard {
    fn drop(&mut self) {
        let _ = self.log.queue.send(None);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Opens the log file and starts the writer thread.
pub(crate) fn start(path: PathBuf) -> Result<(AccessLog, WriterGuard), EdgeError> {
    let file_error = |source| EdgeError::File { path: path.clone(), source };
    let file = open(&path).map_err(file_error)?;
    let (queue, receiver) = sync_channel(QUEUE_CAPACITY);
    let log = AccessLog { queue, dropped_lines: Arc::default() };
    let writer = Writer {
        path,
        file,
        receiver,
        dropped_lines: Arc::clone(&log.dropped_lines),
        buffer: Vec::new(),
        write_failed: false,
    };
    let spawn_error = |error: io::Error| EdgeError::Worker(error.to_string());
    let thread = std::thread::Builder::new()
        .name("edge-log".to_owned())
        .spawn(|| writer.run())
        .map_err(spawn_error)?;
    Ok((log.clone(), WriterGuard { log, thread: Some(thread) }))
}

struct Writer {
    path: PathBuf,
    file: File,
    receiver: Receiver<Option<Box<LogEntry>>>,
    dropped_lines: Arc<AtomicU64>,
    buffer: Vec<u8>,
    /// The last write failed and may have left a partial line.
    write_failed: bool,
}

impl Writer {
    fn run(mut self) {
        while let Ok(Some(entry)) = self.receiver.recv() {
            std::thread::sleep(BATCH_DELAY);
            let is_open = self.write_batch(entry);
            if !is_open {
                return;
            }
        }
    }

    /// Writes `first_entry` and all queued entries. Returns `false` if the log was closed.
    fn write_batch(&mut self, first_entry: Box<LogEntry>) -> bool {
        self.reopen_if_rotated();
        let mut line_count = 0;
        let mut next_entry = Ok(Some(first_entry));
        while let Ok(Some(mut entry)) = next_entry {
            entry.dropped = self.dropped_lines.swap(0, Ordering::Relaxed);
            line_count += entry.dropped + 1;
            // Serialization can fail only because of a bug.
            if serde_json::to_writer(&mut self.buffer, &entry).is_ok() {
                self.buffer.push(b'\n');
            }
            if self.buffer.len() >= FLUSH_THRESHOLD_BYTES {
                self.flush(std::mem::take(&mut line_count));
            }
            next_entry = self.receiver.try_recv();
        }
        self.flush(line_count);
        matches!(next_entry, Err(TryRecvError::Empty))
    }

    /// Writes the buffer to the file. On failure, adds `lines` to the dropped-line count. `lines` covers the
    /// buffered entries and the `dropped` counts that they carry.
    fn flush(&mut self, lines: u64) {
        if self.write_failed {
            self.buffer.insert(0, b'\n');
        }
        match crate::write_errors::record("the access log", self.file.write_all(&self.buffer)) {
            Ok(()) => {
                if self.write_failed {
                    info!(path = %self.path.display(), "access log is writable again");
                }
                self.write_failed = false;
            }
            Err(error) => {
                if !self.write_failed {
                    warn!(path = %self.path.display(), %error, "cannot write access log");
                }
                self.write_failed = true;
                self.dropped_lines.fetch_add(lines, Ordering::Relaxed);
            }
        }
        self.buffer.clear();
    }

    /// Reopens the log file if it was moved or deleted.
    fn reopen_if_rotated(&mut self) {
        let is_same_file = |current: &fs::Metadata, on_disk: &fs::Metadata| {
            (current.dev(), current.ino()) == (on_disk.dev(), on_disk.ino())
        };
        let path_metadata = fs::metadata(&self.path);
        if let (Ok(current), Ok(on_disk)) = (self.file.metadata(), &path_metadata)
            && is_same_file(&current, on_disk)
        {
            return;
        }
        match open(&self.path) {
            Ok(file) => self.file = file,
            // Writing to the rotated file is better than losing entries.
            Err(error) => warn!(path = %self.path.display(), %error, "cannot reopen access log"),
        }
    }
}

fn open(path: &std::path::Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::net::Ipv4Addr;
    use std::sync::Arc;
    use std::sync::mpsc::sync_channel;

    use http::{HeaderValue, Request};

    use super::{AccessLog, Writer};
    use crate::client::connections::Client;
    use crate::client::monitoring::log_entry::LogRecord;

    #[test]
    fn drops_lines_when_queue_is_full_and_logs_the_count() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let (queue, receiver) = sync_channel(2);
        let log = AccessLog { queue, dropped_lines: Arc::default() };
        let client = Client::new(Ipv4Addr::LOCALHOST.into(), "http", &Arc::from([]));
        let log_request = |path: &str| {
            let request = Request::get(path).body(()).unwrap();
            drop(LogRecord::begin(&log, &client, &HeaderValue::from_static("id"), &request));
        };
        let mut writer = Writer {
            file: super::open(&path).unwrap(),
            path: path.clone(),
            receiver,
            dropped_lines: Arc::clone(&log.dropped_lines),
            buffer: Vec::new(),
            write_failed: false,
        };
        let mut write_queued = || {
            let line = writer.receiver.recv().unwrap().unwrap();
            assert!(writer.write_batch(line));
        };
        let read_log = || -> Vec<(String, u64)> {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
            lines
                .map(|l| (l["path"].as_str().unwrap().to_owned(), l["dropped"].as_u64().unwrap_or(0)))
                .collect()
        };
        // The writer is not running yet, and logging must not block.
        ["/1", "/2", "/3", "/4", "/5"].into_iter().for_each(log_request);
        write_queued();
        log_request("/6");
        write_queued();
        let expected = [("/1", 3), ("/2", 0), ("/6", 0)].map(|(path, n)| (path.to_owned(), n));
        assert_eq!(read_log(), expected);

        // Simulate a disk that temporarily rejects writes.
        writer.file = OpenOptions::new().read(true).open(&path).unwrap();
        ["/7", "/8"].into_iter().for_each(log_request);
        let line = writer.receiver.recv().unwrap().unwrap();
        assert!(writer.write_batch(line));
        writer.file = super::open(&path).unwrap();
        log_request("/9");
        let line = writer.receiver.recv().unwrap().unwrap();
        assert!(writer.write_batch(line));
        let text = fs::read_to_string(&path).unwrap();
        assert!(!text.contains("\"/7\"") && !text.contains("\"/8\""), "{text}");
        let last_line: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
        assert_eq!((&last_line["path"], &last_line["dropped"]), (&"/9".into(), &2.into()));
    }
}
