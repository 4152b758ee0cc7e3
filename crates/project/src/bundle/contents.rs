//! Reads a file as it is packed.

use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use crate::Directory;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineEndings {
    Unchanged,
    /// CRLF is replaced with LF.
    Lf,
}

/// Returns a file's contents, and its current size on disk, which the contents do not exceed.
pub(super) fn open(root: &Directory, path: &Path, endings: LineEndings) -> io::Result<(Box<dyn Read>, u64)> {
    let file = root.open(path)?;
    let size = file.metadata()?.len();
    Ok(match endings {
        LineEndings::Unchanged => (Box::new(file), size),
        LineEndings::Lf => (Box::new(LfReader(BufReader::new(file))), size),
    })
}

/// Returns whether the file starts with `prefix`. An unreadable file does not; packing reports it later.
pub(super) fn starts_with(root: &Directory, path: &Path, prefix: &[u8]) -> bool {
    let mut start = vec![0; prefix.len()];
    root.open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == prefix
}

/// Drops each CR that precedes an LF.
struct LfReader<R>(R);

impl<R: BufRead> Read for LfReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let input = self.0.fill_buf()?;
        let input = &input[..input.len().min(buffer.len())];
        if input.first() == Some(&b'\r') {
            self.0.consume(1);
            let is_crlf = self.0.fill_buf()?.first() == Some(&b'\n');
            self.0.consume(usize::from(is_crlf));
            buffer[0] = if is_crlf { b'\n' } else { b'\r' };
            return Ok(1);
        }
        let length = input.iter().position(|byte| *byte == b'\r').unwrap_or(input.len());
        buffer[..length].copy_from_slice(&input[..length]);
        self.0.consume(length);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use super::LfReader;

    #[test]
    fn converts_crlf_across_buffer_boundaries() {
        for capacity in 1..8 {
            let mut output = String::new();
            let input = BufReader::with_capacity(capacity, &b"a\r\n\r\nbc\rd\r\r\n\n\r"[..]);
            LfReader(input).read_to_string(&mut output).unwrap();
            assert_eq!(output, "a\n\nbc\rd\r\n\n\r");
        }
    }
}
