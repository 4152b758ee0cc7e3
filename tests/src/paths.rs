//! Where the built binaries are.

use std::path::{Path, PathBuf};

use crate::trouble::{Result, Trouble};

/// The binary `temps`: `$TEMPS_BIN`, or the one built beside this program.
///
/// # Errors
/// When there is none.
pub fn temps() -> Result<PathBuf> {
    beside("TEMPS_BIN", "temps")
}

/// The binary of the sample application: `$HELLO_BIN`, or the one built beside this program.
///
/// # Errors
/// When there is none.
pub fn hello() -> Result<PathBuf> {
    beside("HELLO_BIN", "hello")
}

/// The sample application's `temps.toml`.
#[must_use]
pub fn sample() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/hello/temps.toml")
}

fn beside(variable: &str, name: &str) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os(variable) {
        return Ok(PathBuf::from(path));
    }
    let own = std::env::current_exe()?;
    // Tests lie one directory deeper than binaries.
    let found = own.ancestors().skip(1).take(2).map(|dir| dir.join(name)).find(|path| path.is_file());
    found.ok_or_else(|| {
        Trouble::new(format!(
            "there is no binary `{name}` near {}; build it with: scripts/build",
            own.display()
        ))
    })
}

/// The programs of earlier releases, which this repository does not have. `TEMPS_RELEASED` lists them like `PATH`.
///
/// # Errors
/// A reason to skip the test, when there are none.
pub fn released() -> Result<Vec<PathBuf>> {
    let list = std::env::var_os("TEMPS_RELEASED").filter(|list| !list.is_empty());
    let list = list.ok_or_else(|| Trouble::skip("TEMPS_RELEASED names no program of an earlier release"))?;
    Ok(std::env::split_paths(&list).collect())
}
