//! Runs git in the sandbox and deletes its temporary directories.

use std::io;
use std::path::Path;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tracing::warn;

use crate::sandbox::Sandbox;

/// Maximum number of bytes read from git's stdout or stderr.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;
/// The text that precedes git's stderr in errors from [`run_git`].
pub(crate) const FAILURE_PREFIX: &str = "git failed on this node: ";

/// Runs git to completion and returns its stdout.
pub(crate) async fn run_git(sandbox: &Sandbox, git: &mut Command, input: &str) -> Result<String, String> {
    let map_error = |error: io::Error| format!("cannot run git on this node: {error}");
    let mut process = sandbox.spawn(git).map_err(map_error)?;
    let child = &mut process.child;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let write_stdin = async {
        if let Some(mut stdin) = stdin {
            // Ignore write errors, because git itself reports missing input.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    let ((), stdout, stderr) = tokio::join!(write_stdin, read_pipe(stdout), read_pipe(stderr));
    if stdout.len() as u64 >= MAX_OUTPUT_BYTES {
        return Err("git output exceeds the size limit".to_owned());
    }
    if child.wait().await.map_err(map_error)?.success() {
        Ok(stdout)
    } else {
        Err(format!("{FAILURE_PREFIX}{}", stderr.trim()))
    }
}

pub(crate) async fn read_pipe(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // Read errors are ignored: the exit status shows whether the output is complete.
        let _ = pipe.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

pub(crate) async fn remove_dir(path: &Path) {
    match tokio::fs::remove_dir_all(path).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!(path = %path.display(), %error, "cannot delete a directory")
        }
        Ok(()) | Err(_) => {}
    }
}
