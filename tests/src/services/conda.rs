//! Finds the programs that `scripts/tools conda` installs.

use std::path::PathBuf;

use crate::error::{Result, TestError};

/// Returns the path of a program. Fails if it is not installed.
pub fn find_program(name: &str) -> Result<PathBuf> {
    let executable = std::env::current_exe()?;
    let mut paths = executable.ancestors().map(|dir| dir.join("tools/conda/bin").join(name));
    paths.find(|path| path.is_file()).ok_or_else(|| {
        TestError::new(format!("{name} cannot be fetched without micromamba (scripts/tools conda {name})"))
    })
}
