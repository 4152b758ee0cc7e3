//! The program that git runs for `temps://` URLs. It forwards to the `temps` in the same directory.
//!
//! Most packages install a symbolic link to `temps` instead. `cargo install` and Windows cannot.

use std::io::{self, Write};
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        // If stderr is closed, there is nowhere to report the error.
        let _ = writeln!(io::stderr(), "git-remote-temps: {error}");
        ExitCode::FAILURE
    })
}

fn run() -> io::Result<ExitCode> {
    let temps = std::env::current_exe()?.with_file_name(format!("temps{}", std::env::consts::EXE_SUFFIX));
    let status = Command::new(&temps).arg("git-remote").args(std::env::args_os().skip(1)).status();
    let status = status.map_err(|error| {
        let path = temps.display();
        io::Error::other(format!("cannot run {path}: {error}; keep both programs in the same directory"))
    })?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}
