//! Free disk space checks.

use std::io;
use std::path::{Path, PathBuf};

use temps_core::text;

/// Disk space to leave free for other programs, in bytes.
pub const FREE_SPACE_MARGIN: u64 = 64 * 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no space on this node: {} free, {} needed", text::bytes(self.free), text::bytes(self.needed))]
pub struct InsufficientSpace {
    /// Available space in bytes.
    pub free: u64,
    /// Required space in bytes, including the margin.
    pub needed: u64,
}

/// The free and total bytes of a file system. Ordered by free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DiskSpace {
    pub(crate) free: u64,
    pub(crate) size: u64,
}

/// Returns the size of the file system that contains `path`.
///
/// # Errors
/// Fails if the path does not exist.
pub fn disk_size(path: &Path) -> io::Result<u64> {
    Ok(DiskSpace::of(path)?.size)
}

impl DiskSpace {
    /// Measures the file systems that contain `paths`, and returns the one with the least free space.
    pub(crate) fn fullest(paths: &[PathBuf]) -> Option<Self> {
        paths.iter().filter_map(|path| Self::of(path).ok()).min()
    }

    fn of(path: &Path) -> io::Result<Self> {
        let stats = nix::sys::statvfs::statvfs(path)?;
        let [free, size] = [stats.blocks_available(), stats.blocks()]
            .map(|blocks| blocks.saturating_mul(stats.fragment_size()));
        Ok(Self { free, size }.with_inodes(stats.files_available(), stats.files()))
    }

    /// Lowers the free space if inodes are scarce, because a disk without free inodes is also full. If less
    /// than a quarter of the inodes are free, caps the free space proportionally: with 10% of the inodes
    /// free, at most 10% of the disk counts as free.
    fn with_inodes(self, free_count: u64, count: u64) -> Self {
        if free_count >= count / 4 {
            return self;
        }
        Self { free: self.free.min(self.size / count * free_count), ..self }
    }
}

/// Returns the bytes available to unprivileged users on the file system that contains `path`.
///
/// # Errors
/// Fails if the file system cannot be queried.
pub fn free_space(path: &Path) -> io::Result<u64> {
    Ok(DiskSpace::of(path)?.free)
}

/// Checks that the disk has `bytes` plus [`FREE_SPACE_MARGIN`] free. Succeeds if the free space is unknown,
/// because a write to a full disk fails anyway.
pub(crate) fn check(path: &Path, bytes: u64) -> Result<(), InsufficientSpace> {
    let needed_bytes = bytes.saturating_add(FREE_SPACE_MARGIN);
    match free_space(path) {
        Ok(free) if free < needed_bytes => Err(InsufficientSpace { free, needed: needed_bytes }),
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::DiskSpace;

    #[test]
    fn disk_counts_as_full_when_its_inodes_run_out() {
        let free =
            |(free_count, count)| DiskSpace { free: 900, size: 1_000 }.with_inodes(free_count, count).free;
        assert_eq!([(0, 0), (50, 100), (5, 100), (0, 100)].map(free), [900, 900, 50, 0]);
    }
}
