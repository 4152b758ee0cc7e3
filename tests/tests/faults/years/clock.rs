//! Simulated time, which starts in the past and jumps towards the present.
//!
//! `clock.c` moves the clocks of the server, the edge and the clients. Applications keep the real time. So does the
//! kernel, which is why files must be backdated before a jump.
//!
//! libfaketime 0.9.10 is not suitable: with it, a busy server falls back to the real time after some minutes.

use std::fs::{self, File, Metadata};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use tempfile::TempDir;
use temps_tests::error::{Context, Result};
use temps_tests::{check, paths};

pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(3_600);
pub(super) const DAY: Duration = Duration::from_secs(86_400);

pub(super) struct Clock {
    dir: TempDir,
    real_start: SystemTime,
    initial_lag: Duration,
    /// How far the simulated time is behind the real time, in whole seconds.
    lag: Duration,
}

impl Clock {
    pub(super) fn starting_at(time: Timestamp) -> Result<Self> {
        let lag = lag_of(time);
        let clock = Self { dir: TempDir::new()?, real_start: SystemTime::now(), initial_lag: lag, lag };
        let dir = clock.dir.path();
        fs::write(dir.join("skipped"), 0_u64.to_ne_bytes())?;
        fs::write(dir.join("clock.c"), include_str!("clock.c"))?;
        let output = Command::new("cc")
            .args(["-O2", "-shared", "-fPIC", "-o", "clock.so", "clock.c", "-ldl"])
            .arg(format!("-DLAG={}", lag.as_secs()))
            .arg(format!("-DREAL_START={}", Timestamp::now().as_second()))
            .arg(format!("-DSKIPPED_FILE=\"{}/skipped\"", dir.display()))
            .current_dir(dir)
            .output()
            .context("cc")?;
        check!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let temps = paths::temps_binary()?;
        let script =
            format!("#!/bin/sh\nLD_PRELOAD={}/clock.so exec {} \"$@\"\n", dir.display(), temps.display());
        fs::write(clock.program(), script)?;
        fs::set_permissions(clock.program(), fs::Permissions::from_mode(0o755))?;
        Ok(clock)
    }

    /// Returns a script that runs `temps` in simulated time.
    pub(super) fn program(&self) -> PathBuf {
        self.dir.path().join("temps")
    }

    /// Returns a command that runs another program in simulated time.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env("LD_PRELOAD", self.dir.path().join("clock.so"));
        command
    }

    pub(super) fn now(&self) -> Timestamp {
        Timestamp::now() - self.lag
    }

    /// Jumps forward to `time`, or to less than a second after it.
    pub(super) fn set(&mut self, time: Timestamp) -> Result {
        self.lag = self.lag.min(lag_of(time));
        let skipped = (self.initial_lag - self.lag).as_secs();
        // Write in place, because the file is memory-mapped and must be neither replaced nor truncated.
        let file = File::options().write(true).open(self.dir.path().join("skipped"))?;
        Ok(file.write_all_at(&skipped.to_ne_bytes(), 0)?)
    }

    /// Converts the mtimes in `dir` to simulated time, for everything that was written since the last call.
    pub(super) fn backdate_files(&self, dir: &Path) -> Result {
        for (path, metadata) in entries_below(dir) {
            if metadata.modified()? >= self.real_start
                && let Ok(file) = File::open(path)
            {
                file.set_modified(metadata.modified()? - self.lag)?;
            }
        }
        Ok(())
    }
}

fn lag_of(time: Timestamp) -> Duration {
    Duration::from_secs(u64::try_from(Timestamp::now().duration_since(time).as_secs()).unwrap_or_default())
}

/// Lists files and directories recursively, and skips those that are deleted meanwhile.
pub(super) fn entries_below(dir: &Path) -> Vec<(PathBuf, Metadata)> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            entries.extend(entries_below(&entry.path()));
        }
        if metadata.is_dir() || metadata.is_file() {
            entries.push((entry.path(), metadata));
        }
    }
    entries
}
