//! Rotates `edge.log`, which receives the edge's standard output and standard error. The edge process rotates
//! the file itself, because it keeps running when the server stops.

use std::fs::{self, OpenOptions};
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

use nix::sys::stat::{fstat, stat};
use nix::unistd::{dup2_stderr, dup2_stdout};

const MAX_BYTES: u64 = 10 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Starts a thread that rotates the log. Does nothing if stderr is not that file.
pub(super) fn start_rotation(data_dir: &Path) {
    let path = data_dir.join("edge.log");
    if !is_stderr(&path) {
        return;
    }
    thread::spawn(move || {
        loop {
            thread::sleep(CHECK_INTERVAL);
            if let Err(error) = rotate_if_large(&path) {
                tracing::debug!(%error, "failed to rotate edge.log");
            }
        }
    });
}

fn rotate_if_large(path: &Path) -> io::Result<()> {
    if path.metadata().is_ok_and(|file| file.len() > MAX_BYTES) {
        fs::rename(path, path.with_extension("log.1"))?;
    }
    // Reopen the file if it was renamed. During a handover two edge processes run, and the other one may have
    // rotated the log.
    if !is_stderr(path) {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        dup2_stdout(&file)?;
        dup2_stderr(&file)?;
    }
    Ok(())
}

fn is_stderr(path: &Path) -> bool {
    matches!((stat(path), fstat(io::stderr())), (Ok(a), Ok(b)) if (a.st_dev, a.st_ino) == (b.st_dev, b.st_ino))
}
