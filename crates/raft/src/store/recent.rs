//! The end of the log in memory: what was appended last is read again at once, to be sent to the others and to be applied.

use std::collections::VecDeque;

use crate::types::LogEntry;

/// So many bytes of entries, as they are stored, are kept; who needs older ones reads them from disk. It is room for some
/// hundred usual entries, far more than are on their way at once.
const ROOM: usize = 256 * 1024;

/// The last entries of the log, without a gap. Empty where nothing was appended yet.
#[derive(Default)]
pub(super) struct Recent {
    /// With their lengths in bytes.
    entries: VecDeque<(LogEntry, usize)>,
    bytes: usize,
}

impl Recent {
    /// Adds an entry that was appended to the log, and that has so many bytes there.
    pub(super) fn add(&mut self, entry: LogEntry, length: usize) {
        // After a snapshot the log may go on with a later index.
        if self.entries.back().is_some_and(|(last, _)| last.log_id.index + 1 != entry.log_id.index) {
            *self = Self::default();
        }
        self.bytes += length;
        self.entries.push_back((entry, length));
        while self.bytes > ROOM {
            let Some((_, length)) = self.entries.pop_front() else { return };
            self.bytes -= length;
        }
    }

    /// Forgets entries from this index on, as the log has them no more.
    pub(super) fn truncate(&mut self, from: u64) {
        while let Some((_, length)) = self.entries.pop_back_if(|(last, _)| last.log_id.index >= from) {
            self.bytes -= length;
        }
    }

    /// Forgets entries up to this index, which the log has no more.
    pub(super) fn purge(&mut self, to: u64) {
        while let Some((_, length)) = self.entries.pop_front_if(|(first, _)| first.log_id.index <= to) {
            self.bytes -= length;
        }
    }

    /// The entries of `[start, end)` that the log has, at most about `bytes` of them and at least one; `None` where some of
    /// them may be on disk alone.
    pub(super) fn read(&self, start: u64, end: u64, bytes: usize) -> Option<Vec<LogEntry>> {
        let first = self.entries.front()?.0.log_id.index;
        let skipped = usize::try_from(start.checked_sub(first)?).ok()?;
        let mut size = 0;
        let wanted = self.entries.iter().skip(skipped).take_while(|(entry, length)| {
            let is_first = size == 0;
            size += length;
            entry.log_id.index < end && (is_first || size <= bytes)
        });
        Some(wanted.map(|(entry, _)| entry.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use openraft::alias::LeaderIdOf;
    use openraft::entry::RaftEntry;

    use super::{ROOM, Recent};
    use crate::types::{LogEntry, LogId, TypeConfig};

    fn appended(indexes: std::ops::Range<u64>, length: usize) -> Recent {
        let mut recent = Recent::default();
        for index in indexes {
            let id = LogId::new(LeaderIdOf::<TypeConfig> { term: 1, node_id: 1 }, index);
            recent.add(LogEntry::new_blank(id), length);
        }
        recent
    }

    fn indexes(recent: &Recent, start: u64, end: u64, bytes: usize) -> Option<Vec<u64>> {
        let entries = recent.read(start, end, bytes)?;
        Some(entries.iter().map(|entry| entry.log_id.index).collect())
    }

    #[test]
    fn what_may_be_on_disk_alone_is_not_answered() {
        assert_eq!(indexes(&Recent::default(), 0, 9, 100), None);
        let mut recent = appended(5..10, 10);
        assert_eq!(indexes(&recent, 4, 9, 100), None);
        assert_eq!(indexes(&recent, 5, 8, 100), Some(vec![5, 6, 7]));
        assert_eq!(indexes(&recent, 6, u64::MAX, 25), Some(vec![6, 7]));
        assert_eq!(indexes(&recent, 6, u64::MAX, 1), Some(vec![6]));
        recent.truncate(8);
        recent.purge(5);
        assert_eq!(indexes(&recent, 5, 10, 100), None);
        assert_eq!(indexes(&recent, 6, 10, 100), Some(vec![6, 7]));
    }

    #[test]
    fn the_oldest_go_when_there_is_no_room() {
        let recent = appended(0..5, ROOM / 3);
        assert_eq!(indexes(&recent, 1, 5, usize::MAX), None);
        assert_eq!(indexes(&recent, 2, 5, usize::MAX), Some(vec![2, 3, 4]));
    }
}
