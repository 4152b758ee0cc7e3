//! Prints this process's limits on open files. The server runs this subcommand in a container, to learn which
//! limits the engine gives containers by default.

use std::io::{self, Write};
use std::process::ExitCode;

use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};

/// The hidden subcommand that prints the limits.
pub const SUBCOMMAND: &str = "print-file-limits";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FileLimits {
    pub(crate) soft: u64,
    pub(crate) hard: u64,
}

/// Prints the limits as one line of JSON.
pub fn print() -> ExitCode {
    let limit = getrlimit(Resource::Nofile);
    let limits =
        FileLimits { soft: limit.current.unwrap_or(u64::MAX), hard: limit.maximum.unwrap_or(u64::MAX) };
    writeln!(io::stdout(), "{}", serde_json::json!(limits)).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
