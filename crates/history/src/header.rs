//! The file header: the metadata of a time series and its pending slots.
//!
//! The header has two copies, and each write replaces the older copy before any slot is written. If the
//! process exits before writing the pending slots, the next process replays them from the header, so no
//! request is counted twice.

use bytes::{Buf, BufMut};
use temps_core::history::Resolution;
use temps_core::model::{EnvironmentId, InstanceId, ReleaseId};

use crate::meter::EdgeId;
use crate::ring::{OpenStep, Ring};
use crate::series::{Series, Values};
use crate::slot::Slot;
use crate::track::TimeSeries;

/// Size of one header copy in bytes.
pub(crate) const HEADER_COPY_BYTES: usize = 4_096;
/// Combined size of both header copies, which precede the first ring buffer.
pub(crate) const HEADER_BYTES: usize = 2 * HEADER_COPY_BYTES;
const MAGIC: [u8; 8] = *b"TEMPSHIS";
/// The file format version. Files with any other version are reset.
const FORMAT_VERSION: u32 = 1;

/// Returns the file offset of the header copy that stores `generation`.
pub(crate) fn copy_offset(generation: u64) -> usize {
    if generation.is_multiple_of(2) { 0 } else { HEADER_COPY_BYTES }
}

/// Encodes one header copy.
pub(crate) fn encode(time_series: &TimeSeries) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.put_u32_le(FORMAT_VERSION);
    let (kind, subject_id) = time_series.id.key();
    out.put_u32_le(kind.into());
    out.put_u64_le(time_series.id.environment().0);
    out.put_u64_le(subject_id);
    out.put_u64_le(time_series.generation);
    out.put_u32_le(time_series.edge.pid);
    out.put_u64_le(time_series.edge.counter_epoch);
    out.put_u32_le(time_series.last_active);
    time_series.total.0.iter().for_each(|n| out.put_u64_le(*n));
    for ring in &time_series.rings {
        out.put_u32_le(ring.end);
        out.put_u32_le(ring.empty_from);
        out.put_u32_le(ring.open_step.start);
        out.put_u32_le(ring.open_step.seconds);
        ring.open_step.values.0.iter().for_each(|n| out.put_u64_le(*n));
    }
    let slots = time_series
        .pending_slots
        .iter()
        .filter_map(|(step, slot)| Some((step, slot.encode(time_series.id, *step)?)));
    let slots: Vec<_> = slots.collect();
    out.put_u32_le(u32::try_from(slots.len()).unwrap_or(u32::MAX));
    for (step, slot) in slots {
        out.put_u32_le(u32::try_from(step.seconds()).unwrap_or(u32::MAX));
        out.extend_from_slice(&slot);
    }
    out.resize(HEADER_COPY_BYTES - 4, 0);
    let checksum = crc32fast::hash(&out);
    out.put_u32_le(checksum);
    out
}

/// Decodes the newer of the two header copies. Returns `None` if the newer copy cannot be identified, because
/// counts could then be recorded twice or not at all.
pub(crate) fn decode(bytes: &[u8]) -> Option<TimeSeries> {
    let (first, second) = bytes.get(..HEADER_BYTES)?.split_at(HEADER_COPY_BYTES);
    match (decode_copy(first), decode_copy(second)) {
        (Some(even_copy), Some(odd_copy)) if even_copy.generation.abs_diff(odd_copy.generation) == 1 => {
            Some(if even_copy.generation > odd_copy.generation { even_copy } else { odd_copy })
        }
        // Only after the very first write (generation 1) may the other copy still be empty.
        (None, Some(odd_copy)) if odd_copy.generation == 1 && first.iter().all(|byte| *byte == 0) => {
            Some(odd_copy)
        }
        (Some(_) | None, _) => None,
    }
}

fn decode_copy(bytes: &[u8]) -> Option<TimeSeries> {
    let (content, checksum) = bytes.split_at_checked(HEADER_COPY_BYTES - 4)?;
    if checksum != crc32fast::hash(content).to_le_bytes() {
        return None;
    }
    let mut reader = content.strip_prefix(&MAGIC)?;
    if reader.try_get_u32_le().ok()? != FORMAT_VERSION {
        return None;
    }
    let kind = reader.try_get_u32_le().ok()?;
    let environment = EnvironmentId(reader.try_get_u64_le().ok()?);
    let release = ReleaseId(reader.try_get_u64_le().ok()?);
    let series = match kind {
        1 => Series::Environment(environment),
        2 => Series::Release(environment, release),
        3 => Series::InFlight(environment, release),
        4 => Series::Usage(environment, InstanceId(release.0)),
        5 => Series::Unanswered(environment),
        _ => return None,
    };
    let width = series.width();
    let mut time_series = TimeSeries::new(series, 0);
    time_series.generation = reader.try_get_u64_le().ok()?;
    time_series.edge =
        EdgeId { pid: reader.try_get_u32_le().ok()?, counter_epoch: reader.try_get_u64_le().ok()? };
    time_series.last_active = reader.try_get_u32_le().ok()?;
    time_series.total = read_values(&mut reader, width)?;
    for ring in &mut time_series.rings {
        let end = reader.try_get_u32_le().ok()?;
        let empty_from = reader.try_get_u32_le().ok()?;
        let open_step = OpenStep {
            start: reader.try_get_u32_le().ok()?,
            seconds: reader.try_get_u32_le().ok()?,
            values: read_values(&mut reader, width)?,
        };
        *ring = Ring { step: ring.step, end, open_step, empty_from };
    }
    for _ in 0..reader.try_get_u32_le().ok()? {
        let step = Resolution::from_seconds(reader.try_get_u32_le().ok()?.into())?;
        let slot = Slot::decode(reader.split_off(..Slot::size(series))?, series, step)?;
        time_series.pending_slots.push((step, slot));
    }
    time_series.is_dirty = false;
    Some(time_series)
}

fn read_values(reader: &mut &[u8], width: usize) -> Option<Values> {
    (0..width).map(|_| reader.try_get_u64_le().ok()).collect::<Option<_>>().map(Values)
}

#[cfg(test)]
mod tests {
    use temps_core::model::{EnvironmentId, ReleaseId};

    use super::{HEADER_BYTES, HEADER_COPY_BYTES, copy_offset, decode, encode};
    use crate::series::{Series, Values};
    use crate::track::{MAX_PENDING_SLOTS, TimeSeries};

    /// Builds a time series with the largest possible header.
    fn release_series(generation: u64) -> TimeSeries {
        filled_series(Series::Release(EnvironmentId(3), ReleaseId(u64::MAX)), generation)
    }

    fn filled_series(series: Series, generation: u64) -> TimeSeries {
        let mut time_series = TimeSeries::new(series, 1_000);
        let values = Values(vec![7; series.width()].into());
        for second in 1_001..1_100 {
            time_series.add_sample(second, &values);
        }
        assert_eq!(time_series.pending_slots.len(), MAX_PENDING_SLOTS);
        (time_series.generation, time_series.is_dirty) = (generation, false);
        time_series
    }

    fn header_bytes(generations: [u64; 2]) -> Vec<u8> {
        let mut bytes = vec![0; HEADER_BYTES];
        for generation in generations.into_iter().filter(|generation| *generation > 0) {
            bytes[copy_offset(generation)..][..HEADER_COPY_BYTES]
                .copy_from_slice(&encode(&release_series(generation)));
        }
        bytes
    }

    #[test]
    fn decodes_newer_copy() {
        assert_eq!(encode(&release_series(1)).len(), HEADER_COPY_BYTES);
        for (generations, newest) in [([0, 1], 1), ([2, 1], 2), ([2, 3], 3)] {
            assert_eq!(decode(&header_bytes(generations)), Some(release_series(newest)));
        }
    }

    #[test]
    fn round_trips_each_series_kind() {
        let (e3, r7) = (EnvironmentId(3), ReleaseId(7));
        for series in [Series::Environment(e3), Series::Release(e3, r7), Series::InFlight(e3, r7)] {
            let mut bytes = vec![0; HEADER_COPY_BYTES];
            bytes.extend(encode(&filled_series(series, 1)));
            assert_eq!(decode(&bytes), Some(filled_series(series, 1)));
        }
    }

    #[test]
    fn rejects_header_if_either_copy_is_damaged() {
        let intact_header = header_bytes([2, 3]);
        for byte in (0..HEADER_BYTES).step_by(97) {
            let mut damaged_header = intact_header.clone();
            damaged_header[byte] ^= 4;
            assert_eq!(decode(&damaged_header), None, "byte {byte}");
        }
        assert_eq!(decode(&header_bytes([0, 3])), None, "one copy is missing");
        assert_eq!(decode(&header_bytes([4, 1])), None, "one copy is stale");
        assert_eq!(decode(&intact_header[..HEADER_COPY_BYTES]), None);
        assert_eq!(decode(&[0; HEADER_BYTES]), None);
    }
}
