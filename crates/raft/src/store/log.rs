//! Implements openraft's log and vote storage.
//!
//! Appends and votes are acknowledged once they are on disk. The commit and purge indexes are written without
//! syncing: if a power failure loses them, the node only repeats some work. Recent entries are also cached in
//! memory, because each is read several times right after it is appended.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use rocksdb::WriteBatch;
use temps_wire::codec;

use super::disk::Disk;
use super::record::{LOG, META};
use super::sync::{Syncer, Waiter};
use super::tail_cache::TailCache;
use super::{COMMITTED_KEY, PURGED_KEY, VOTE_KEY, corruption_error};
use crate::types::{LogEntry, LogId, TypeConfig, Vote};

/// Maximum total size of the log entries in one message to a follower. An entry that exceeds this size is
/// sent alone.
const MAX_BATCH_BYTES: usize = 1024 * 1024;

/// The log of one node. Clones share the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    inner: Arc<Inner>,
}

struct Inner {
    disk: Arc<Disk>,
    syncer: Syncer,
    meta: Mutex<CachedMeta>,
    cache: Mutex<TailCache>,
}

/// Frequently read log metadata, cached to avoid disk reads.
#[derive(Clone, Default)]
struct CachedMeta {
    vote: Option<Vote>,
    last_purged: Option<LogId>,
    last_log_id: Option<LogId>,
}

impl LogStore {
    /// Loads the log from an open store.
    pub(crate) fn load(disk: Arc<Disk>) -> io::Result<Self> {
        let last_purged: Option<LogId> = disk.get(META, PURGED_KEY)?;
        let last_log_id = disk.last_record::<LogEntry>(LOG)?.map(|entry| entry.log_id);
        let meta = CachedMeta {
            vote: disk.get(META, VOTE_KEY)?,
            last_purged,
            last_log_id: last_log_id.max(last_purged),
        };
        let syncer = Syncer::start(Arc::clone(&disk))?;
        let cache = Mutex::default();
        Ok(Self { inner: Arc::new(Inner { disk, syncer, meta: Mutex::new(meta), cache }) })
    }

    /// Reads the entries in `[start, end)`, stopping after about `max_bytes`. The size limit never excludes
    /// the first entry.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        if let Some(entries) = self.inner.cache.lock().read(start, end, max_bytes) {
            return Ok(entries);
        }
        let mut entries = Vec::new();
        let mut size = 0;
        for record in self.inner.disk.log_entries(&start.to_be_bytes()) {
            let (_, entry, length) = record?;
            let index = entry.log_id.index;
            if index >= end || (size > 0 && size + length > max_bytes) {
                break;
            }
            if entries.last().is_some_and(|previous: &LogEntry| previous.log_id.index + 1 != index) {
                return Err(corruption_error(&format!("the log entry before {index} is missing")));
            }
            size += length;
            entries.push(entry);
        }
        Ok(entries)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.read(start, end, MAX_BATCH_BYTES)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.inner.meta.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let meta = self.inner.meta.lock();
        Ok(LogState { last_purged_log_id: meta.last_purged, last_log_id: meta.last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        self.inner.disk.put(&mut batch, META, VOTE_KEY, vote);
        self.inner.disk.write(batch)?;
        self.inner.syncer.sync().await?;
        self.inner.meta.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        self.inner.disk.put(&mut batch, META, COMMITTED_KEY, &committed);
        self.inner.disk.write(batch)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.inner.disk.get::<Option<LogId>>(META, COMMITTED_KEY)?.flatten())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = WriteBatch::default();
        let mut appended_entries = Vec::new();
        for entry in entries {
            let bytes = codec::encode(&entry);
            self.inner.disk.put_bytes(&mut batch, LOG, &entry.log_id.index.to_be_bytes(), &bytes);
            appended_entries.push((entry, bytes.len()));
        }
        self.inner.disk.write(batch)?;
        if let Some((last, _)) = appended_entries.last() {
            self.inner.meta.lock().last_log_id = Some(last.log_id);
        }
        let mut cache = self.inner.cache.lock();
        for (entry, length) in appended_entries {
            cache.add(entry, length);
        }
        drop(cache);
        self.inner.syncer.notify_after_sync(Waiter::Append(callback));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        let mut batch = WriteBatch::default();
        self.inner.disk.remove_entries(&mut batch, from..u64::MAX);
        self.inner.disk.write(batch)?;
        self.inner.cache.lock().truncate(from);
        {
            let mut meta = self.inner.meta.lock();
            meta.last_log_id = meta.last_log_id.min(last_log_id).max(meta.last_purged);
        }
        self.inner.syncer.sync().await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let from = self.inner.meta.lock().last_purged.map_or(0, |id| id.index + 1);
        let end = from.max(log_id.index + 1);
        let mut batch = WriteBatch::default();
        self.inner.disk.put(&mut batch, META, PURGED_KEY, &log_id);
        self.inner.disk.remove_entries(&mut batch, from..end);
        self.inner.disk.write(batch)?;
        self.inner.cache.lock().purge(log_id.index);
        let mut meta = self.inner.meta.lock();
        meta.last_purged = Some(log_id);
        meta.last_log_id = meta.last_log_id.max(Some(log_id));
        Ok(())
    }
}
