//! Injects process faults by sending signals.

pub mod outages;
pub mod partition;
pub mod power;
pub mod tamper;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid};

use crate::error::{Result, TestError};

/// Sends a signal. It is not an error if the process has already exited.
///
/// # Errors
/// Fails if sending the signal is not permitted.
pub fn signal(pid: u32, signal: Signal) -> Result {
    match kill(Pid::from_raw(pid.cast_signed()), signal) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Suspends a process. It keeps its sockets open but stops responding.
///
/// # Errors
/// Fails if sending the signal is not permitted.
pub fn freeze(pid: u32) -> Result {
    signal(pid, Signal::SIGSTOP)
}

/// Resumes a frozen process.
///
/// # Errors
/// Fails if sending the signal is not permitted.
pub fn thaw(pid: u32) -> Result {
    signal(pid, Signal::SIGCONT)
}

/// Kills a process abruptly, as a power loss would.
///
/// # Errors
/// Fails if sending the signal is not permitted.
pub fn sigkill(pid: u32) -> Result {
    signal(pid, Signal::SIGKILL)
}

/// Kills a process, along with its process group if it is the group leader.
///
/// # Errors
/// Fails if sending the signal is not permitted.
pub fn sigkill_group(pid: u32) -> Result {
    let process = Pid::from_raw(pid.cast_signed());
    if getpgid(Some(process)) == Ok(process) {
        return match killpg(process, Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error.into()),
        };
    }
    sigkill(pid)
}

/// Reads the `stat` file in the `/proc` directory of a process or thread. Returns the fields starting at the
/// state (field 3 in `proc(5)`), or `None` if the process no longer exists.
#[must_use]
pub fn read_stat(proc_dir: &Path) -> Option<Vec<String>> {
    let stat = std::fs::read_to_string(proc_dir.join("stat")).ok()?;
    // The program name may contain spaces and parentheses.
    let (_, fields) = stat.rsplit_once(") ")?;
    Some(fields.split_whitespace().map(str::to_owned).collect())
}

/// Returns whether a process is running. A zombie counts as running only while one of its threads is alive,
/// because its sockets stay open until then.
#[must_use]
pub fn is_running(pid: u32) -> bool {
    let is_dead = |state: &String| matches!(state.as_str(), "Z" | "X");
    let is_alive = |proc_dir: &Path| {
        read_stat(proc_dir).is_some_and(|fields| fields.first().is_some_and(|state| !is_dead(state)))
    };
    let process_dir = PathBuf::from(format!("/proc/{pid}"));
    if is_alive(&process_dir) {
        return true;
    }
    let threads = std::fs::read_dir(process_dir.join("task")).into_iter().flatten();
    threads.flatten().any(|thread| is_alive(&thread.path()))
}

/// Waits for a process to exit, ignoring interrupts.
///
/// # Errors
/// Fails if the process is still running after 10 seconds.
pub fn await_exit(pid: u32) -> Result {
    let deadline = Instant::now() + Duration::from_secs(10);
    while is_running(pid) {
        if Instant::now() > deadline {
            return Err(TestError::new(format!("process {pid} did not exit")));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Returns the PID and command line of every process whose working directory is under `dir` or whose command
/// line mentions `dir`.
#[must_use]
pub fn processes_using(dir: &Path) -> Vec<(u32, String)> {
    let Ok(entries) = std::fs::read_dir("/proc") else {
        return Vec::new();
    };
    let current_pid = std::process::id();
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| *pid != current_pid && is_running(*pid))
        .filter_map(|pid| match_process(pid, dir))
        .collect()
}

/// Returns a process's file in `/proc`, or an empty string if it cannot be read, as after the process's exit.
#[must_use]
pub fn read_proc_file(pid: u32, name: &str) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default()
}

fn match_process(pid: u32, dir: &Path) -> Option<(u32, String)> {
    let cmdline = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let cmdline = String::from_utf8_lossy(&cmdline).replace('\0', " ");
    let cwd_matches = std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
    (cwd_matches || cmdline.contains(&*dir.to_string_lossy())).then_some((pid, cmdline))
}
