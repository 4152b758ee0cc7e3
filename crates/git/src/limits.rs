//! Push limits, as documented in docs/reference/git.md.
//!
//! For comparison, the Linux kernel's source tree has about 100,000 entries, totals 1.5 GB, and is 11 levels
//! deep.

use temps_core::text;

/// Maximum compressed size of the objects in one push or fetch.
pub(crate) const MAX_PACK_BYTES: u64 = 4 << 30;
/// Maximum total size of the files in one commit.
pub(crate) const MAX_TREE_BYTES: u64 = 8 << 30;
/// Maximum number of files, symlinks and directories in one commit.
pub(crate) const MAX_TREE_ENTRIES: u64 = 1_000_000;
pub(crate) const MAX_DIRECTORY_DEPTH: usize = 128;
/// Maximum path length. Linux cannot open longer paths.
pub(crate) const MAX_PATH_BYTES: usize = 4_096;
/// Maximum total length of the paths in one commit, which may all be kept in memory.
const MAX_TOTAL_PATH_BYTES: u64 = 128 << 20;
/// Maximum number of concurrent pushes per project on one node.
pub(crate) const MAX_CONCURRENT_PUSHES: usize = 32;
/// Maximum number of refs that one push updates or deletes.
pub(crate) const MAX_PUSHED_REFS: usize = 20_000;
/// Maximum total size of the names and hashes of a push's refs.
pub(crate) const MAX_PUSHED_REF_BYTES: usize = 4 << 20;
/// Maximum number of commits that one push adds to the node's Git cache. The limit ensures that their hashes
/// fit on git's command line.
pub(crate) const MAX_CACHED_PER_PUSH: usize = 5_000;
pub(crate) const MAX_PUSH_OPTIONS: usize = 64;
/// Maximum number of shallow commits in one push. These are the commits whose parents a shallow clone lacks.
pub(crate) const MAX_SHALLOW_COMMITS: usize = 100_000;
/// Free space that pushes must leave on the disk that holds the replicated log.
pub(crate) const RESERVED_DISK_BYTES: u64 = 256 << 20;
pub(crate) const MAX_CPU_SECS: u64 = 600;
/// Disk overhead per entry, in addition to its content.
const ENTRY_OVERHEAD_BYTES: u64 = 4_096;

/// Running totals for the size of a git tree. They are checked after each entry, because a few kilobytes of
/// nested trees can expand to billions of files.
#[derive(Debug, Default)]
pub(crate) struct TreeSize {
    entries: u64,
    bytes: u64,
    path_bytes: u64,
}

impl TreeSize {
    /// Adds an entry to the totals. Returns an error naming the exceeded limit, if any.
    pub(crate) fn add(&mut self, path: &[u8], bytes: u64) -> Result<(), String> {
        self.entries += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        self.path_bytes += path.len() as u64;
        if self.entries > MAX_TREE_ENTRIES {
            Err(format!("more than {MAX_TREE_ENTRIES} files and directories"))
        } else if self.bytes > MAX_TREE_BYTES {
            Err(format!("more than {} of files", text::bytes(MAX_TREE_BYTES)))
        } else if path.len() > MAX_PATH_BYTES {
            Err(format!("a path of more than {MAX_PATH_BYTES} bytes"))
        } else if self.path_bytes > MAX_TOTAL_PATH_BYTES {
            Err(format!("paths of more than {} in total", text::bytes(MAX_TOTAL_PATH_BYTES)))
        } else if path.split(|byte| *byte == b'/').count() > MAX_DIRECTORY_DEPTH {
            Err(format!("more than {MAX_DIRECTORY_DEPTH} levels of directories"))
        } else {
            Ok(())
        }
    }

    /// Returns an upper bound on the tree's disk usage, in bytes. CRLF conversion can double a file's size.
    pub(crate) fn max_disk_usage(&self) -> u64 {
        2 * self.bytes + self.entries * ENTRY_OVERHEAD_BYTES
    }
}

/// Returns the free space, in bytes, of the file system that holds `directory`.
pub(crate) fn free_space(directory: &std::path::Path) -> Option<u64> {
    let stats = nix::sys::statvfs::statvfs(directory).ok()?;
    Some(stats.blocks_available().saturating_mul(stats.fragment_size()))
}

#[cfg(test)]
mod tests {
    use super::{MAX_DIRECTORY_DEPTH, MAX_TOTAL_PATH_BYTES, MAX_TREE_BYTES, MAX_TREE_ENTRIES, TreeSize};

    #[test]
    fn rejects_tree_just_past_each_limit() {
        let mut many_files = TreeSize { entries: MAX_TREE_ENTRIES - 1, ..TreeSize::default() };
        assert_eq!(many_files.add(b"a", 1), Ok(()));
        assert!(many_files.add(b"b", 1).unwrap_err().contains("1000000 files"));
        let mut large_files = TreeSize::default();
        assert_eq!(large_files.add(b"a", MAX_TREE_BYTES), Ok(()));
        assert!(large_files.add(b"b", 1).unwrap_err().contains("of files"));
        let mut long_paths = TreeSize { path_bytes: MAX_TOTAL_PATH_BYTES - 1, ..TreeSize::default() };
        assert_eq!(long_paths.add(b"a", 0), Ok(()));
        assert!(long_paths.add(b"b", 0).unwrap_err().contains("in total"));
        let nested_path = |levels| vec!["d"; levels].join("/");
        assert_eq!(TreeSize::default().add(nested_path(MAX_DIRECTORY_DEPTH).as_bytes(), 0), Ok(()));
        assert!(
            TreeSize::default()
                .add(nested_path(MAX_DIRECTORY_DEPTH + 1).as_bytes(), 0)
                .unwrap_err()
                .contains("levels")
        );
    }
}
