//! Data directory bookkeeping: the server lock, the PID file and the boot counter.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use nix::fcntl::{Flock, FlockArg};
use temps_identity::files::FileMode;

const LOCK_FILE: &str = "server.lock";

/// One run of the server. Holds the data directory's lock until dropped.
pub(crate) struct Boot {
    /// The boot counter, which increases with every server start.
    pub(crate) number: u64,
    _lock: Flock<File>,
}

/// Locks the data directory for this process and increments the boot counter.
pub(crate) fn lock_data_dir(data_dir: &Path) -> Result<Boot> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(data_dir)
        .with_context(|| format!("cannot create {}", data_dir.display()))?;
    let path = data_dir.join(LOCK_FILE);
    let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    let lock = lock(file, data_dir)?;
    let path = data_dir.join("boot");
    let previous_number = match fs::read_to_string(&path) {
        Ok(text) => text.trim().parse::<u64>().with_context(|| format!("{} is damaged", path.display()))?,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let number = previous_number + 1;
    replace(&path, number.to_string().as_bytes())?;
    replace(&data_dir.join("server.pid"), std::process::id().to_string().as_bytes())?;
    Ok(Boot { number, _lock: lock })
}

/// Fails if another server uses the data directory. Writes nothing.
pub(crate) fn check_unlocked(data_dir: &Path) -> Result<()> {
    File::open(data_dir.join(LOCK_FILE)).map_or(Ok(()), |file| lock(file, data_dir).map(drop))
}

fn lock(file: File, data_dir: &Path) -> Result<Flock<File>> {
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|_| {
        anyhow!(
            "another server is using {}; stop that server first, or choose another --data-dir",
            data_dir.display()
        )
    })
}

/// Atomically replaces a file. The new file is readable only by its owner.
pub(crate) fn replace(path: &Path, content: &[u8]) -> Result<()> {
    temps_identity::files::write_atomically(path, content, FileMode::OwnerOnly)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the directory that holds the node's certificate and keys.
pub(crate) fn identity_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("identity")
}

/// Returns the path of the initial admin token file, which exists on the node that bootstrapped the cluster.
pub(crate) fn admin_token_file(data_dir: &Path) -> PathBuf {
    data_dir.join("admin-token")
}

#[cfg(test)]
mod tests {
    use super::lock_data_dir;

    #[test]
    fn lock_is_exclusive_and_boot_number_increases() {
        let dir = tempfile::tempdir().unwrap();
        let first_boot = lock_data_dir(dir.path()).unwrap();
        let error = lock_data_dir(dir.path()).err().unwrap().to_string();
        assert!(error.starts_with("another server is using"), "{error}");
        let number = first_boot.number;
        drop(first_boot);
        assert!(lock_data_dir(dir.path()).unwrap().number > number);
    }
}
