//! The node's RocksDB database: column families, options, and typed, checksummed records.
//!
//! This module does not interpret the records.

use std::borrow::Cow;
use std::fs::{File, TryLockError};
use std::io;
use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};

use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB, DBCompressionType,
    DBRecoveryMode, IngestExternalFileOptions, IteratorMode, LogLevel, Options, ReadOptions, SstFileWriter,
    WriteBatch,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use temps_core::command::LOG_FORMAT;
use temps_wire::codec;
use tokio::sync::watch;

use super::cipher::StoreKey;
use super::record::{self, LOG, META, RecordError, SNAPSHOT};
use super::sync_marker::{self, SyncMarker};
use super::{LogEntry, corruption_error, framing};

const COLUMN_FAMILIES: [&str; 3] = [LOG, META, SNAPSHOT];

/// Name of the SST file that is being written and has not been ingested yet.
pub(super) const PENDING_SST_FILE: &str = "unfinished";

const MIB: usize = 1024 * 1024;

/// A RocksDB database of checksummed records.
pub(crate) struct Disk {
    records: Records,
    sync_marker: SyncMarker,
    path: PathBuf,
    /// The directory lock. It must outlive the database: a second RocksDB instance would delete old files
    /// before it noticed that the database is in use.
    _lock: File,
    /// Dropping this sender tells subscribers that the database files are released. It is dropped after the
    /// database is closed.
    close_signal: watch::Sender<()>,
}

impl Deref for Disk {
    type Target = Records;

    fn deref(&self) -> &Records {
        &self.records
    }
}

impl Disk {
    /// Opens or creates the database at `path`, with owner-only permissions. Fails if `check` rejects the
    /// contents.
    ///
    /// Discards writes torn by a crash, because they were never acknowledged. If any other data is missing,
    /// fails without modifying any file.
    pub(crate) fn open<T>(
        path: &Path,
        key: &StoreKey,
        check: impl Fn(&Records) -> io::Result<T>,
    ) -> io::Result<(Self, T)> {
        create_private_dir(path)?;
        let lock = lock_directory(path)?;
        framing::check_log_files(path)?;
        let (records, check_result) = match sync_marker::read(path)? {
            Some(synced_sequence) => {
                let check_result =
                    open_read_only(path, key, synced_sequence).and_then(|records| check(&records))?;
                (Records::open(path, key, DBRecoveryMode::PointInTime)?, check_result)
            }
            // The store is new, or was last used by a version without sync markers.
            None => {
                let records = Records::open(path, key, DBRecoveryMode::TolerateCorruptedTailRecords)?;
                let check_result = check(&records)?;
                (records, check_result)
            }
        };
        remove_pending_sst(path)?;
        let sync_marker = SyncMarker::open(path, records.last_sequence())?;
        let close_signal = watch::Sender::new(());
        Ok((Self { records, sync_marker, path: path.to_owned(), _lock: lock, close_signal }, check_result))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a channel that closes once the database files are closed.
    pub(crate) fn watch_closed(&self) -> watch::Receiver<()> {
        self.close_signal.subscribe()
    }

    /// Writes a batch and waits until it is durable.
    pub(crate) fn write_durable(&self, batch: WriteBatch) -> io::Result<()> {
        self.write(batch)?;
        self.sync()
    }

    /// Writes large records durably and atomically as a separate SST file, so they do not block other writes
    /// in the write-ahead log. Keys must be sorted.
    pub(crate) fn ingest_table(&self, family: &'static str, records: &[(&[u8], &[u8])]) -> io::Result<()> {
        // Sync first, so that the SST file cannot survive a power failure without the writes that preceded
        // it.
        self.sync()?;
        remove_pending_sst(&self.path)?;
        let path = self.path.join(PENDING_SST_FILE);
        let write = || {
            let options = family_options();
            let mut table = SstFileWriter::create(&options);
            table.open(&path)?;
            for (key, bytes) in records {
                table.put(key, self.encode_record(family, key, bytes))?;
            }
            table.finish()?;
            let mut ingest_options = IngestExternalFileOptions::default();
            ingest_options.set_move_files(true);
            self.db.ingest_external_file_cf_opts(self.family(family), &ingest_options, vec![&path])
        };
        write().map_err(io::Error::other)
    }

    /// Waits until all earlier writes are durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        // Read the sequence number before syncing, because the sync may not cover later writes.
        let sequence = self.last_sequence();
        self.db.flush_wal(true).map_err(io::Error::other)?;
        self.sync_marker.advance(sequence)
    }

    /// Flushes the sync marker file to disk. Call this at least once per [`sync_marker::SYNC_INTERVAL`] while
    /// there are writes.
    pub(super) fn fsync_marker_file(&self) -> io::Result<()> {
        self.sync_marker.sync()
    }
}

/// Opens the database read-only and checks that it has every write up to `synced_sequence`. Opening it for
/// writing would delete files that RocksDB considers obsolete.
fn open_read_only(path: &Path, key: &StoreKey, synced_sequence: u64) -> io::Result<Records> {
    let db = DB::open_cf_descriptors_read_only(
        &options(DBRecoveryMode::PointInTime),
        path,
        family_descriptors(),
        false,
    );
    let records = Records::new(db.map_err(io::Error::other)?, key);
    let sequence = records.last_sequence();
    if sequence < synced_sequence {
        let lost_write_count = synced_sequence - sequence;
        return Err(corruption_error(&format!(
            "the last {lost_write_count} acknowledged writes cannot be read from the write-ahead log"
        )));
    }
    Ok(records)
}

/// Typed access to the records of a database.
pub(crate) struct Records {
    db: DB,
    key: StoreKey,
}

impl Records {
    fn open(path: &Path, key: &StoreKey, mode: DBRecoveryMode) -> io::Result<Self> {
        let db =
            DB::open_cf_descriptors(&options(mode), path, family_descriptors()).map_err(io::Error::other)?;
        Ok(Self::new(db, key))
    }

    fn new(db: DB, key: &StoreKey) -> Self {
        Self { db, key: key.clone() }
    }

    /// Encrypts the plaintext records of version 0.1, and removes the files that held them. There must be no
    /// concurrent writers.
    pub(crate) fn encrypt_existing(&self) -> io::Result<()> {
        let mut found_plaintext = false;
        for family in COLUMN_FAMILIES {
            for item in self.db.iterator_cf(self.family(family), IteratorMode::Start) {
                let (key, raw_record) = item.map_err(io::Error::other)?;
                if !record::is_encrypted(&raw_record) {
                    found_plaintext = true;
                    let mut batch = WriteBatch::default();
                    self.put_bytes(&mut batch, family, &key, &self.decode_record(family, &key, &raw_record)?);
                    self.write(batch)?;
                }
            }
        }
        if !found_plaintext {
            return Ok(());
        }
        for family in COLUMN_FAMILIES.map(|name| self.family(name)) {
            self.db.flush_cf(family).map_err(io::Error::other)?;
            // Force compaction, or files without newer records would keep their plaintext.
            let mut compact_options = CompactOptions::default();
            compact_options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
            self.db.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &compact_options);
        }
        tracing::info!("encrypted the existing plaintext records");
        Ok(())
    }

    fn encode_record(&self, family: &str, key: &[u8], bytes: &[u8]) -> Vec<u8> {
        record::encode(family, key, bytes, &self.key)
    }

    fn decode_record<'a>(
        &self,
        family: &str,
        key: &[u8],
        raw_record: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, RecordError> {
        record::decode(family, key, raw_record, Some(&self.key))
    }

    /// Returns the sequence number of the last write.
    fn last_sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    pub(super) fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).expect("all column families were opened")
    }

    /// Reads and decodes the value under `key`.
    pub(crate) fn get<T: DeserializeOwned>(&self, family: &'static str, key: &[u8]) -> io::Result<Option<T>> {
        match self.get_bytes(family, key)? {
            None => Ok(None),
            Some(bytes) => Ok(Some(decode(family, key, &bytes)?)),
        }
    }

    /// Reads the bytes under `key`.
    pub(crate) fn get_bytes(&self, family: &'static str, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let raw_record = self.db.get_cf(self.family(family), key).map_err(io::Error::other)?;
        match raw_record {
            None => Ok(None),
            Some(raw_record) => Ok(Some(self.decode_record(family, key, &raw_record)?.into_owned())),
        }
    }

    /// Reads the log from key `from` on. Returns each entry with its key and its encoded size.
    pub(crate) fn log_entries(
        &self,
        from: &[u8],
    ) -> impl Iterator<Item = io::Result<(Box<[u8]>, LogEntry, usize)>> {
        let mut read_options = ReadOptions::default();
        read_options.set_iterate_lower_bound(from);
        self.db.iterator_cf_opt(self.family(LOG), read_options, IteratorMode::Start).map(|item| {
            let (key, raw_record) = item.map_err(io::Error::other)?;
            let bytes = self.decode_record(LOG, &key, &raw_record)?;
            let entry = decode(LOG, &key, &bytes)?;
            Ok((key, entry, bytes.len()))
        })
    }

    /// Verifies the checksum of every record in a column family and returns the record count.
    pub(crate) fn verify_checksums(&self, family: &'static str) -> io::Result<usize> {
        let mut count = 0;
        for item in self.db.iterator_cf(self.family(family), IteratorMode::Start) {
            let (key, raw_record) = item.map_err(io::Error::other)?;
            self.decode_record(family, &key, &raw_record)?;
            count += 1;
        }
        Ok(count)
    }

    /// Returns the last value in a column family.
    pub(crate) fn last_record<T: DeserializeOwned>(&self, family: &'static str) -> io::Result<Option<T>> {
        match self.db.iterator_cf(self.family(family), IteratorMode::End).next() {
            None => Ok(None),
            Some(item) => {
                let (key, raw_record) = item.map_err(io::Error::other)?;
                Ok(Some(decode(family, &key, &self.decode_record(family, &key, &raw_record)?)?))
            }
        }
    }

    /// Adds a value to a batch.
    pub(crate) fn put<T: Serialize>(
        &self,
        batch: &mut WriteBatch,
        family: &'static str,
        key: &[u8],
        value: &T,
    ) {
        self.put_bytes(batch, family, key, &codec::encode(value));
    }

    /// Adds bytes to a batch.
    pub(crate) fn put_bytes(&self, batch: &mut WriteBatch, family: &'static str, key: &[u8], bytes: &[u8]) {
        batch.put_cf(self.family(family), key, self.encode_record(family, key, bytes));
    }

    /// Adds the deletion of the log entries with these indexes to a batch.
    pub(crate) fn remove_entries(&self, batch: &mut WriteBatch, indexes: Range<u64>) {
        batch.delete_range_cf(self.family(LOG), indexes.start.to_be_bytes(), indexes.end.to_be_bytes());
    }

    /// Writes a batch without syncing. Readers see the batch immediately, and [`Disk::sync`] makes it
    /// durable.
    pub(crate) fn write(&self, batch: WriteBatch) -> io::Result<()> {
        self.db.write(batch).map_err(io::Error::other)
    }

    /// Flushes a column family's memtable to an SST file.
    #[cfg(test)]
    pub(crate) fn flush(&self, family: &'static str) {
        self.db.flush_cf(self.family(family)).unwrap();
    }

    /// Flips one bit of a stored record.
    #[cfg(test)]
    pub(crate) fn corrupt(&self, family: &'static str, key: &[u8], offset: usize) {
        let mut raw_record = self.db.get_cf(self.family(family), key).unwrap().unwrap();
        raw_record[offset] ^= 0x10;
        self.db.put_cf(self.family(family), key, raw_record).unwrap();
    }
}

fn decode<T: DeserializeOwned>(family: &str, key: &[u8], bytes: &[u8]) -> Result<T, RecordError> {
    codec::decode(bytes).map_err(|error| {
        let record_name = record::name(family, key);
        match newer_log_format(bytes).filter(|_| family == LOG) {
            Some(version) => RecordError::newer_log_format(record_name, version),
            None => RecordError::Damaged { record: record_name, reason: error.to_string() },
        }
    })
}

/// Returns a log entry's format version if this build does not support that version yet. Decodes only the
/// version field, because the other fields may have changed.
fn newer_log_format(bytes: &[u8]) -> Option<u16> {
    #[derive(serde::Deserialize)]
    struct Entry {
        payload: Payload,
    }
    #[derive(serde::Deserialize)]
    enum Payload {
        Normal(Version),
    }
    #[derive(serde::Deserialize)]
    struct Version {
        version: u16,
    }
    let Payload::Normal(Version { version }) = codec::decode::<Entry>(bytes).ok()?.payload;
    (version > LOG_FORMAT).then_some(version)
}

/// Creates the directory with owner-only access, because the log contains users' environment variables.
fn create_private_dir(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
}

/// Removes a leftover SST file. The file must be unlinked rather than overwritten, because it may be a hard
/// link to an SST file in use.
fn remove_pending_sst(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path.join(PENDING_SST_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Takes an exclusive lock that is held until the returned file is closed.
fn lock_directory(path: &Path) -> io::Result<File> {
    let file = File::options().create(true).truncate(false).write(true).open(path.join("held"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("the directory is locked by another process")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn options(mode: DBRecoveryMode) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_db_write_buffer_size(16 * MIB);
    // Keep the write-ahead log small. Each start reads all of it three times, including entries that were
    // purged long ago.
    options.set_max_total_wal_size(4 * MIB as u64);
    options.set_max_background_jobs(2);
    options.set_max_open_files(64);
    options.set_keep_log_file_num(3);
    options.set_max_log_file_size(MIB);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(mode);
    options
}

fn family_descriptors() -> [ColumnFamilyDescriptor; 3] {
    COLUMN_FAMILIES.map(|name| ColumnFamilyDescriptor::new(name, family_options()))
}

fn family_options() -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(8 * MIB);
    options.set_compression_type(DBCompressionType::Lz4);
    options
}
