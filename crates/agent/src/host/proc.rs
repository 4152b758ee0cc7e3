//! Inspects local processes through `/proc`, identifying them by PID and start time.
//!
//! The kernel reuses PIDs, so a PID alone is ambiguous. Together with the start time it identifies one
//! process until the machine reboots.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::sync::LazyLock;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::PidfdFlags;
use serde::{Deserialize, Serialize};
use temps_core::model::Millis;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{sleep, timeout};

/// Interval for polling whether a process has exited, used if pidfd is unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Like [`POLL_INTERVAL`], but for blocking waits.
const BLOCKING_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Upper bound on the size of `/proc/<pid>/stat`: a 64-byte name and 51 numbers.
const MAX_STAT_BYTES: usize = 2_048;

/// Identifies a process uniquely until the next reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) pid: i32,
    /// Start time in clock ticks since boot: field 22 of `/proc/<pid>/stat`.
    pub(crate) start: u64,
}

/// The fields of `/proc/<pid>/stat` that the agent uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stat {
    pub(crate) process: Process,
    /// Whether the process is a zombie: it has exited but has not been reaped.
    pub(crate) is_zombie: bool,
    pub(crate) is_suspended: bool,
    /// The signals that the process blocks, and those that it has a handler for. Bit 0 stands for signal 1.
    pub(crate) blocked_signals: u64,
    pub(crate) caught_signals: u64,
    pub(crate) parent_pid: i32,
    pub(crate) process_group_id: i32,
    /// CPU time used by the process and its reaped children, in clock ticks.
    pub(crate) cpu_ticks: u64,
}

impl Process {
    /// Returns the process that currently has this PID.
    pub(crate) fn from_pid(pid: i32) -> Option<Self> {
        read_stat(pid).map(|s| s.process)
    }

    /// Returns whether the process still exists, either running or as a zombie.
    pub(crate) fn exists(self) -> bool {
        read_stat(self.pid).is_some_and(|s| s.process == self)
    }

    /// Returns whether the process is running and not a zombie.
    pub(crate) fn is_alive(self) -> bool {
        read_stat(self.pid).is_some_and(|s| s.process == self && !s.is_zombie)
    }

    /// Waits until the process exits, for at most `max_wait`. Without pidfd support, sleeps for one poll
    /// interval.
    #[expect(
        deprecated,
        reason = "this constructor is sound for an owned file descriptor and needs no unsafe code"
    )]
    pub(crate) async fn wait_for_exit(self, max_wait: Duration) {
        let Some(pid) = rustix::process::Pid::from_raw(self.pid) else { return };
        let pidfd = rustix::process::pidfd_open(pid, PidfdFlags::NONBLOCK).map_err(io::Error::from);
        let pidfd = pidfd.and_then(|fd| AsyncFd::with_interest(fd, Interest::READABLE));
        // The PID may have been reused before the pidfd was opened.
        if !self.is_alive() {
            return;
        }
        match pidfd {
            Ok(pidfd) => drop(timeout(max_wait, pidfd.readable()).await),
            // Kernels before 5.3 and some sandboxes do not support pidfd.
            Err(_) => sleep(max_wait.min(POLL_INTERVAL)).await,
        }
    }

    /// Returns the environment variables that the process started with. The process may have overwritten them
    /// since.
    pub(crate) fn environment(self) -> Vec<(OsString, OsString)> {
        let environ = std::fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default();
        // The PID may have been reused before the file was read.
        if !self.is_alive() {
            return Vec::new();
        }
        let parse_variable = |line: &[u8]| {
            let separator = line.iter().position(|b| *b == b'=')?;
            let name = line.get(..separator)?;
            let value = line.get(separator + 1..)?;
            (!name.is_empty()).then(|| (OsStr::from_bytes(name).into(), OsStr::from_bytes(value).into()))
        };
        environ.split(|b| *b == 0).filter_map(parse_variable).collect()
    }

    /// Signals the process group that this process leads. Does nothing if the PID has been reused.
    pub(crate) fn signal_group(self, signal: Signal) {
        if self.exists() {
            // Ignore the error: the process may have exited since the check.
            let _ = killpg(Pid::from_raw(self.pid), signal);
        }
    }
}

/// Blocks until any of the processes exits, for at most `max_wait`. Returns early if pidfd is unavailable.
pub(crate) fn wait_for_any_exit(processes: &[Process], max_wait: Duration) {
    let open_pidfd = |process: &Process| {
        rustix::process::pidfd_open(rustix::process::Pid::from_raw(process.pid)?, PidfdFlags::empty()).ok()
    };
    let pidfds: Vec<_> = processes.iter().filter_map(open_pidfd).collect();
    // A process without a pidfd may have exited already, and `poll` would not detect that, so shorten the
    // wait.
    let max_wait =
        if pidfds.len() == processes.len() { max_wait } else { max_wait.min(BLOCKING_POLL_INTERVAL) };
    let mut poll_fds: Vec<_> = pidfds.iter().map(|pidfd| PollFd::new(pidfd, PollFlags::IN)).collect();
    // Ignore errors: they only cause the caller to poll again sooner.
    let max_wait = Timespec::try_from(max_wait).ok();
    let _ = rustix::event::poll(&mut poll_fds, max_wait.as_ref());
}

/// Reads `/proc/<pid>/stat`.
pub(crate) fn read_stat(pid: i32) -> Option<Stat> {
    // A single read returns the whole line.
    let mut line = [0; MAX_STAT_BYTES];
    let length = std::fs::File::open(format!("/proc/{pid}/stat")).ok()?.read(&mut line).ok()?;
    parse_stat(pid, line.get(..length)?)
}

pub(crate) fn parse_stat(pid: i32, line: &[u8]) -> Option<Stat> {
    // The name in parentheses may contain anything, parentheses and spaces included.
    let fields_offset = line.iter().rposition(|b| *b == b')')? + 1;
    let rest = std::str::from_utf8(line.get(fields_offset..)?).ok()?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let mask = |index: usize| fields.get(index).and_then(|field| field.parse().ok()).unwrap_or_default();
    Some(Stat {
        // The state is the third field of the line, and the first after the name.
        is_zombie: matches!(*fields.first()?, "Z" | "X" | "x"),
        is_suspended: *fields.first()? == "T",
        blocked_signals: mask(29),
        caught_signals: mask(31),
        parent_pid: fields.get(1)?.parse().ok()?,
        process_group_id: fields.get(2)?.parse().ok()?,
        process: Process { pid, start: fields.get(19)?.parse().ok()? },
        cpu_ticks: fields.get(11..15)?.iter().map(|field| field.parse::<u64>().unwrap_or_default()).sum(),
    })
}

/// Returns the children of a process, including zombies.
pub(crate) fn children(parent_pid: i32) -> Vec<Stat> {
    read_child_lists(parent_pid)
        .unwrap_or_else(|_| all_processes())
        .into_iter()
        .filter(|s| s.parent_pid == parent_pid)
        .collect()
}

/// Reads the kernel's per-thread child lists, which avoids scanning all processes. Fails if the kernel lacks
/// these lists or a thread has just exited.
fn read_child_lists(parent_pid: i32) -> io::Result<Vec<Stat>> {
    let mut children = Vec::new();
    for thread in std::fs::read_dir(format!("/proc/{parent_pid}/task"))? {
        let pids = std::fs::read_to_string(thread?.path().join("children"))?;
        children.extend(pids.split_ascii_whitespace().filter_map(|pid| read_stat(pid.parse().ok()?)));
    }
    Ok(children)
}

/// Returns the PIDs of all descendants of a process.
pub(crate) fn descendants(root: i32) -> Vec<i32> {
    descendants_in(&all_processes(), root).iter().map(|s| s.process.pid).collect()
}

/// Returns the descendants of `root` among the given processes.
pub(crate) fn descendants_in(processes: &[Stat], root: i32) -> Vec<Stat> {
    let mut descendants = Vec::new();
    let mut parents = vec![root];
    while let Some(parent) = parents.pop() {
        let children = processes.iter().filter(|s| s.parent_pid == parent);
        parents.extend(children.clone().map(|s| s.process.pid));
        descendants.extend(children.copied());
    }
    descendants
}

/// Returns all processes on this machine.
pub(crate) fn all_processes() -> Vec<Stat> {
    all_pids().filter_map(read_stat).collect()
}

pub(crate) fn all_pids() -> impl Iterator<Item = i32> {
    let parse_pid = |entry: std::fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(parse_pid)
}

/// Returns the kernel's boot ID, which changes on every reboot.
pub(crate) fn boot_id() -> String {
    static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
        let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        text.trim().to_owned()
    });
    BOOT_ID.clone()
}

/// Returns the time since boot, which is monotonic.
pub(crate) fn uptime() -> Millis {
    let text = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let uptime_text = text.split_ascii_whitespace().next().unwrap_or("0");
    let (seconds, hundredths) = uptime_text.split_once('.').unwrap_or((uptime_text, "0"));
    seconds.parse().unwrap_or(0) * 1_000 + hundredths.parse().unwrap_or(0) * 10
}

#[cfg(test)]
mod tests {
    use super::{Process, Stat, boot_id, children, parse_stat, read_stat, uptime};

    #[test]
    fn process_name_cannot_spoof_stat_fields() {
        let line = b"7 (a) R 1 (x) S 3 4 5 0 -1 4 9 0 0 0 0 0 0 0 20 0 1 0 208409 313 38 1\n";
        let expected = Stat {
            process: Process { pid: 7, start: 208_409 },
            is_zombie: false,
            is_suspended: false,
            blocked_signals: 0,
            caught_signals: 0,
            parent_pid: 3,
            process_group_id: 4,
            cpu_ticks: 0,
        };
        assert_eq!(parse_stat(7, line), Some(expected));
        for malformed in [&b""[..], b"7", b"7 (a", b"7 (a)", b"7 (a) S", b"7 (a) S x y z"] {
            assert_eq!(parse_stat(7, malformed), None);
        }
    }

    #[test]
    fn distinguishes_current_process_from_reused_pid() {
        let current_process =
            Process::from_pid(i32::try_from(std::process::id()).expect("the PID fits in i32"))
                .expect("the current process exists");
        assert!(current_process.exists() && current_process.is_alive());
        let process_with_same_pid = Process { start: current_process.start + 1, ..current_process };
        assert!(!process_with_same_pid.exists() && !process_with_same_pid.is_alive());
        let parent_pid = read_stat(current_process.pid).expect("the current process exists").parent_pid;
        assert!(children(parent_pid).iter().any(|c| c.process == current_process));
        assert!(!boot_id().is_empty());
        assert!(uptime() > 0);
    }
}
