//! Delivers the stop signal to an instance's programs: the application's main processes. It bypasses the
//! wrappers that started them, such as shells and package managers. Both the Docker runtime and the process
//! runtime use this module.
//!
//! A wrapper must not get the signal, because it would exit at once and so stop the container. A program's
//! children must not get it either, because programs such as Celery wait for their workers to finish the
//! current jobs. The wrappers are suspended until the programs have exited, so that a wrapper cannot start
//! another command.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep_until};

use crate::host::proc::{self, Process, Stat};

const INITS: [&str; 6] = ["catatonit", "docker-init", "dumb-init", "podman-init", "tini", "tini-static"];
const SHELLS: [&str; 7] = ["ash", "bash", "busybox", "dash", "ksh", "sh", "zsh"];
/// Package managers, which the stop signal must bypass. They forward the signal only to the shell that runs
/// their script, so it would not reach the application.
const PACKAGE_MANAGERS: [&str; 5] = ["corepack", "npm", "npx", "pnpm", "yarn"];
/// Maximum number of processes to examine, in case an instance forks without end.
const MAX_PROCESSES: usize = 4_096;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The processes of one instance.
pub(super) trait ProcessTree: Sync {
    /// Returns the live processes with the root first, or `None` if they cannot be read now.
    fn list(&self) -> impl Future<Output = Option<Vec<ProcessInfo>>> + Send;

    /// Sends each signal to its PID, in order. Returns whether any signal other than SIGSTOP was delivered.
    fn signal(&self, signals: &[(Signal, i32)]) -> impl Future<Output = bool> + Send;
}

#[derive(Debug)]
pub(super) struct ProcessInfo {
    pid: i32,
    stat: Stat,
    /// The first three words of the command line, each without its directory part.
    words: Vec<String>,
}

impl ProcessInfo {
    /// Parses the contents of a process's `stat` and `cmdline` files. Returns `None` if the process has
    /// exited.
    pub(super) fn parse(stat: &str, command_line: &str) -> Option<Self> {
        let (pid, name) = stat.rsplit_once(')')?.0.split_once(" (")?;
        let stat = proc::parse_stat(pid.parse().ok()?, stat.as_bytes()).filter(|stat| !stat.is_zombie)?;
        let words = if command_line.is_empty() { name } else { command_line }.split([' ', '\0']).take(3);
        Some(Self {
            pid: stat.process.pid,
            stat,
            words: words.filter_map(|word| word.rsplit('/').next()).map(str::to_owned).collect(),
        })
    }

    fn is_one_of(&self, names: &[&str]) -> bool {
        self.words.first().is_some_and(|word| names.contains(&word.as_str()))
    }

    fn is_wrapper(&self) -> bool {
        // Detect a package manager that runs as a Node.js script, such as `node yarn-4.5.0.cjs`.
        let script = self.words.get(1).and_then(|word| word.split(['.', '-']).next());
        let is_run = self.words.get(1).is_some_and(|word| word == "run");
        // `bun run` is a wrapper only for a package.json script. Given a file name, Bun runs the file itself,
        // without a child process.
        let names_file = self.words.get(2).is_some_and(|word| word.contains('.'));
        self.is_one_of(&SHELLS)
            || self.is_one_of(&PACKAGE_MANAGERS)
            || self.is_one_of(&["node", "nodejs"])
                && script.is_some_and(|name| PACKAGE_MANAGERS.contains(&name))
            || is_run && (self.is_one_of(&["go"]) || self.is_one_of(&["bun"]) && !names_file)
    }

    fn handles(&self, signal: Signal) -> bool {
        // Count a blocked signal as handled, because some programs block it in order to read it with
        // `sigwait` or `signalfd`. This does not apply to shells, which block signals only briefly while they
        // fork.
        let blocked = if self.is_one_of(&SHELLS) { 0 } else { self.stat.blocked_signals };
        (self.stat.caught_signals | blocked) & (1 << (signal as i32 - 1)) != 0
    }
}

/// The PIDs involved in stopping an instance: the programs that handle the stop signal, and the wrappers
/// (shells and package managers) that started them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Recipients {
    programs: Vec<i32>,
    wrappers: Vec<i32>,
}

impl Recipients {
    /// Finds the processes to signal. Returns `None` if no program handles the signal, or if the instance's
    /// command is a shell that traps the signal itself.
    pub(super) fn find(processes: &[ProcessInfo], signal: Signal) -> Option<Self> {
        let mut found = Self::default();
        let mut candidates = vec![processes.first()?];
        for _ in 0..MAX_PROCESSES {
            let Some(process) = candidates.pop() else {
                return Some(found).filter(|f| !f.programs.is_empty());
            };
            let children: Vec<_> =
                processes.iter().filter(|child| child.stat.parent_pid == process.pid).collect();
            if process.is_one_of(&INITS) {
                candidates.extend(children);
            } else if process.is_one_of(&SHELLS) && process.handles(signal) {
                if found.wrappers.is_empty() {
                    return None;
                }
                found.programs.push(process.pid);
            } else if process.is_wrapper() && !children.is_empty() {
                found.wrappers.push(process.pid);
                candidates.extend(children);
            } else if process.handles(signal) {
                found.programs.push(process.pid);
            }
        }
        None
    }

    /// Returns the processes that an earlier stop attempt has already signalled, for example before the
    /// server restarted. They are recognized as the children of wrappers that are still suspended.
    pub(super) fn find_signalled(processes: &[ProcessInfo]) -> Option<Self> {
        let wrappers: Vec<_> =
            processes.iter().filter(|p| p.stat.is_suspended && p.is_wrapper()).map(|p| p.pid).collect();
        let programs =
            processes.iter().filter(|p| !p.stat.is_suspended && wrappers.contains(&p.stat.parent_pid));
        Some(Self { programs: programs.map(|p| p.pid).collect(), wrappers }).filter(Self::has_wrappers)
    }

    pub(super) fn has_wrappers(&self) -> bool {
        !self.wrappers.is_empty()
    }

    /// Suspends the wrappers and signals the programs. If no program got the signal, resumes the wrappers and
    /// returns `false`.
    pub(super) async fn send(&self, tree: &impl ProcessTree, signal: Signal) -> bool {
        let is_sent = tree
            .signal(&[each(Signal::SIGSTOP, &self.wrappers), each(signal, &self.programs)].concat())
            .await;
        if !is_sent && self.has_wrappers() {
            tree.signal(&each(Signal::SIGCONT, &self.wrappers)).await;
        }
        is_sent
    }

    /// Waits for the programs to exit, and then terminates their wrappers. Returns `false` if the deadline
    /// passes first.
    pub(super) async fn finish(&self, tree: &impl ProcessTree, deadline: Instant) -> bool {
        let started_at = Instant::now();
        let processes = loop {
            match tree.list().await {
                Some(processes) if !processes.iter().any(|p| self.programs.contains(&p.pid)) => {
                    break processes;
                }
                _ if Instant::now() >= deadline => return false,
                _ => {
                    let pause = (started_at.elapsed() / 8).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
                    sleep_until(deadline.min(Instant::now() + pause)).await;
                }
            }
        };
        let wrappers: Vec<_> =
            processes.iter().rev().map(|p| p.pid).filter(|pid| self.wrappers.contains(pid)).collect();
        if !wrappers.is_empty() {
            tree.signal(&[each(Signal::SIGTERM, &wrappers), each(Signal::SIGCONT, &wrappers)].concat()).await;
        }
        true
    }
}

/// Sends the stop signal to the programs of an instance that runs without a container. After they have
/// exited, sends it to the rest of the instance's process group.
pub(super) async fn stop_local(root: Process, signal: Signal, deadline: Instant) {
    let processes = root.list().await.unwrap_or_default();
    let recipients = match (Recipients::find_signalled(&processes), Recipients::find(&processes, signal)) {
        (None, Some(found)) => found.send(&root, signal).await.then_some(found),
        (signalled, _) => signalled,
    };
    if let Some(recipients) = recipients
        && !recipients.finish(&root, deadline).await
    {
        return;
    }
    root.signal_group(signal);
}

fn each(signal: Signal, pids: &[i32]) -> Vec<(Signal, i32)> {
    pids.iter().map(|pid| (signal, *pid)).collect()
}

/// Treats a local process and its descendants as a process tree.
impl ProcessTree for Process {
    async fn list(&self) -> Option<Vec<ProcessInfo>> {
        let root = *self;
        tokio::task::spawn_blocking(move || read_tree(root)).await.ok()
    }

    async fn signal(&self, signals: &[(Signal, i32)]) -> bool {
        signals
            .iter()
            .filter(|(signal, pid)| kill(Pid::from_raw(*pid), *signal).is_ok() && *signal != Signal::SIGSTOP)
            .count()
            > 0
    }
}

fn read_tree(root: Process) -> Vec<ProcessInfo> {
    let mut processes = Vec::new();
    let mut pids = Vec::from_iter(root.is_alive().then_some(root.pid));
    while let Some(pid) = pids.pop().filter(|_| processes.len() < MAX_PROCESSES) {
        let [stat, command_line] =
            ["stat", "cmdline"].map(|name| std::fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default());
        processes.extend(ProcessInfo::parse(
            &String::from_utf8_lossy(&stat),
            &String::from_utf8_lossy(&command_line),
        ));
        pids.extend(proc::children(pid).iter().map(|child| child.process.pid));
    }
    processes
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::Signal;

    use super::{ProcessInfo, Recipients};

    /// Each process is the child of the one before it, and `!` marks those that catch SIGTERM.
    fn find(chain: &str) -> Option<(Vec<i32>, Vec<i32>)> {
        let parse = |(pid, command): (i32, &str)| {
            let caught = if command.ends_with('!') { 1 << 14 } else { 0 };
            let stat = format!("{pid} (a) b) S {} {}{caught} 0", pid - 1, "0 ".repeat(29));
            ProcessInfo::parse(&stat, command.trim_end_matches('!')).unwrap()
        };
        let processes: Vec<_> = (1..).zip(chain.split(" > ")).map(parse).collect();
        Recipients::find(&processes, Signal::SIGTERM).map(|found| (found.wrappers, found.programs))
    }

    #[test]
    fn signal_goes_to_the_program_below_its_wrappers() {
        assert_eq!(find("/sbin/docker-init > celery worker! > celery worker!"), Some((vec![], vec![2])));
        assert_eq!(find("tini > npm run worker! > sh -c > node w.js!"), Some((vec![2, 3], vec![4])));
        assert_eq!(find("node /opt/yarn-4.5.0.cjs! > node w.js!"), Some((vec![1], vec![2])));
        assert_eq!(find("/bin/bash ./start > shoryuken!"), Some((vec![1], vec![2])));
        assert_eq!(find("bun run worker! > bun run app.js! > ffmpeg!"), Some((vec![1], vec![2])));
        assert_eq!(find("/bin/sh ./start! > node w.js!"), None);
        assert_eq!(find("tini > sh -c > /bin/sh /app/work! > sleep 5"), Some((vec![2], vec![3])));
        assert_eq!(find("npm run work! > sh -c > bash ./work! > node w.js!"), Some((vec![1, 2], vec![3])));
        assert_eq!(find("sh -c > python plain.py > python helper.py!"), None);
    }
}
