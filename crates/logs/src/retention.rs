//! Deletes old lines. When space is short, the largest log loses its oldest lines, so a noisy environment cannot
//! push out the lines of a quieter one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

use temps_core::model::{DAY, Millis};

use crate::archive::{Archive, Kind};
use crate::line::NANOS_PER_MS;

/// The counts by path are kept for as long as the other metrics.
pub(crate) const KEEP_PATHS: Millis = 30 * DAY;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How long a line is kept.
    pub keep: Millis,
    /// The disk space of the whole archive.
    pub max_bytes: u64,
}

impl Archive {
    /// Compresses the lines of earlier days, and deletes what exceeds the limits.
    ///
    /// # Errors
    /// Returns the first error, but continues with the other files.
    pub fn enforce_limits(&self, now: Millis) -> io::Result<()> {
        let groups =
            Vec::from_iter(self.groups.lock().iter().map(|((_, kind), group)| (*kind, group.clone())));
        let mut result = Ok(());
        // The size of each group, and its index.
        let mut by_size = BinaryHeap::new();
        for (index, (kind, group)) in groups.iter().enumerate() {
            let keep = if *kind == Kind::Paths { KEEP_PATHS } else { self.limits.keep };
            let oldest_kept = now.saturating_sub(keep).saturating_mul(NANOS_PER_MS);
            let mut group = group.lock();
            let today = now.saturating_mul(NANOS_PER_MS);
            let due = group.segments.iter().filter(|(_, segment)| {
                segment.end() < oldest_kept || !segment.is_sealed && segment.ends_before_day_of(today)
            });
            for (id, end) in Vec::from_iter(due.map(|(id, segment)| (id.clone(), segment.end()))) {
                result = result.and(if end < oldest_kept { group.remove(&id) } else { group.seal(&id) });
            }
            by_size.push((group.segments.values().map(|segment| segment.disk_bytes()).sum::<u64>(), index));
        }
        let mut total: u64 = by_size.iter().map(|(bytes, _)| bytes).sum();
        let mut oldest_first = vec![None; groups.len()];
        while total > self.limits.max_bytes
            && let Some((bytes, index)) = by_size.pop()
        {
            let mut group = groups[index].1.lock();
            let segments = oldest_first[index].get_or_insert_with(|| {
                let segments =
                    group.segments.iter().map(|(id, s)| Reverse((s.end(), s.disk_bytes(), id.clone())));
                BinaryHeap::from_iter(segments)
            });
            if let Some(Reverse((_, freed, id))) = segments.pop() {
                result = result.and(group.remove(&id));
                total = total.saturating_sub(freed);
                by_size.push((bytes.saturating_sub(freed), index));
            }
        }
        result
    }
}
