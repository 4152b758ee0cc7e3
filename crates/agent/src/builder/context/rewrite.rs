//! Rewrites a tar stream: replaces each entry's mtime and applies the changes to the Dockerfile.
//!
//! Packed files have an mtime derived from their content, so that packing is reproducible. A web server would
//! send that mtime as `Last-Modified`, and browsers would then cache the page for too long. The engine's
//! build cache ignores mtimes, so rewriting them is safe. Mtimes in extended headers are left unchanged.

use std::io::{self, Read};

use tar::{Builder, EntryType, Header};

use super::DockerfileEdit;

/// Tar block size in bytes. A header is one block, and contents are padded to whole blocks.
const BLOCK_BYTES: usize = 512;
/// Offsets of the "another sparse map block follows" flag in a header block and in an extension block.
const SPARSE_FLAG_OFFSETS: (usize, usize) = (482, 504);

/// Maximum number of header bytes buffered for one entry.
const MAX_HEADER_BYTES: usize = 4 << 20;
/// Maximum size of a Dockerfile that can be rewritten.
const MAX_DOCKERFILE_BYTES: u64 = 1 << 20;

/// Reader that sets the mtime of every entry in a tar stream.
pub(super) struct TarRewriter<R> {
    inner: R,
    /// Unix seconds.
    mtime: u64,
    /// Header bytes that have been read but not yet returned.
    pending_bytes: Vec<u8>,
    /// Content bytes remaining before the next header.
    remaining_bytes: u64,
    edit: DockerfileEdit,
    /// Set at the end of the archive or on invalid data. The remaining bytes pass through unchanged.
    passthrough: bool,
}

impl<R: Read> TarRewriter<R> {
    pub(super) fn new(inner: R, mtime: u64, edit: DockerfileEdit) -> Self {
        Self { inner, mtime, edit, pending_bytes: Vec::new(), remaining_bytes: 0, passthrough: false }
    }

    fn read_next_header(&mut self) -> io::Result<()> {
        let mut block = [0; BLOCK_BYTES];
        if !self.read_block(&mut block)? || block.iter().all(|b| *b == 0) {
            return self.finish();
        }
        let mut header = Header::new_old();
        header.as_mut_bytes().copy_from_slice(&block);
        header.set_cksum();
        let checksum_ok = header.cksum().ok() == Header::from_byte_slice(&block).cksum().ok();
        let Some(size) = header.entry_size().ok().filter(|_| checksum_ok) else {
            // Pass an invalid header through, so that the engine reports the error.
            return self.finish();
        };
        header.set_mtime(self.mtime);
        header.set_cksum();
        self.pending_bytes.splice(..BLOCK_BYTES, header.as_bytes().iter().copied());
        let kind = header.entry_type();
        self.remaining_bytes = if has_content(kind) {
            size.checked_next_multiple_of(BLOCK_BYTES as u64).unwrap_or(u64::MAX)
        } else {
            0
        };
        let path = header.path().ok().map(|path| path.to_string_lossy().trim_start_matches("./").to_owned());
        if self.edit.strip_syntax
            && path.as_ref() == Some(&self.edit.path)
            && self.remaining_bytes <= MAX_DOCKERFILE_BYTES
        {
            let start = self.pending_bytes.len();
            self.inner.by_ref().take(self.remaining_bytes).read_to_end(&mut self.pending_bytes)?;
            strip_syntax_directive(&mut self.pending_bytes[start..]);
            self.remaining_bytes = 0;
        }
        let mut is_extended = kind == EntryType::GNUSparse && block[SPARSE_FLAG_OFFSETS.0] != 0;
        while is_extended {
            if self.pending_bytes.len() > MAX_HEADER_BYTES {
                return Err(io::Error::other("the sparse file map is too long"));
            }
            is_extended = self.read_block(&mut block)? && block[SPARSE_FLAG_OFFSETS.1] != 0;
        }
        Ok(())
    }

    /// Ends the rewriting. The Dockerfile's replacement becomes the last entry, which overwrites the original.
    fn finish(&mut self) -> io::Result<()> {
        self.passthrough = true;
        let Some(mut text) = self.edit.replacement.take().map(String::into_bytes) else { return Ok(()) };
        if self.pending_bytes.iter().any(|byte| *byte != 0) {
            return Err(io::Error::other("an entry has an invalid header"));
        }
        if self.edit.strip_syntax {
            strip_syntax_directive(&mut text);
        }
        let mut header = Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.mtime);
        let mut builder = Builder::new(Vec::new());
        builder.append_data(&mut header, &self.edit.path, text.as_slice())?;
        self.pending_bytes = builder.into_inner()?;
        Ok(())
    }

    /// Reads one header block. Returns `false` if the archive ends first.
    fn read_block(&mut self, block: &mut [u8; BLOCK_BYTES]) -> io::Result<bool> {
        let start = self.pending_bytes.len();
        self.inner.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut self.pending_bytes)?;
        let bytes = &self.pending_bytes[start..];
        block[..bytes.len()].copy_from_slice(bytes);
        Ok(bytes.len() == BLOCK_BYTES)
    }
}

/// Blanks the `# syntax=` parser directive, which must be in the Dockerfile's leading lines.
fn strip_syntax_directive(dockerfile: &mut [u8]) {
    for line in dockerfile.split_mut(|byte| *byte == b'\n') {
        let text = String::from_utf8_lossy(line).into_owned();
        let Some(comment) = text.trim_start_matches('\u{feff}').trim().strip_prefix('#') else { return };
        let Some((key, _)) = comment.split_once('=') else { return };
        if key.trim().eq_ignore_ascii_case("syntax") {
            let start = line.iter().position(|byte| *byte == b'#').map_or(0, |index| index + 1);
            line[start..].fill(b' ');
            return;
        }
    }
}

/// Whether tar entries of this type have content. Other types consist of a header only, regardless of their
/// size field.
fn has_content(kind: EntryType) -> bool {
    !matches!(
        kind,
        EntryType::Link
            | EntryType::Symlink
            | EntryType::Char
            | EntryType::Block
            | EntryType::Directory
            | EntryType::Fifo
    )
}

impl<R: Read> Read for TarRewriter<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.pending_bytes.is_empty() && self.remaining_bytes == 0 && !self.passthrough {
            self.read_next_header()?;
        }
        if !self.pending_bytes.is_empty() {
            let n = self.pending_bytes.len().min(buf.len());
            buf[..n].copy_from_slice(&self.pending_bytes[..n]);
            self.pending_bytes.drain(..n);
            return Ok(n);
        }
        if self.passthrough {
            return self.inner.read(buf);
        }
        let max_read_bytes = usize::try_from(self.remaining_bytes).unwrap_or(usize::MAX).min(buf.len());
        let n = self.inner.read(&mut buf[..max_read_bytes])?;
        self.remaining_bytes -= n as u64;
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use tar::{Archive, Builder, Header};

    use super::{DockerfileEdit, TarRewriter};

    fn rewrite(bytes: &[u8]) -> Vec<u8> {
        let mut output = Vec::new();
        TarRewriter::new(bytes, 2_000, DockerfileEdit::default()).read_to_end(&mut output).expect("read");
        output
    }

    #[test]
    fn changes_only_mtimes() {
        let mut builder = Builder::new(Vec::new());
        let long_name = format!("deep/{}", "x".repeat(150));
        for (name, content) in
            [("empty", String::new()), ("page", "a".repeat(5_000)), (&long_name, "b".repeat(512))]
        {
            let mut header = Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(1_000_000);
            builder.append_data(&mut header, name, content.as_bytes()).expect("append entry");
        }
        let bytes = builder.into_inner().expect("finish archive");
        let rewritten = rewrite(&bytes);
        assert_eq!(rewritten.len(), bytes.len());
        let read_entries = |bytes: &[u8]| -> Vec<_> {
            let mut archive = Archive::new(bytes);
            let entries = archive.entries().expect("valid archive").map(|entry| {
                let mut entry = entry.expect("valid entry");
                let mut content = String::new();
                entry.read_to_string(&mut content).expect("UTF-8 content");
                let name = entry.path().expect("valid path").to_string_lossy().into_owned();
                (entry.header().mtime().expect("valid mtime"), (name, content))
            });
            entries.collect()
        };
        let (before, after) = (read_entries(&bytes), read_entries(&rewritten));
        assert_eq!(after.len(), 3);
        assert!(after.iter().all(|(mtime, _)| *mtime == 2_000));
        assert!(before.into_iter().map(|(_, rest)| rest).eq(after.into_iter().map(|(_, rest)| rest)));
    }

    #[test]
    fn strips_syntax_directive_from_dockerfile() {
        for (original, directive) in [
            ("# syntax=docker/dockerfile:1\nFROM a\n", " syntax=docker/dockerfile:1"),
            ("# escape=`\n#syntax = x\nFROM a\n", "syntax = x"),
            ("FROM a\n# syntax=x\n", ""),
        ] {
            let expected = original.replace(directive, &" ".repeat(directive.len()));
            let mut builder = Builder::new(Vec::new());
            for name in ["app/Dockerfile", "other"] {
                let mut header = Header::new_gnu();
                header.set_size(original.len() as u64);
                header.set_mode(0o644);
                builder.append_data(&mut header, name, original.as_bytes()).expect("append entry");
            }
            let bytes = builder.into_inner().expect("finish archive");
            let mut output = Vec::new();
            let edit =
                DockerfileEdit { path: "app/Dockerfile".to_owned(), replacement: None, strip_syntax: true };
            TarRewriter::new(&*bytes, 1, edit).read_to_end(&mut output).expect("read");
            let contents = Archive::new(&*output)
                .entries()
                .expect("valid archive")
                .map(|entry| {
                    let mut content = String::new();
                    entry.expect("valid entry").read_to_string(&mut content).expect("UTF-8 content");
                    content
                })
                .collect::<Vec<_>>();
            assert_eq!(contents, [expected.as_str(), original]);
        }
    }

    #[test]
    fn replacement_is_the_last_entry_or_the_archive_fails() {
        let mut builder = Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_size(6);
        builder.append_data(&mut header, "Dockerfile", &b"FROM a"[..]).expect("append entry");
        let bytes = builder.into_inner().expect("finish archive");
        let replace = |bytes: &[u8]| {
            let replacement = Some("#syntax=x\nFROM b".to_owned());
            let edit = DockerfileEdit { path: "Dockerfile".to_owned(), replacement, strip_syntax: true };
            let mut output = Vec::new();
            TarRewriter::new(bytes, 1, edit).read_to_end(&mut output).map(|_| output)
        };
        // An archive may lack its two final blocks.
        for bytes in [&bytes[..], &bytes[..1_024]] {
            let output = replace(bytes).expect("read");
            let mut archive = Archive::new(&*output);
            let entries = archive.entries().expect("valid archive").map(|entry| entry.expect("valid entry"));
            let files = entries.map(|entry| {
                assert_eq!(&*entry.path_bytes(), b"Dockerfile");
                std::io::read_to_string(entry).expect("UTF-8 content")
            });
            assert_eq!(Vec::from_iter(files), ["FROM a", "#        \nFROM b"]);
        }
        assert!(replace(&[&bytes[..1_024], &[7; 512]].concat()).is_err());
    }

    #[test]
    fn passes_invalid_archives_through() {
        for bytes in [&b""[..], b"short", &[7; 2_000], &[0; 1_024]] {
            assert_eq!(rewrite(bytes), bytes);
        }
    }
}
