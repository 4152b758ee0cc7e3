//! The files of one kind of log of one environment.
//!
//! A log is a series of segments. The newest may be open: it is plain text, and grows. The others are sealed: they
//! are compressed, never change, and have their period in their name.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use temps_core::model::{DAY, InstanceId, ReleaseId};

use crate::line::{Lines, NANOS_PER_MS, Nanos, StoredLine};

/// Size at which a segment is sealed. A search holds one segment in memory at a time.
const SEGMENT_BYTES: u64 = 4 << 20;
/// Size at which a segment is sealed even in the middle of an entry.
const MAX_SEGMENT_BYTES: u64 = 6 << 20;
const COMPRESSION_LEVEL: i32 = 3;
const BLOCK_BYTES: u64 = 4 << 10;
/// The file with the time of the newest line that was deleted.
const EXPIRED_FILE: &str = "expired";
const DRAFT_FILE: &str = "draft";

/// What a log is about. A line about a request may have no instance or no release.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Origin {
    pub instance: Option<InstanceId>,
    pub release: Option<ReleaseId>,
    pub process: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentId {
    pub(crate) origin: Origin,
    pub(crate) number: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) period: RangeInclusive<Nanos>,
    pub(crate) file_bytes: u64,
    pub(crate) is_sealed: bool,
}

impl Segment {
    pub(crate) fn end(&self) -> Nanos {
        *self.period.end()
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.file_bytes.next_multiple_of(BLOCK_BYTES)
    }

    pub(crate) fn ends_before_day_of(&self, time: Nanos) -> bool {
        self.end() / (DAY * NANOS_PER_MS) < time / (DAY * NANOS_PER_MS)
    }
}

#[derive(Debug)]
pub(crate) struct Group {
    dir: PathBuf,
    pub(crate) segments: BTreeMap<SegmentId, Segment>,
    /// The time of the newest line that was deleted.
    pub(crate) expired_until: Option<Nanos>,
}

impl Group {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, segments: BTreeMap::new(), expired_until: None }
    }

    /// Lists the segments, and removes what a crash has left behind. A file that cannot be read is left out.
    pub(crate) fn load(&mut self) -> io::Result<()> {
        self.expired_until =
            fs::read_to_string(self.dir.join(EXPIRED_FILE)).ok().and_then(|text| text.parse().ok());
        let entries = fs::read_dir(&self.dir)?.collect::<io::Result<Vec<_>>>()?;
        let mut files = Vec::from_iter(
            entries.iter().filter_map(|entry| Some((parse_name(entry.file_name().to_str()?)?, entry.path()))),
        );
        // A crash can leave a segment both sealed and open.
        files.sort_by_key(|((_, period), _)| period.is_none());
        let add = |((id, period), path): ((SegmentId, Option<RangeInclusive<Nanos>>), PathBuf)| {
            let segment = match period {
                Some(period) => Some(Segment { period, file_bytes: path.metadata()?.len(), is_sealed: true }),
                None => recover(&path)?.filter(|_| !self.segments.contains_key(&id)),
            };
            let Some(segment) = segment else { return fs::remove_file(path) };
            self.segments.insert(id, segment);
            Ok(())
        };
        Vec::from_iter(files.into_iter().map(add)).into_iter().collect()
    }

    /// Returns the newest segment of a log.
    pub(crate) fn newest(&self, origin: &Origin) -> Option<(&SegmentId, &Segment)> {
        let id = |number| SegmentId { origin: origin.clone(), number };
        self.segments.range(id(0)..=id(u64::MAX)).next_back()
    }

    /// Appends all of the lines, or none.
    pub(crate) fn append(&mut self, origin: &Origin, lines: &Lines) -> io::Result<()> {
        let (start, end) = (*lines.period.start(), *lines.period.end());
        let fits = |segment: &Segment| {
            let is_due = segment.file_bytes >= SEGMENT_BYTES || segment.ends_before_day_of(start);
            let may_grow = !is_due || lines.continues_entry && segment.file_bytes < MAX_SEGMENT_BYTES;
            !segment.is_sealed && segment.end() < start && may_grow
        };
        let empty = Segment { period: start..=end, file_bytes: 0, is_sealed: false };
        let (id, segment) = match self.newest(origin).map(|(id, segment)| (id.clone(), segment.clone())) {
            Some((id, segment)) if fits(&segment) => (id, segment),
            Some((id, _)) => {
                self.seal(&id)?;
                (SegmentId { number: id.number + 1, ..id }, empty)
            }
            None => (SegmentId { origin: origin.clone(), number: 0 }, empty),
        };
        if segment.file_bytes == 0 {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        }
        let mut file =
            OpenOptions::new().append(true).create(true).mode(0o600).open(self.path(&id, &segment))?;
        file.write_all(&lines.bytes).inspect_err(|_| _ = file.set_len(segment.file_bytes))?;
        let (period, file_bytes) =
            (*segment.period.start()..=end, segment.file_bytes + lines.bytes.len() as u64);
        self.segments.insert(id, Segment { period, file_bytes, is_sealed: false });
        Ok(())
    }

    /// Compresses a segment, unless it is sealed or deleted.
    pub(crate) fn seal(&mut self, id: &SegmentId) -> io::Result<()> {
        let Some(open) = self.segments.get(id).filter(|segment| !segment.is_sealed).cloned() else {
            return Ok(());
        };
        let text = match fs::read(self.path(id, &open)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.remove(id),
            result => result?,
        };
        let compressed = zstd::bulk::compress(&text, COMPRESSION_LEVEL)?;
        let sealed = Segment { file_bytes: compressed.len() as u64, is_sealed: true, ..open.clone() };
        let draft = self.dir.join(DRAFT_FILE);
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        file.write_all(&compressed)?;
        file.sync_data()?;
        fs::rename(draft, self.path(id, &sealed))?;
        self.segments.insert(id.clone(), sealed);
        fs::remove_file(self.path(id, &open))
    }

    /// Deletes a segment, and records that its lines have expired.
    pub(crate) fn remove(&mut self, id: &SegmentId) -> io::Result<()> {
        let Some(segment) = self.segments.get(id).cloned() else { return Ok(()) };
        match fs::remove_file(self.path(id, &segment)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => self.segments.remove(id),
        };
        if self.expired_until < Some(segment.end()) {
            self.expired_until = Some(segment.end());
            // On a full disk, deleting the next segment matters more than this record.
            let _ = fs::write(self.dir.join(EXPIRED_FILE), segment.end().to_string());
        }
        Ok(())
    }

    /// Opens a segment as it is now. Returns `None` if it was deleted.
    pub(crate) fn reader(&self, id: &SegmentId) -> io::Result<Option<SegmentReader>> {
        let Some(segment) = self.segments.get(id).cloned() else { return Ok(None) };
        Ok(Some(SegmentReader { file: File::open(self.path(id, &segment))?, segment }))
    }

    fn path(&self, SegmentId { origin, number }: &SegmentId, segment: &Segment) -> PathBuf {
        let Origin { instance, release, process } = origin;
        let name = format!("{}.{}.{number}", instance.unwrap_or_default().0, release.unwrap_or_default().0);
        self.dir.join(match segment.is_sealed {
            true => format!("{name}.{}.{}.{process}.zst", segment.period.start(), segment.end()),
            false => format!("{name}.{process}.log"),
        })
    }
}

/// Reads a segment without the lock of its group.
pub(crate) struct SegmentReader {
    file: File,
    segment: Segment,
}

impl SegmentReader {
    /// Replaces the contents of `text` with the segment's lines.
    pub(crate) fn read_into(self, text: &mut Vec<u8>) -> io::Result<()> {
        text.clear();
        let mut file = self.file.take(self.segment.file_bytes);
        if !self.segment.is_sealed {
            return file.read_to_end(text).map(drop);
        }
        let mut compressed = Vec::new();
        file.read_to_end(&mut compressed)?;
        let size = zstd::zstd_safe::get_frame_content_size(&compressed).ok().flatten().unwrap_or_default();
        // A damaged file can claim any size.
        text.reserve(size.min(4 * MAX_SEGMENT_BYTES) as usize);
        zstd::bulk::Decompressor::new()?.decompress_to_buffer(&compressed, text).map(drop)
    }
}

/// Returns the segment that a file holds, and its period if it is sealed.
fn parse_name(name: &str) -> Option<(SegmentId, Option<RangeInclusive<Nanos>>)> {
    let (mut rest, extension) = name.rsplit_once('.')?;
    let mut next_number = || {
        let number;
        (number, rest) = rest.split_once('.')?;
        number.parse::<u64>().ok()
    };
    let (instance, release, number) = (next_number()?, next_number()?, next_number()?);
    let period = match extension {
        "zst" => Some(next_number()?..=next_number()?),
        "log" => None,
        _ => return None,
    };
    let (instance, release) =
        ((instance > 0).then_some(InstanceId(instance)), (release > 0).then_some(ReleaseId(release)));
    Some((SegmentId { origin: Origin { instance, release, process: rest.to_owned() }, number }, period))
}

/// Finds the period of an open segment, and cuts off an unfinished last line. Returns `None` if it has no line.
fn recover(path: &Path) -> io::Result<Option<Segment>> {
    let text = fs::read(path)?;
    let length = memchr::memrchr(b'\n', &text).map_or(0, |end| end + 1);
    if length < text.len() {
        OpenOptions::new().write(true).open(path)?.set_len(length as u64)?;
    }
    let times =
        || text[..length].split(|byte| *byte == b'\n').filter_map(StoredLine::parse).map(|line| line.at);
    let period = times().next().zip(times().next_back()).map(|(start, end)| start..=end);
    Ok(period.map(|period| Segment { period, file_bytes: length as u64, is_sealed: false }))
}
