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
    let own_path = std::env::current_exe()?;
    let temps = own_path.with_file_name(format!("temps{}", std::env::consts::EXE_SUFFIX));
    // Copying this program onto the symbolic link overwrites `temps`. It would then start itself without end.
    if temps == own_path {
        let path = temps.display();
        return Err(io::Error::other(format!(
            "{path} was overwritten with this helper; install temps again"
        )));
    }
    let status = Command::new(&temps).arg("git-remote").args(std::env::args_os().skip(1)).status();
    let status = status.map_err(|error| {
        let path = temps.display();
        io::Error::other(format!("cannot run {path}: {error}; keep both programs in the same directory"))
    })?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}
