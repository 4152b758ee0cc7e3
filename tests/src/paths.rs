//! Locates the binaries that the tests run.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Result, TestError};
use crate::machine::capture_stdout;

/// Returns the `temps` binary: `$TEMPS_BIN`, or the one built next to this executable.
pub fn temps_binary() -> Result<PathBuf> {
    find_binary("TEMPS_BIN", "temps")
}

/// Returns the debug build of `temps`, even if `$TEMPS_BIN` names an optimised program.
pub fn debug_binary() -> Result<PathBuf> {
    built_binary("temps")
}

/// Returns the sample application's binary: `$HELLO_BIN`, or the one built next to this executable.
pub fn hello_binary() -> Result<PathBuf> {
    find_binary("HELLO_BIN", "hello")
}

/// Returns the path of the sample application's `temps.toml`.
#[must_use]
pub fn sample_config() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/hello/temps.toml")
}

fn find_binary(variable: &str, name: &str) -> Result<PathBuf> {
    std::env::var_os(variable).map_or_else(|| built_binary(name), |path| Ok(PathBuf::from(path)))
}

fn built_binary(name: &str) -> Result<PathBuf> {
    let current_exe = std::env::current_exe()?;
    // Test executables are in a subdirectory of the one with the other binaries.
    let binary = current_exe.ancestors().skip(1).map(|dir| dir.join(name)).find(|path| path.is_file());
    binary.ok_or_else(|| {
        TestError::new(format!(
            "cannot find the binary `{name}` near {}; build it with: scripts/build",
            current_exe.display()
        ))
    })
}

/// Returns the binaries of earlier releases, which are not in this repository. `TEMPS_RELEASED` holds their
/// paths, separated by colons. Fails if there are none.
pub fn released_binaries() -> Result<Vec<PathBuf>> {
    let list = std::env::var_os("TEMPS_RELEASED").filter(|list| !list.is_empty());
    let list =
        list.ok_or_else(|| TestError::new("TEMPS_RELEASED does not list any binary of an earlier release"))?;
    Ok(std::env::split_paths(&list).collect())
}

/// Returns the released binary with a major and minor version. Fails if there is none.
pub fn released_binary((major, minor): (u32, u32)) -> Result<PathBuf> {
    for binary in released_binaries()? {
        if version_of(&binary)? == (major, minor) {
            return Ok(binary);
        }
    }
    Err(TestError::new(format!("TEMPS_RELEASED does not list any binary of version {major}.{minor}")))
}

/// Returns the major and minor version of a `temps` binary.
pub fn version_of(binary: &Path) -> Result<(u32, u32)> {
    let mut command = Command::new(binary);
    command.arg("--version");
    let text = capture_stdout(command, "temps --version")?;
    let mut numbers = text.split([' ', '.']).skip(1).map_while(|number| number.parse().ok());
    numbers.next().zip(numbers.next()).ok_or_else(|| TestError::new(format!("no version in {text:?}")))
}
