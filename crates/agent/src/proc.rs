//! Processes of this machine, told apart by number and start time.
//!
//! A process number alone names nobody: the kernel hands it out again. Number and start time together
//! name one process until the machine restarts. What the processes are for is not known here.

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

/// How often a process is looked at where the kernel does not tell its end.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// The same where somebody is waiting for it.
const LOOK_SOON: Duration = Duration::from_millis(20);

/// More bytes than `/proc/<pid>/stat` can have: a name of 64 and 51 numbers.
const LINE: usize = 2_048;

/// One process, for as long as the machine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    /// Its number.
    pub(crate) pid: i32,
    /// When it started, in clock ticks since the machine did: field 22 of `/proc/<pid>/stat`.
    pub(crate) start: u64,
}

/// The parts of `/proc/<pid>/stat` that matter here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stat {
    /// Which process, exactly.
    pub(crate) process: Process,
    /// It has ended, and waits for its parent to ask how.
    pub(crate) ended: bool,
    /// Its parent's number.
    pub(crate) parent: i32,
    /// Its process group.
    pub(crate) group: i32,
    /// Time of processors that it and its ended children have used, in clock ticks.
    pub(crate) ticks: u64,
}

impl Process {
    /// The process that has this number now.
    pub(crate) fn now(pid: i32) -> Option<Self> {
        stat(pid).map(|s| s.process)
    }

    /// It runs, or has ended and keeps its number because nobody asked how.
    pub(crate) fn exists(self) -> bool {
        stat(self.pid).is_some_and(|s| s.process == self)
    }

    /// It runs.
    pub(crate) fn lives(self) -> bool {
        stat(self.pid).is_some_and(|s| s.process == self && !s.ended)
    }

    /// Returns once it has ended, or after so long. The kernel tells its end at once, where it can.
    #[expect(
        deprecated,
        reason = "this way to watch a file is sound for one that is owned, and needs no unsafe code"
    )]
    pub(crate) async fn ended(self, limit: Duration) {
        let Some(pid) = rustix::process::Pid::from_raw(self.pid) else { return };
        let watched = rustix::process::pidfd_open(pid, PidfdFlags::NONBLOCK).map_err(io::Error::from);
        let watched = watched.and_then(|process| AsyncFd::with_interest(process, Interest::READABLE));
        // The number may have been handed on before it was watched.
        if !self.lives() {
            return;
        }
        match watched {
            Ok(watched) => drop(timeout(limit, watched.readable()).await),
            // Kernels before 5.3 and some sandboxes watch no processes.
            Err(_) => sleep(limit.min(LOOK_AGAIN)).await,
        }
    }

    /// The variables that it was started with, as far as it has not written over them.
    pub(crate) fn environment(self) -> Vec<(OsString, OsString)> {
        let text = std::fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default();
        // The number may have been handed on before it was read.
        if !self.lives() {
            return Vec::new();
        }
        let pair = |line: &[u8]| {
            let at = line.iter().position(|b| *b == b'=')?;
            let (name, value) = (line.get(..at)?, line.get(at + 1..)?);
            (!name.is_empty()).then(|| (OsStr::from_bytes(name).into(), OsStr::from_bytes(value).into()))
        };
        text.split(|b| *b == 0).filter_map(pair).collect()
    }

    /// Signals the process group that it leads. Nobody is signalled where the number is another's now.
    pub(crate) fn signal_group(self, signal: Signal) {
        if self.exists() {
            // Who has ended in between needs no signal.
            let _ = killpg(Pid::from_raw(self.pid), signal);
        }
    }
}

/// Returns once one of them has ended, or after so long. Where the kernel does not tell, that is soon.
pub(crate) fn wait_for_any(processes: &[Process], limit: Duration) {
    let watch = |process: &Process| {
        rustix::process::pidfd_open(rustix::process::Pid::from_raw(process.pid)?, PidfdFlags::empty()).ok()
    };
    let watched: Vec<_> = processes.iter().filter_map(watch).collect();
    // What was not watched may have ended, or be watched by nobody.
    let limit = if watched.len() == processes.len() { limit } else { limit.min(LOOK_SOON) };
    let mut ends: Vec<_> = watched.iter().map(|process| PollFd::new(process, PollFlags::IN)).collect();
    // An error only means to look earlier.
    let limit = Timespec::try_from(limit).ok();
    let _ = rustix::event::poll(&mut ends, limit.as_ref());
}

/// What the kernel says about a process number.
pub(crate) fn stat(pid: i32) -> Option<Stat> {
    // The kernel answers with the whole line at once.
    let mut line = [0; LINE];
    let length = std::fs::File::open(format!("/proc/{pid}/stat")).ok()?.read(&mut line).ok()?;
    parse(pid, line.get(..length)?)
}

fn parse(pid: i32, line: &[u8]) -> Option<Stat> {
    // The name in parentheses may contain anything, parentheses and spaces included.
    let after_name = line.iter().rposition(|b| *b == b')')? + 1;
    let rest = std::str::from_utf8(line.get(after_name..)?).ok()?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    Some(Stat {
        // State is the third field of the line and the first one here.
        ended: matches!(*fields.first()?, "Z" | "X" | "x"),
        parent: fields.get(1)?.parse().ok()?,
        group: fields.get(2)?.parse().ok()?,
        process: Process { pid, start: fields.get(19)?.parse().ok()? },
        ticks: fields.get(11..15)?.iter().map(|field| field.parse::<u64>().unwrap_or_default()).sum(),
    })
}

/// The children of a process, ended ones included.
pub(crate) fn children(of: i32) -> Vec<Stat> {
    listed_children(of).unwrap_or_else(|_| all()).into_iter().filter(|s| s.parent == of).collect()
}

/// The children that the kernel lists for each thread, which spares a look at all processes. Not every kernel has such lists,
/// and that of a thread that has just ended is gone.
fn listed_children(of: i32) -> io::Result<Vec<Stat>> {
    let mut children = Vec::new();
    for thread in std::fs::read_dir(format!("/proc/{of}/task"))? {
        let numbers = std::fs::read_to_string(thread?.path().join("children"))?;
        children.extend(numbers.split_ascii_whitespace().filter_map(|pid| stat(pid.parse().ok()?)));
    }
    Ok(children)
}

/// The numbers of all that came of a process and still has it among its parents.
pub(crate) fn descendants(of: i32) -> Vec<i32> {
    among(&all(), of).iter().map(|s| s.process.pid).collect()
}

/// The same among those that are known.
pub(crate) fn among(all: &[Stat], of: i32) -> Vec<Stat> {
    let mut found = Vec::new();
    let mut parents = vec![of];
    while let Some(parent) = parents.pop() {
        let children = all.iter().filter(|s| s.parent == parent);
        parents.extend(children.clone().map(|s| s.process.pid));
        found.extend(children.copied());
    }
    found
}

/// All processes of this machine.
pub(crate) fn all() -> Vec<Stat> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    let number = |entry: std::fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    entries.flatten().filter_map(number).filter_map(stat).collect()
}

/// What tells this run of the machine from the one before.
pub(crate) fn boot_id() -> String {
    static KNOWN: LazyLock<String> = LazyLock::new(|| {
        let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        text.trim().to_owned()
    });
    KNOWN.clone()
}

/// How long the machine has been running; it never jumps.
pub(crate) fn uptime() -> Millis {
    let text = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let first = text.split_ascii_whitespace().next().unwrap_or("0");
    let (seconds, hundredths) = first.split_once('.').unwrap_or((first, "0"));
    seconds.parse().unwrap_or(0) * 1_000 + hundredths.parse().unwrap_or(0) * 10
}

#[cfg(test)]
mod tests {
    use super::{Process, Stat, boot_id, children, parse, stat, uptime};

    #[test]
    fn a_name_cannot_pretend_to_be_fields() {
        let line = b"7 (a) R 1 (x) S 3 4 5 0 -1 4 9 0 0 0 0 0 0 0 20 0 1 0 208409 313 38 1\n";
        let expected =
            Stat { process: Process { pid: 7, start: 208_409 }, ended: false, parent: 3, group: 4, ticks: 0 };
        assert_eq!(parse(7, line), Some(expected));
        for hostile in [&b""[..], b"7", b"7 (a", b"7 (a)", b"7 (a) S", b"7 (a) S x y z"] {
            assert_eq!(parse(7, hostile), None);
        }
    }

    #[test]
    fn this_process_is_found_and_another_start_of_its_number_is_not() {
        let me = Process::now(i32::try_from(std::process::id()).expect("small")).expect("this process runs");
        assert!(me.exists() && me.lives());
        let other = Process { start: me.start + 1, ..me };
        assert!(!other.exists() && !other.lives());
        let parent = stat(me.pid).expect("this process runs").parent;
        assert!(children(parent).iter().any(|c| c.process == me));
        assert!(!boot_id().is_empty());
        assert!(uptime() > 0);
    }
}
