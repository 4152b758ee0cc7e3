//! Installs packages with `scripts/tools npm`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Result, TestError};
use crate::machine::capture_stdout;

/// Installs a package unless it is there already, and returns its directory.
pub fn package(name: &str, version: &str) -> Result<PathBuf> {
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/tools"));
    command.args(["npm", &format!("{name}@{version}")]);
    capture_stdout(command, "scripts/tools npm")?;
    let executable = std::env::current_exe()?;
    let mut paths = executable.ancestors().map(|dir| dir.join("tools/node/node_modules").join(name));
    paths.find(|path| path.is_dir()).ok_or_else(|| TestError::new(format!("{name} is not in target/tools")))
}
