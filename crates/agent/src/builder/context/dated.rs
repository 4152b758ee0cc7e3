//! An archive whose entries have another date than the one that was packed, and whose Dockerfile names no program that reads it.
//!
//! What is packed has a date made of its content, the same for the same content. Web servers would tell it, and
//! browsers would take it for that of a page that seldom changes. An engine knows a step again whatever its
//! files are dated. Where an entry has further heads that tell a date of their own, that stands.

use std::io::{self, Read};

use tar::{EntryType, Header};

/// The size of a head, and what contents are filled up to, in bytes.
const BLOCK: usize = 512;
/// Where a head says that more of a sparse file's map follows, and where that says it.
const MORE: (usize, usize) = (482, 504);

/// The most that is held in memory for one entry, in bytes.
const HEAD_MAX: usize = 4 << 20;
/// The largest Dockerfile that is changed, in bytes.
const DOCKERFILE_MAX: u64 = 1 << 20;

/// Reads an archive and gives its entries a date.
pub(super) struct Dated<R> {
    from: R,
    /// Unix seconds.
    date: u64,
    /// What was read of a head and not given yet.
    head: Vec<u8>,
    /// So much content is left before the next head, in bytes.
    content: u64,
    /// The name of a file in which `# syntax=` becomes a comment.
    plain: Option<String>,
    /// The end of the archive was read, or something that is none.
    is_over: bool,
}

impl<R: Read> Dated<R> {
    pub(super) fn new(from: R, date: u64, plain: Option<String>) -> Self {
        Self { from, date, plain, head: Vec::new(), content: 0, is_over: false }
    }

    fn next_head(&mut self) -> io::Result<()> {
        let mut block = [0; BLOCK];
        if !self.fill(&mut block)? || block.iter().all(|b| *b == 0) {
            self.is_over = true;
            return Ok(());
        }
        let mut header = Header::new_old();
        header.as_mut_bytes().copy_from_slice(&block);
        header.set_cksum();
        let is_head = header.cksum().ok() == Header::from_byte_slice(&block).cksum().ok();
        let Some(size) = header.entry_size().ok().filter(|_| is_head) else {
            // What is no head, the engine refuses in its own words.
            self.is_over = true;
            return Ok(());
        };
        header.set_mtime(self.date);
        header.set_cksum();
        self.head.splice(..BLOCK, header.as_bytes().iter().copied());
        let kind = header.entry_type();
        self.content = if has_content(kind) {
            size.checked_next_multiple_of(BLOCK as u64).unwrap_or(u64::MAX)
        } else {
            0
        };
        let path = header.path().ok().map(|path| path.to_string_lossy().trim_start_matches("./").to_owned());
        if self.plain.is_some() && path == self.plain && self.content <= DOCKERFILE_MAX {
            let before = self.head.len();
            self.from.by_ref().take(self.content).read_to_end(&mut self.head)?;
            without_syntax(&mut self.head[before..]);
            self.content = 0;
        }
        let mut more = kind == EntryType::GNUSparse && block[MORE.0] != 0;
        while more {
            if self.head.len() > HEAD_MAX {
                return Err(io::Error::other("the map of a sparse file is too long"));
            }
            more = self.fill(&mut block)? && block[MORE.1] != 0;
        }
        Ok(())
    }

    /// Reads a block of a head; false where the archive ends before.
    fn fill(&mut self, block: &mut [u8; BLOCK]) -> io::Result<bool> {
        let before = self.head.len();
        self.from.by_ref().take(BLOCK as u64).read_to_end(&mut self.head)?;
        let read = &self.head[before..];
        block[..read.len()].copy_from_slice(read);
        Ok(read.len() == BLOCK)
    }
}

/// Blanks the name of the program that is to read a Dockerfile, which is in one of its first lines.
fn without_syntax(dockerfile: &mut [u8]) {
    for line in dockerfile.split_mut(|byte| *byte == b'\n') {
        let text = String::from_utf8_lossy(line).into_owned();
        let Some(comment) = text.trim_start_matches('\u{feff}').trim().strip_prefix('#') else { return };
        let Some((key, _)) = comment.split_once('=') else { return };
        if key.trim().eq_ignore_ascii_case("syntax") {
            let begin = line.iter().position(|byte| *byte == b'#').map_or(0, |at| at + 1);
            line[begin..].fill(b' ');
            return;
        }
    }
}

/// Others are a head alone, whatever size it says.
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

impl<R: Read> Read for Dated<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.head.is_empty() && self.content == 0 && !self.is_over {
            self.next_head()?;
        }
        if !self.head.is_empty() {
            let n = self.head.len().min(into.len());
            into[..n].copy_from_slice(&self.head[..n]);
            self.head.drain(..n);
            return Ok(n);
        }
        if self.is_over {
            return self.from.read(into);
        }
        let most = usize::try_from(self.content).unwrap_or(usize::MAX).min(into.len());
        let n = self.from.read(&mut into[..most])?;
        self.content -= n as u64;
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use tar::{Archive, Builder, Header};

    use super::Dated;

    fn dated(bytes: &[u8]) -> Vec<u8> {
        let mut all = Vec::new();
        Dated::new(bytes, 2_000, None).read_to_end(&mut all).expect("read");
        all
    }

    #[test]
    fn only_dates_change() {
        let mut builder = Builder::new(Vec::new());
        let long = format!("deep/{}", "x".repeat(150));
        for (name, content) in
            [("empty", String::new()), ("page", "a".repeat(5_000)), (&long, "b".repeat(512))]
        {
            let mut header = Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(1_000_000);
            builder.append_data(&mut header, name, content.as_bytes()).expect("appended");
        }
        let bytes = builder.into_inner().expect("finished");
        let now = dated(&bytes);
        assert_eq!(now.len(), bytes.len());
        let entries = |bytes: &[u8]| -> Vec<_> {
            let mut archive = Archive::new(bytes);
            let told = archive.entries().expect("an archive").map(|entry| {
                let mut entry = entry.expect("an entry");
                let mut content = String::new();
                entry.read_to_string(&mut content).expect("text");
                let name = entry.path().expect("a name").to_string_lossy().into_owned();
                (entry.header().mtime().expect("a date"), (name, content))
            });
            told.collect()
        };
        let (before, after) = (entries(&bytes), entries(&now));
        assert_eq!(after.len(), 3);
        assert!(after.iter().all(|(date, _)| *date == 2_000));
        assert!(before.into_iter().map(|(_, rest)| rest).eq(after.into_iter().map(|(_, rest)| rest)));
    }

    #[test]
    fn a_dockerfile_names_no_program_that_reads_it() {
        for (before, blanked) in [
            ("# syntax=docker/dockerfile:1\nFROM a\n", " syntax=docker/dockerfile:1"),
            ("# escape=`\n#syntax = x\nFROM a\n", "syntax = x"),
            ("FROM a\n# syntax=x\n", ""),
        ] {
            let after = before.replace(blanked, &" ".repeat(blanked.len()));
            let mut builder = Builder::new(Vec::new());
            for name in ["app/Dockerfile", "other"] {
                let mut header = Header::new_gnu();
                header.set_size(before.len() as u64);
                header.set_mode(0o644);
                builder.append_data(&mut header, name, before.as_bytes()).expect("appended");
            }
            let bytes = builder.into_inner().expect("finished");
            let mut all = Vec::new();
            let dockerfile = Some("app/Dockerfile".to_owned());
            Dated::new(&*bytes, 1, dockerfile).read_to_end(&mut all).expect("read");
            let contents = Archive::new(&*all)
                .entries()
                .expect("an archive")
                .map(|entry| {
                    let mut content = String::new();
                    entry.expect("an entry").read_to_string(&mut content).expect("text");
                    content
                })
                .collect::<Vec<_>>();
            assert_eq!(contents, [after.as_str(), before]);
        }
    }

    #[test]
    fn what_is_no_archive_stays_as_it_is() {
        for bytes in [&b""[..], b"short", &[7; 2_000], &[0; 1_024]] {
            assert_eq!(dated(bytes), bytes);
        }
    }
}
