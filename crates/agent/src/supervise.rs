//! The supervisor: the parent process of one application process.
//!
//! It runs separately from the server, so that exit codes and logs survive a server crash or restart. It
//! starts the application, copies its output to the log and records its exit status. It makes no decisions:
//! the server stops the application by signalling it directly.
//!
//! Files in the instance directory: `lock` is held while the supervisor runs, `running.json` identifies the
//! started process, and `exit.json` records its exit. The server creates the `asked` file when it requests a
//! stop.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use temps_core::model::Millis;
use temps_ledger::wall_clock;

use crate::files;
use crate::host::confine::{self, Confinement};
use crate::host::proc::{self, Process};
use crate::logs::{LineSplitter, MAX_FILE_BYTES, RotatedLog, Source};

pub(crate) const RUNNING_FILE: &str = "running.json";
pub(crate) const EXIT_FILE: &str = "exit.json";
pub(crate) const STOP_REQUESTED_FILE: &str = "asked";
const LOCK_FILE: &str = "lock";

/// How long to wait for the instance lock, which a status check may hold briefly.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between checks for processes that outlived the application. The check also runs whenever one of
/// those processes exits.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for remaining output after the last process has exited.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of retries for writing the exit record, one second apart. Space on a full disk may be freed
/// in that time.
const MAX_WRITE_RETRIES: u32 = 300;

/// Describes the process to start. The description is passed on stdin, so that environment variables never
/// appear on disk or in a command line.
#[derive(Serialize, Deserialize)]
pub(crate) struct LaunchRequest {
    /// The command line for `/bin/sh -c`.
    pub(crate) command: String,
    pub(crate) directory: PathBuf,
    /// The complete environment. If a name occurs twice, the later value wins.
    pub(crate) environment: Vec<(String, String)>,
    /// Restricts access to the node's data. `None` means unrestricted.
    #[serde(default)]
    pub(crate) confinement: Option<Confinement>,
}

/// The contents of `running.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StartRecord {
    /// The application process, which leads its own process group.
    pub(crate) app: Process,
    /// The supervisor, which is the application's parent process.
    pub(crate) supervisor: Process,
    /// The kernel's boot ID when the application started.
    #[serde(rename = "boot")]
    pub(crate) boot_id: String,
    /// The machine's uptime when the application started.
    pub(crate) uptime: Millis,
}

/// The contents of `exit.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ExitRecord {
    /// The exit code, if the process exited normally.
    pub(crate) code: Option<i32>,
    /// The signal number, if a signal killed the process.
    pub(crate) signal: Option<i32>,
    /// Explains the exit if there is neither an exit code nor a signal.
    pub(crate) error: Option<String>,
    /// Whether the exit had an external cause, such as a reboot or an operator, rather than an application
    /// failure.
    #[serde(rename = "excused", default)]
    pub(crate) external_cause: bool,
    /// Whether the application left other processes running when it exited.
    #[serde(rename = "left_others", default)]
    pub(crate) left_processes: bool,
    /// Wall-clock time of the exit, for display only.
    #[serde(rename = "wall")]
    pub(crate) wall_time: Millis,
}

impl ExitRecord {
    pub(crate) fn error(message: impl Into<String>) -> Self {
        Self { error: Some(message.into()), wall_time: wall_clock(), ..Self::default() }
    }

    /// Creates a record for an exit that the application did not cause.
    pub(crate) fn external(message: impl Into<String>) -> Self {
        Self { external_cause: true, ..Self::error(message) }
    }
}

/// Runs the supervisor until the application exits. Implements the hidden `supervise DIR` subcommand.
pub fn supervise(dir: &Path) -> ExitCode {
    match run(dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Stderr may be closed.
            let _ = writeln!(io::stderr(), "{}: {error}", dir.display());
            ExitCode::FAILURE
        }
    }
}

/// Tries to lock an instance directory. Returns `None` if a supervisor holds the lock.
pub(crate) fn try_lock(dir: &Path) -> io::Result<Option<File>> {
    let path = dir.join(LOCK_FILE);
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(std::fs::TryLockError::WouldBlock) => Ok(None),
        Err(std::fs::TryLockError::Error(error)) => Err(error),
    }
}

fn run(dir: &Path) -> io::Result<()> {
    // Detach from the server's process group and terminal, to avoid receiving their signals. The call fails
    // harmlessly if this process is already a session leader.
    let _ = nix::unistd::setsid();
    let _signals = catch_signals()?;
    // Adopt the application's orphaned processes.
    nix::sys::prctl::set_child_subreaper(true)?;

    let mut json = String::new();
    io::stdin().read_to_string(&mut json)?;
    let launch: LaunchRequest = serde_json::from_str(&json)?;
    drop(json);
    let _lock = acquire_lock(dir)?;
    if dir.join(RUNNING_FILE).exists() || dir.join(EXIT_FILE).exists() {
        return Err(io::Error::other("this instance has already been started"));
    }

    let mut child = match spawn(&launch) {
        Ok(child) => child,
        Err(error) => {
            record_exit(dir, &ExitRecord::error(format!("the process could not be started: {error}")))?;
            return notify_server();
        }
    };
    drop(launch);
    let leader = i32::try_from(child.id()).map_err(io::Error::other)?;
    if let Err(error) = record_start(dir, leader) {
        let _ = child.kill();
        wait_for_leader(leader);
        kill_remaining_processes(leader, KillScope::All);
        let _ = child.wait();
        return record_exit(
            dir,
            &ExitRecord::error(format!("could not record the start of the process: {error}")),
        );
    }
    notify_server()?;

    let output = OutputCopier::spawn(&mut child, dir);
    wait_for_leader(leader);
    let scope = if dir.join(STOP_REQUESTED_FILE).exists() { KillScope::OutsideGroup } else { KillScope::All };
    let had_remaining_processes = kill_remaining_processes(leader, scope);
    let status = child.wait()?;
    output.wait();
    let code = status.code();
    let signal = status.signal();
    record_exit(
        dir,
        &ExitRecord {
            code,
            signal,
            left_processes: had_remaining_processes,
            wall_time: wall_clock(),
            ..ExitRecord::default()
        },
    )
}

/// Makes SIGTERM, SIGINT, SIGHUP and SIGQUIT no-ops. They are caught rather than ignored or blocked, because
/// the application would inherit an ignored or blocked signal.
fn catch_signals() -> io::Result<tokio::runtime::Runtime> {
    use tokio::signal::unix::{SignalKind, signal};
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let guard = runtime.enter();
    for kind in [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup(), SignalKind::quit()] {
        drop(signal(kind)?);
    }
    drop(guard);
    Ok(runtime)
}

/// Acquires the instance lock. Normally the server has already acquired the lock and passed it in as the
/// stderr file descriptor, so that the directory stays locked while the supervisor starts.
fn acquire_lock(dir: &Path) -> io::Result<File> {
    let inherited_file = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let file_id = |m: &Metadata| (m.dev(), m.ino());
    let lock_id = std::fs::metadata(dir.join(LOCK_FILE)).as_ref().map(file_id).ok();
    if lock_id == Some(file_id(&inherited_file.metadata()?)) && inherited_file.try_lock().is_ok() {
        return Ok(inherited_file);
    }
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        if let Some(lock) = try_lock(dir)? {
            return Ok(lock);
        }
        if Instant::now() > deadline {
            return Err(io::Error::other("this instance already has a supervisor"));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn spawn(launch: &LaunchRequest) -> io::Result<Child> {
    let mut command = Command::new("/bin/sh");
    command
        .arg("-c")
        .arg(&launch.command)
        .current_dir(&launch.directory)
        .env_clear()
        .envs(launch.environment.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    confine::spawn(launch.confinement.as_ref(), &mut command)
}

fn record_start(dir: &Path, leader: i32) -> io::Result<()> {
    let not_found_error = || io::Error::other("process not found in /proc");
    let record = StartRecord {
        app: Process::from_pid(leader).ok_or_else(not_found_error)?,
        supervisor: Process::from_pid(nix::unistd::getpid().as_raw()).ok_or_else(not_found_error)?,
        boot_id: proc::boot_id(),
        uptime: proc::uptime(),
    };
    files::write_json(&dir.join(RUNNING_FILE), &record)
}

/// Notifies the server that the status files are written. Ignores errors, because the server may have exited.
fn notify_server() -> io::Result<()> {
    let mut out = io::stdout();
    let _ = out.write_all(b"ok\n").and_then(|()| out.flush());
    Ok(())
}

/// Waits for the process group leader to exit, without reaping it. The leader's PID stays reserved until
/// [`Child::wait`], so the PID cannot be reused while other members of the group remain.
fn wait_for_leader(leader: i32) {
    loop {
        match waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) {
            Ok(status) => match status.pid() {
                Some(pid) if pid.as_raw() == leader => return,
                Some(pid) => reap(pid.as_raw()),
                None => {}
            },
            Err(Errno::EINTR) => {}
            // The `nix` crate cannot decode this status, for example termination by a real-time signal.
            Err(_) => {
                let zombies: Vec<_> = children().into_iter().filter(|c| c.is_zombie).collect();
                if zombies.iter().any(|c| c.process.pid == leader) {
                    return;
                }
                zombies.iter().for_each(|c| reap(c.process.pid));
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

fn children() -> Vec<proc::Stat> {
    proc::children(nix::unistd::getpid().as_raw())
}

fn reap(pid: i32) {
    let _ = waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG));
}

/// Which processes to kill after the process group leader has exited.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KillScope {
    /// All remaining processes.
    All,
    /// Only processes outside the leader's process group. Group members have received the stop signal, and
    /// the server kills them when the grace period ends.
    OutsideGroup,
}

/// Kills or waits for the application's remaining processes, until only the unreaped group leader is left.
/// Returns whether any other process was still running.
fn kill_remaining_processes(leader: i32, scope: KillScope) -> bool {
    let deadline = Instant::now() + KILL_TIMEOUT;
    let mut had_remaining_processes = false;
    loop {
        let remaining_children: Vec<_> = children().into_iter().filter(|c| c.process.pid != leader).collect();
        if remaining_children.is_empty() {
            return had_remaining_processes;
        }
        had_remaining_processes |= remaining_children.iter().any(|process| !process.is_zombie);
        let mut in_grace_period = false;
        let mut live_processes = Vec::new();
        for process in remaining_children {
            let pid = process.process.pid;
            if process.is_zombie {
                reap(pid);
                continue;
            }
            live_processes.push(process.process);
            if scope == KillScope::OutsideGroup && process.process_group_id == leader {
                in_grace_period = true;
            } else {
                // The process is an unreaped child of the supervisor, so its PID cannot have been reused.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        if !in_grace_period && Instant::now() > deadline {
            return had_remaining_processes;
        }
        // When these processes exit, their children are reparented to the supervisor, so check again.
        if !live_processes.is_empty() {
            proc::wait_for_any_exit(&live_processes, POLL_INTERVAL);
        }
    }
}

fn record_exit(dir: &Path, record: &ExitRecord) -> io::Result<()> {
    let mut retries = 0;
    loop {
        match files::write_json(&dir.join(EXIT_FILE), record) {
            Err(error) if error.kind() != io::ErrorKind::NotFound && retries < MAX_WRITE_RETRIES => {
                retries += 1;
                std::thread::sleep(Duration::from_secs(1));
            }
            other => return other,
        }
    }
}

/// The threads that copy an application's output.
struct OutputCopier {
    done: mpsc::Receiver<()>,
}

impl OutputCopier {
    fn spawn(child: &mut Child, dir: &Path) -> Self {
        let log = Arc::new(Mutex::new(RotatedLog::new(dir, MAX_FILE_BYTES)));
        let (done_tx, done) = mpsc::channel();
        if let Some(pipe) = child.stdout.take() {
            let log = Arc::clone(&log);
            let done_tx = done_tx.clone();
            std::thread::spawn(move || copy_to_log(pipe, Source::Out, &log, &done_tx));
        }
        if let Some(pipe) = child.stderr.take() {
            std::thread::spawn(move || copy_to_log(pipe, Source::Err, &log, &done_tx));
        }
        Self { done }
    }

    /// Waits briefly for stdout and stderr to close. The wait is bounded because an unrelated process could
    /// hold a pipe open forever.
    fn wait(&self) {
        let deadline = Instant::now() + OUTPUT_TIMEOUT;
        for _ in 0..2 {
            let _ = self.done.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        }
    }
}

fn copy_to_log(mut pipe: impl Read, source: Source, log: &Mutex<RotatedLog>, done_tx: &mpsc::Sender<()>) {
    let mut splitter = LineSplitter::new(source);
    let mut buf = vec![0; 64 * 1024];
    loop {
        let lines = match pipe.read(&mut buf) {
            Ok(0) => break,
            Ok(n) => splitter.feed(wall_clock(), &buf[..n]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(_) => break,
        };
        if !lines.is_empty() {
            log.lock().write(&lines);
        }
    }
    log.lock().write(&splitter.finish(wall_clock()));
    let _ = done_tx.send(());
}
