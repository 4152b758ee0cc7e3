//! Secrets that applications read as files, stored in memory and mounted into the container.
//!
//! Each container has its own directory. On the host, only the server's user and root can enter it. Inside
//! the container, the files are world-readable because the container's user is not known. A reboot removes
//! the files, but it also stops the container.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bollard::models::Mount;
use temps_core::model::Variables;

use super::Container;
use crate::files;
use crate::runtime::docker::defaults::read_only_mount;

/// A memory-backed file system that exists on every Linux system.
const SHM_DIR: &str = "/dev/shm";
/// Mount point of the secrets inside the container.
const MOUNT_POINT: &str = "/run/secrets";

pub(in crate::runtime::docker) struct SecretFiles {
    root: PathBuf,
}

impl SecretFiles {
    /// Uses a separate root directory for each node, because several nodes may share a machine.
    pub(in crate::runtime::docker) fn new(cluster: &str, node: impl std::fmt::Display) -> Self {
        Self { root: Path::new(SHM_DIR).join(format!("temps-{cluster}-{node}")) }
    }

    /// Writes a container's secret files and returns their mount, or `None` if it has no secrets.
    pub(in crate::runtime::docker) fn write(
        &self,
        container: &str,
        secrets: &Variables,
    ) -> io::Result<Option<Mount>> {
        if secrets.is_empty() {
            return Ok(None);
        }
        let directory = self.create_empty_dir(container)?;
        for (name, value) in secrets {
            let path = directory.join(name);
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o444).open(&path)?;
            file.write_all(&value.file_content())?;
            file.set_permissions(fs::Permissions::from_mode(0o444))?;
        }
        Ok(Some(read_only_mount(&directory, MOUNT_POINT)))
    }

    /// Recreates a container's secrets directory, empty, if a reboot has deleted it. This lets the engine
    /// read files from the stopped container, which it can do only if all of the container's mount sources
    /// exist.
    pub(in crate::runtime::docker) fn restore_mount_source(
        &self,
        name: &str,
        container: &Container,
    ) -> io::Result<()> {
        if container.mounts.contains_key(MOUNT_POINT) && !self.root.join(name).exists() {
            self.create_empty_dir(name)?;
        }
        Ok(())
    }

    fn create_empty_dir(&self, container: &str) -> io::Result<PathBuf> {
        files::create_private_dir(&self.root)?;
        let metadata = fs::symlink_metadata(&self.root)?;
        // `/dev/shm` is world-writable, so another user may have created this path.
        if !metadata.is_dir()
            || metadata.uid() != nix::unistd::geteuid().as_raw()
            || metadata.mode() & 0o077 != 0
        {
            return Err(io::Error::other(format!(
                "{} belongs to another user; remove that directory",
                self.root.display()
            )));
        }
        let directory = self.root.join(container);
        files::remove_tree(&directory)?;
        fs::create_dir(&directory)?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o755))?;
        Ok(directory)
    }

    /// Removes a container's secret files. Succeeds if there are none.
    pub(in crate::runtime::docker) fn remove(&self, container: &str) -> io::Result<()> {
        files::remove_tree(&self.root.join(container))
    }

    /// Removes the secret files of one-off commands that earlier server processes started.
    pub(in crate::runtime::docker) fn remove_stale_command_secrets(&self, run_id: &str) {
        for entry in fs::read_dir(&self.root).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.strip_prefix("command-").is_some_and(|rest| !rest.starts_with(run_id)) {
                let _ = self.remove(&name);
            }
        }
    }
}
