//! A small tmpfs that tests can fill up.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A tmpfs mount that is unmounted on drop.
pub(crate) struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs of `mib` MiB at `path`.
    pub(crate) fn mount(path: &Path, mib: u32) -> Self {
        std::fs::create_dir_all(path).expect("a directory");
        let size = format!("size={mib}m");
        let output = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(path).output();
        let output = output.expect("mount is installed");
        assert!(output.status.success(), "mounting a tmpfs needs root with CAP_SYS_ADMIN: {output:?}");
        Self { path: path.to_owned() }
    }

    fn filler_path(&self) -> PathBuf {
        self.path.join("filler")
    }

    /// Fills the disk, leaving `free_bytes` free.
    pub(crate) fn fill(&self, free_bytes: u64) {
        self.remove_filler();
        let fs_stats = nix::sys::statvfs::statvfs(&self.path).expect("a disk");
        let available_bytes = fs_stats.blocks_available() * fs_stats.fragment_size();
        let padding = std::io::repeat(1).take(available_bytes.saturating_sub(free_bytes));
        let mut filler = File::create(self.filler_path()).expect("a file");
        std::io::copy(&mut { padding }, &mut filler).expect("the filler fits in the free space");
    }

    /// Frees the space taken by `fill`.
    pub(crate) fn remove_filler(&self) {
        // The file does not exist on the first call.
        let _ = std::fs::remove_file(self.filler_path());
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.path).status();
    }
}
