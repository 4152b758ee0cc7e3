//! Makes a Debian package of the running program and the files that were installed with it.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use temps_core::model::SavedPackage;
use tokio::process::Command;
use tokio::time::timeout;

use super::upload::UploadError;

const SCRIPT: &str = include_str!("../../../../packaging/repack.sh");
const VERSION: &str = env!("CARGO_PKG_VERSION");
const PACK_TIMEOUT: Duration = Duration::from_secs(10 * 60);

pub(super) fn describe() -> SavedPackage {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    SavedPackage { version: VERSION.to_owned(), architecture: architecture.to_owned() }
}

/// Builds the package and returns its content. Uses `work_dir` as a temporary directory.
pub(super) async fn pack(work_dir: &Path) -> Result<Bytes, UploadError> {
    if !is_packaged() {
        return Err(UploadError::NotPackaged);
    }
    let result = run_script(work_dir).await;
    let _ = tokio::fs::remove_dir_all(work_dir).await;
    let content = result.map_err(|error| UploadError::Failed(format!("cannot make the package: {error}")))?;
    // Check `is_packaged` again, because an upgrade may have replaced some files while they were being
    // packed.
    if is_packaged() { Ok(content.into()) } else { Err(UploadError::NotPackaged) }
}

async fn run_script(work_dir: &Path) -> std::io::Result<Vec<u8>> {
    tokio::fs::create_dir_all(work_dir).await?;
    let mut bash = Command::new("bash");
    bash.args(["-euc", &format!("{SCRIPT}\npack_for_recovery {VERSION}")]).current_dir(work_dir);
    bash.env_clear().env("PATH", "/usr/bin:/bin").kill_on_drop(true);
    let output = timeout(PACK_TIMEOUT, bash.output()).await??;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let reason = errors.lines().next().map_or_else(|| output.status.to_string(), str::to_owned);
        return Err(std::io::Error::other(reason));
    }
    tokio::fs::read(work_dir.join("temps.deb")).await
}

/// Returns whether the running executable is the one that the Debian package installed. Returns `false` once
/// an upgrade has replaced the file, because Linux then appends "(deleted)" to the executable's path.
fn is_packaged() -> bool {
    std::env::current_exe().is_ok_and(|path| path == Path::new("/usr/bin/temps"))
        && Path::new("/var/lib/dpkg/info/temps.list").exists()
}
