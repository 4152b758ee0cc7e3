//! Reads a log while it is being written and rotated.
//!
//! Streams do all file work on the blocking pool, because finding the last lines can mean scanning the whole
//! log. They hold no thread while they wait for new lines or for their consumer.

use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::Stream;
use temps_core::model::Millis;

use super::{LOG_FILES, LogLine};
use crate::supervise::EXIT_FILE;

const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Interval at which a followed log is polled for new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Lines of a log tail are truncated to this length.
pub(crate) const MAX_TAIL_LINE_BYTES: usize = 400;

/// When to stop reading a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Stop at the current end of the log.
    Now,
    /// Follow the log until its instance exits or is removed.
    Exited,
}

/// Where to begin reading a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// This many lines before the end.
    Tail(usize),
    /// At this time or somewhat earlier.
    Time(Millis),
}

/// Streams the last `tail` lines of the log in `dir`, then follows new lines as `until` specifies. A notice stands in
/// for lines that are rotated out before they can be read.
pub fn lines(dir: PathBuf, tail: usize, until: Until) -> impl Stream<Item = io::Result<LogLine>> + Send {
    lines_with_fallback(dir, None, Start::Tail(tail), until)
}

/// Like [`lines`], but falls back to `retained_dir`, which holds the log after its instance is removed.
pub(crate) fn lines_with_fallback(
    dir: PathBuf,
    retained_dir: Option<PathBuf>,
    start: Start,
    until: Until,
) -> impl Stream<Item = io::Result<LogLine>> + Send {
    let reader = LogReader { dir, retained_dir, start, until, cursor: None, pending_lines: VecDeque::new() };
    futures_util::stream::try_unfold(reader, LogReader::next)
}

/// Returns the last `n` lines of the log in `dir` as printable text.
#[must_use]
pub fn last_lines(dir: &Path, n: usize) -> Vec<String> {
    let mut queue = VecDeque::new();
    let mut read = || -> io::Result<()> {
        let Some(mut cursor) = Cursor::open(dir, Start::Tail(n))? else { return Ok(()) };
        while let ReadOutcome::Read | ReadOutcome::Switched = cursor.step(dir, &mut queue)? {
            // Keep only the last `n` lines. More may have been written since the start position was chosen.
            while queue.len() > n {
                queue.pop_front();
            }
        }
        Ok(())
    };
    let failure = read().err().map(read_failure_line);
    queue.iter().map(|line| to_text(&line.bytes)).chain(failure).collect()
}

struct LogReader {
    dir: PathBuf,
    /// The directory that the log moves to when `dir` is removed.
    retained_dir: Option<PathBuf>,
    start: Start,
    until: Until,
    cursor: Option<Cursor>,
    pending_lines: VecDeque<LogLine>,
}

enum Progress {
    Advanced,
    CaughtUp,
    Finished,
}

impl LogReader {
    async fn next(mut self) -> io::Result<Option<(LogLine, Self)>> {
        loop {
            if let Some(line) = self.pending_lines.pop_front() {
                return Ok(Some((line, self)));
            }
            let progress;
            (progress, self) = tokio::task::spawn_blocking(move || (self.read_block(), self)).await?;
            match progress? {
                Progress::Advanced => {}
                Progress::CaughtUp => tokio::time::sleep(POLL_INTERVAL).await,
                Progress::Finished => return Ok(None),
            }
        }
    }

    fn read_block(&mut self) -> io::Result<Progress> {
        // Check for an exit before reading, so that the final read cannot miss any lines.
        let is_final_read = self.until == Until::Now || has_exited(&self.dir);
        if self.cursor.is_none() {
            self.cursor = Cursor::open(&self.dir, self.start)?;
        }
        let step = match self.cursor.as_mut() {
            Some(cursor) => cursor.step(&self.dir, &mut self.pending_lines)?,
            None => ReadOutcome::Idle,
        };
        Ok(match step {
            ReadOutcome::Read | ReadOutcome::Switched => Progress::Advanced,
            ReadOutcome::Idle if self.switch_to_retained_dir() => Progress::Advanced,
            ReadOutcome::Idle if is_final_read => Progress::Finished,
            ReadOutcome::Idle => {
                // A log that appears later is read from its beginning.
                self.start = Start::Time(0);
                Progress::CaughtUp
            }
        })
    }

    /// Switches to the directory that the log has moved to. Returns `false` if the log has not moved.
    fn switch_to_retained_dir(&mut self) -> bool {
        let Some(retained_dir) =
            self.retained_dir.take_if(|retained_dir| !self.dir.exists() && retained_dir.exists())
        else {
            return false;
        };
        self.dir = retained_dir;
        self.until = Until::Now;
        true
    }
}

fn has_exited(dir: &Path) -> bool {
    dir.join(EXIT_FILE).exists() || !dir.exists()
}

enum ReadOutcome {
    Read,
    /// The cursor is switching to the next log file.
    Switched,
    /// No more data is available yet.
    Idle,
}

/// A read position in a log.
struct Cursor {
    file: File,
    inode: u64,
    buf: BytesMut,
    /// Whether the log was rotated, which means that no more lines will be written to this file.
    is_rotated: bool,
    /// The time of the last line that was read.
    latest: Millis,
}

impl Cursor {
    /// Returns `None` if there is no log.
    fn open(dir: &Path, mut start: Start) -> io::Result<Option<Self>> {
        let mut oldest_cursor = None;
        for name in LOG_FILES {
            let Some(mut file) = open_if_exists(&dir.join(name))? else { continue };
            let (offset, is_found) = match &mut start {
                Start::Tail(remaining_lines) => {
                    let (offset, line_count) = find_tail_start(&mut file, *remaining_lines)?;
                    *remaining_lines -= line_count.min(*remaining_lines);
                    (offset, *remaining_lines == 0)
                }
                Start::Time(time) => {
                    find_line_before(&mut file, *time)?.map_or((0, false), |offset| (offset, true))
                }
            };
            file.seek(SeekFrom::Start(offset))?;
            oldest_cursor = Some(Self::from_file(file, 0)?);
            if is_found {
                break;
            }
        }
        Ok(oldest_cursor)
    }

    fn from_file(file: File, latest: Millis) -> io::Result<Self> {
        let inode = file.metadata()?.ino();
        Ok(Self { file, inode, buf: BytesMut::new(), is_rotated: false, latest })
    }

    fn step(&mut self, dir: &Path, queue: &mut VecDeque<LogLine>) -> io::Result<ReadOutcome> {
        let mut block = vec![0; READ_BUFFER_BYTES];
        let n = self.file.read(&mut block)?;
        if n > 0 {
            self.buf.extend_from_slice(&block[..n]);
            self.decode_lines(queue);
            return Ok(ReadOutcome::Read);
        }
        let Some((newer_file, is_next)) = self.next_file(dir)? else { return Ok(ReadOutcome::Idle) };
        if !self.is_rotated {
            // Read this file once more: lines may have been written between the last read and the rotation.
            self.is_rotated = true;
            return Ok(ReadOutcome::Switched);
        }
        queue.extend((!is_next).then(|| LogLine::gap(self.latest)));
        *self = Self::from_file(newer_file, self.latest)?;
        Ok(ReadOutcome::Switched)
    }

    fn decode_lines(&mut self, queue: &mut VecDeque<LogLine>) {
        let Some(last_newline) = self.buf.iter().rposition(|b| *b == b'\n') else { return };
        let mut complete_lines: Bytes = self.buf.split_to(last_newline + 1).freeze();
        while let Some(end) = complete_lines.iter().position(|b| *b == b'\n') {
            let line = complete_lines.split_to(end + 1);
            queue.extend(LogLine::decode(&line.slice(..end)));
        }
        self.latest = queue.back().map_or(self.latest, |line| line.at);
    }

    /// Opens the next newer file, if there is one. Also returns whether it is known to follow the current file.
    fn next_file(&self, dir: &Path) -> io::Result<Option<(File, bool)>> {
        let mut newer_file = None;
        for name in LOG_FILES {
            let Some(file) = open_if_exists(&dir.join(name))? else { continue };
            if file.metadata()?.ino() == self.inode {
                return Ok(newer_file.map(|file| (file, true)));
            }
            newer_file = Some(file);
        }
        // The current file was rotated out, so continue with the oldest remaining file.
        Ok(newer_file.map(|file| (file, false)))
    }
}

fn open_if_exists(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the offset at which the last `count` lines begin, and the number of lines found (at most `count`).
fn find_tail_start(file: &mut File, count: usize) -> io::Result<(u64, usize)> {
    let mut offset = file.seek(SeekFrom::End(0))?;
    if count == 0 {
        return Ok((offset, 0));
    }
    let mut newline_count = 0;
    let mut block = vec![0; READ_BUFFER_BYTES];
    while offset > 0 {
        let size = READ_BUFFER_BYTES.min(usize::try_from(offset).unwrap_or(READ_BUFFER_BYTES));
        offset -= size as u64;
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut block[..size])?;
        for (index, _) in block[..size].iter().enumerate().rev().filter(|(_, b)| **b == b'\n') {
            if newline_count == count {
                return Ok((offset + index as u64 + 1, count));
            }
            newline_count += 1;
        }
    }
    Ok((0, newline_count))
}

/// Returns the offset of a line that is older than `time`, not far before the newer ones. It checks one line of each
/// block, from the end of the file.
fn find_line_before(file: &mut File, time: Millis) -> io::Result<Option<u64>> {
    let length = file.seek(SeekFrom::End(0))?;
    for offset in
        (0..length.div_ceil(READ_BUFFER_BYTES as u64)).rev().map(|block| block * READ_BUFFER_BYTES as u64)
    {
        file.seek(SeekFrom::Start(offset))?;
        let (mut reader, mut line) = (BufReader::new(&mut *file), Vec::new());
        let skipped = if offset == 0 { 0 } else { reader.skip_until(b'\n')? };
        reader.read_until(b'\n', &mut line)?;
        if LogLine::decode(&line.into()).is_some_and(|line| line.at < time) {
            return Ok(Some(offset + skipped as u64));
        }
    }
    Ok(None)
}

/// Strips control characters and escape sequences. The text stays whole, because a truncated secret could not be
/// masked.
pub(crate) fn to_text(bytes: &[u8]) -> String {
    temps_core::text::escape::to_printable(bytes, usize::MAX)
}

/// Strips control characters and escape sequences, and truncates the text to [`MAX_TAIL_LINE_BYTES`].
pub(crate) fn to_printable(bytes: &[u8]) -> String {
    temps_core::text::escape::to_printable(bytes, MAX_TAIL_LINE_BYTES)
}

/// Returns the line to append to a log tail if reading the log failed.
pub(crate) fn read_failure_line(reason: impl Display) -> String {
    to_printable(format!("temps: cannot read the log: {reason}").as_bytes())
}
