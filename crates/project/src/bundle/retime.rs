//! Changes the modification time of all entries in a tar stream.

use std::io::{self, Cursor, Read};

use tar::Header;

const BLOCK_BYTES: u64 = 512;

/// A reader that sets the mtime of every entry in a tar archive. The archive's length does not change.
pub(super) struct Retimed<R> {
    archive: R,
    mtime: u64,
    header: Cursor<Vec<u8>>,
    /// Unread bytes between the current header and the next.
    content_bytes: u64,
}

impl<R: Read> Retimed<R> {
    pub(super) fn new(archive: R, mtime: u64) -> Self {
        Self { archive, mtime, header: Cursor::default(), content_bytes: 0 }
    }

    fn read_header(&mut self) -> io::Result<()> {
        self.header.set_position(0);
        let block = self.header.get_mut();
        block.clear();
        if self.archive.by_ref().take(BLOCK_BYTES).read_to_end(block)? as u64 != BLOCK_BYTES {
            return Ok(());
        }
        let mut header = Header::from_byte_slice(block).clone();
        // Leave the end-of-archive blocks unchanged. They have no valid size field.
        let Ok(size) = header.entry_size() else { return Ok(()) };
        self.content_bytes = size.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(u64::MAX);
        if !header.entry_type().is_gnu_longname() && !header.entry_type().is_gnu_longlink() {
            header.set_mtime(self.mtime);
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
        Ok(())
    }
}

impl<R: Read> Read for Retimed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.header.position() == self.header.get_ref().len() as u64 {
            if self.content_bytes > 0 {
                let length = self.archive.by_ref().take(self.content_bytes).read(buffer)?;
                self.content_bytes -= length as u64;
                return Ok(length);
            }
            self.read_header()?;
        }
        self.header.read(buffer)
    }
}
