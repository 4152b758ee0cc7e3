//! A small file next to the database that records the last write acknowledged as durable.
//!
//! After a power failure, the write-ahead log may end in unsynced garbage, which looks just like corruption
//! of synced data. The marker distinguishes the two: every write up to its sequence number must be present,
//! and later ones may be dropped.
//!
//! Writers do not wait for the marker itself to be synced, which would double their latency. The latest
//! marker survives any process crash. After a power failure it may be up to [`SYNC_INTERVAL`] old. That loses
//! no data, but corruption of later writes would be mistaken for the end of the log.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
use temps_identity::files::{FileMode, write_atomically};

use super::{corruption_error, record};

const FILE_NAME: &str = "synced";
/// Size of each of the marker file's two slots: one disk block. The slots are written alternately, so a torn
/// write leaves the previous value intact.
const SLOT_SIZE: usize = 4096;
const SLOT_OFFSETS: [u64; 2] = [0, SLOT_SIZE as u64];

/// Maximum time before a marker update is synced to disk.
pub(super) const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The marker file, open for writing.
pub(super) struct SyncMarker {
    file: File,
    state: Mutex<MarkerState>,
}

struct MarkerState {
    /// RocksDB sequence number of the last durable write.
    sequence: u64,
    /// The sequence number in the last marker that was synced to disk.
    synced_sequence: u64,
    /// Index of the slot that holds `synced_sequence`.
    synced_slot: usize,
}

/// Returns the sequence number of the last write recorded as durable, or `None` if there is no marker file.
pub(super) fn read(store_dir: &Path) -> io::Result<Option<u64>> {
    match File::open(store_dir.join(FILE_NAME)) {
        Ok(mut file) => Ok(Some(read_state(&mut file)?.sequence)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn read_state(file: &mut File) -> io::Result<MarkerState> {
    let length = encode(0).len();
    let mut latest_sequence_and_slot = None;
    for (slot, offset) in SLOT_OFFSETS.into_iter().enumerate() {
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(offset))?;
        file.take(length as u64).read_to_end(&mut bytes)?;
        let sequence_bytes = record::decode(FILE_NAME, b"", &bytes, None).ok();
        let sequence_bytes = sequence_bytes.and_then(|bytes| <[u8; 8]>::try_from(&*bytes).ok());
        latest_sequence_and_slot =
            latest_sequence_and_slot.max(sequence_bytes.map(|number| (u64::from_be_bytes(number), slot)));
    }
    let (sequence, synced_slot) = latest_sequence_and_slot
        .ok_or_else(|| corruption_error(&format!("the file {FILE_NAME:?} is damaged")))?;
    Ok(MarkerState { sequence, synced_sequence: sequence, synced_slot })
}

fn encode(sequence: u64) -> Vec<u8> {
    record::encode_plain(FILE_NAME, b"", &sequence.to_be_bytes())
}

impl SyncMarker {
    /// Opens or creates the sync marker file of an open database. All writes up to `sequence` must be
    /// durable.
    pub(super) fn open(store_dir: &Path, sequence: u64) -> io::Result<Self> {
        let path = store_dir.join(FILE_NAME);
        if !path.exists() {
            // Fill both slots now, so that later updates need no disk space.
            let mut slot = encode(sequence);
            slot.resize(SLOT_SIZE, 0);
            write_atomically(&path, &slot.repeat(2), FileMode::OwnerOnly)?;
        }
        let mut file = File::options().read(true).write(true).open(path)?;
        let state = Mutex::new(read_state(&mut file)?);
        // The previous process may have written the marker without syncing it.
        file.sync_data()?;
        Ok(Self { file, state })
    }

    /// Records that all writes up to `sequence` are durable.
    pub(super) fn advance(&self, sequence: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        if sequence > state.sequence {
            // Write to the other slot, so that the last synced value survives a torn write.
            self.file.write_all_at(&encode(sequence), SLOT_OFFSETS[1 - state.synced_slot])?;
            state.sequence = sequence;
        }
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.sequence > state.synced_sequence {
            self.file.sync_data()?;
            state.synced_sequence = state.sequence;
            state.synced_slot = 1 - state.synced_slot;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::{FILE_NAME, SLOT_OFFSETS, SyncMarker, read};

    #[test]
    fn torn_write_keeps_previous_marker() {
        let store_dir = tempfile::tempdir().unwrap();
        assert_eq!(read(store_dir.path()).unwrap(), None);
        for sequence in [7, 8, 9] {
            let marker = SyncMarker::open(store_dir.path(), 7).unwrap();
            marker.advance(sequence).unwrap();
            marker.advance(3).unwrap();
            assert_eq!(read(store_dir.path()).unwrap(), Some(sequence));
        }
        let file = std::fs::File::options().write(true).open(store_dir.path().join(FILE_NAME)).unwrap();
        file.write_all_at(&[0; 12], SLOT_OFFSETS[1]).unwrap();
        assert_eq!(read(store_dir.path()).unwrap(), Some(8));
        file.write_all_at(&[0; 12], SLOT_OFFSETS[0]).unwrap();
        assert!(read(store_dir.path()).unwrap_err().to_string().contains("\"synced\" is damaged"));
    }
}
