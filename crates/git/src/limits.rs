//! The limits of a push, as docs/push.md states them.
//!
//! For scale: the Linux kernel's tree has about 100,000 entries, 1.5 GB and 11 levels.

use temps_core::text;

/// Objects that one push or fetch brings, compressed, in bytes.
pub(crate) const PACK_MAX: u64 = 4 << 30;
/// The files of one commit together, in bytes.
pub(crate) const BYTES_MAX: u64 = 8 << 30;
/// Files, links and directories of one commit.
pub(crate) const ENTRIES_MAX: u64 = 1_000_000;
/// Levels of directories.
pub(crate) const DEPTH_MAX: usize = 128;
/// One path, in bytes: Linux opens no longer one.
pub(crate) const PATH_MAX: usize = 4_096;
/// Pushes to one project that a node handles at a time.
pub(crate) const PUSHES_MAX: usize = 32;
/// Free space that pushes leave on the disk of the log, in bytes.
pub(crate) const RESERVE: u64 = 256 << 20;
/// CPU time of the hook, in seconds.
pub(crate) const CPU_MAX: u64 = 600;
/// What an entry takes on a disk beside its content, in bytes.
const BLOCK: u64 = 4_096;

/// The size of a tree, counted entry by entry: a few kilobytes of nested trees can name billions of files.
#[derive(Debug, Default)]
pub(crate) struct TreeSize {
    entries: u64,
    bytes: u64,
}

impl TreeSize {
    /// Counts an entry. The error names the limit that the tree exceeds.
    pub(crate) fn add(&mut self, path: &[u8], bytes: u64) -> Result<(), String> {
        self.entries += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        if self.entries > ENTRIES_MAX {
            Err(format!("more than {ENTRIES_MAX} files and directories"))
        } else if self.bytes > BYTES_MAX {
            Err(format!("more than {} of files", text::bytes(BYTES_MAX)))
        } else if path.len() > PATH_MAX {
            Err(format!("a path of more than {PATH_MAX} bytes"))
        } else if path.split(|byte| *byte == b'/').count() > DEPTH_MAX {
            Err(format!("more than {DEPTH_MAX} levels of directories"))
        } else {
            Ok(())
        }
    }

    /// The most disk space that the tree takes, in bytes. Windows line endings can double a file.
    pub(crate) fn on_disk(&self) -> u64 {
        2 * self.bytes + self.entries * BLOCK
    }
}

/// Free space in a directory, in bytes.
pub(crate) fn free_space(directory: &std::path::Path) -> Option<u64> {
    let found = nix::sys::statvfs::statvfs(directory).ok()?;
    Some(found.blocks_available().saturating_mul(found.fragment_size()))
}

#[cfg(test)]
mod tests {
    use super::{BYTES_MAX, DEPTH_MAX, ENTRIES_MAX, TreeSize};

    #[test]
    fn a_tree_is_refused_just_past_each_limit() {
        let mut many = TreeSize { entries: ENTRIES_MAX - 1, bytes: 0 };
        assert_eq!(many.add(b"a", 1), Ok(()));
        assert!(many.add(b"b", 1).unwrap_err().contains("1000000 files"));
        let mut large = TreeSize::default();
        assert_eq!(large.add(b"a", BYTES_MAX), Ok(()));
        assert!(large.add(b"b", 1).unwrap_err().contains("of files"));
        let path = |levels| vec!["d"; levels].join("/");
        assert_eq!(TreeSize::default().add(path(DEPTH_MAX).as_bytes(), 0), Ok(()));
        assert!(TreeSize::default().add(path(DEPTH_MAX + 1).as_bytes(), 0).unwrap_err().contains("levels"));
    }
}
