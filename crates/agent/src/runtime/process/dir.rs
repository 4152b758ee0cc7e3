//! The directory that holds all of an instance's state on this node.
//!
//! The server writes:
//!
//! - `instance.json` before anything starts
//! - `asked` before it sends the stop signal
//! - `killed` before it kills the instance at the end of the grace period
//!
//! The supervisor writes `running.json` and `exit.json`. No file contains environment variables.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use temps_core::model::{Endpoint, Exit, InstanceId, Millis};

use crate::files::{self, JsonFile};
use crate::host::proc;
use crate::logs::{TAIL_LINES, last_lines};
use crate::runtime::{DAEMONIZED_MESSAGE, RunInfo};
use crate::supervise::{EXIT_FILE, ExitRecord, RUNNING_FILE, STOP_REQUESTED_FILE, StartRecord, try_lock};

const RECORD_FILE: &str = "instance.json";
const KILLED_FILE: &str = "killed";
/// How long to wait for a killed application to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// An instance's start parameters, written before it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InstanceRecord {
    pub(super) instance: InstanceId,
    pub(super) digest: String,
    pub(super) port: Option<u16>,
    pub(super) stop_grace: Millis,
    /// The stop signal; `None` means SIGTERM.
    #[serde(default)]
    pub(super) stop_signal: Option<String>,
    /// The project and environment names, which label the log that is kept after the instance is removed.
    #[serde(default)]
    pub(super) owner: String,
    /// Whether this is a one-off instance that exits by itself.
    #[serde(rename = "once", default)]
    pub(super) run_once: bool,
}

impl InstanceRecord {
    pub(super) fn stop_signal(&self) -> Signal {
        self.stop_signal.as_deref().and_then(parse_signal).unwrap_or(Signal::SIGTERM)
    }
}

/// Returns whether a log line reports that the listen address is already in use.
fn is_address_in_use(line: &str) -> bool {
    line.contains("EADDRINUSE") || line.to_ascii_lowercase().contains("address already in use")
}

/// Parses a signal name, with or without the `SIG` prefix.
pub(super) fn parse_signal(name: &str) -> Option<Signal> {
    let name = name.to_ascii_uppercase();
    let full_name = if name.starts_with("SIG") { name } else { format!("SIG{name}") };
    full_name.parse().ok()
}

/// An instance's state, as read from its directory.
#[derive(Clone, Debug)]
pub(super) enum DirState {
    /// The directory does not exist.
    Missing,
    /// The instance has not started, and no supervisor is about to start it.
    Unstarted,
    /// A supervisor is about to start the instance.
    Starting,
    Running(StartRecord),
    Exited(ExitRecord),
    /// The supervisor was killed, but the application may still be running.
    Orphaned(StartRecord),
}

#[derive(Clone, Debug)]
pub(super) struct InstanceDir {
    pub(super) id: InstanceId,
    pub(super) path: PathBuf,
}

impl InstanceDir {
    pub(super) fn new(root: &Path, id: InstanceId) -> Self {
        Self { id, path: root.join(id.to_string()) }
    }

    pub(super) fn create(&self, record: &InstanceRecord) -> io::Result<()> {
        files::create_private_dir(&self.home())?;
        files::write_json(&self.path.join(RECORD_FILE), record)
    }

    /// Returns the instance's writable home directory.
    pub(super) fn home(&self) -> PathBuf {
        self.path.join("home")
    }

    pub(super) fn read_record(&self) -> io::Result<Option<InstanceRecord>> {
        Ok(files::read_json(&self.path.join(RECORD_FILE))?.value())
    }

    pub(super) fn read_start_record(&self) -> io::Result<Option<StartRecord>> {
        Ok(files::read_json(&self.path.join(RUNNING_FILE))?.value())
    }

    pub(super) fn state(&self) -> io::Result<DirState> {
        if !self.path.is_dir() {
            return Ok(DirState::Missing);
        }
        let start_record = self.read_start_record()?;
        // Check whether the supervisor is alive before reading the exit file, because the supervisor writes
        // that file and then exits.
        let is_supervised =
            start_record.as_ref().is_some_and(|s| s.boot_id == proc::boot_id() && s.supervisor.is_alive());
        match files::read_json(&self.path.join(EXIT_FILE))? {
            JsonFile::Value(exit_record) => return Ok(DirState::Exited(exit_record)),
            JsonFile::Corrupt => {
                return Ok(DirState::Exited(ExitRecord::error("the instance's exit status cannot be read")));
            }
            JsonFile::Missing => {}
        }
        Ok(match start_record {
            Some(start_record) if is_supervised => DirState::Running(start_record),
            Some(start_record) if start_record.boot_id == proc::boot_id() => DirState::Orphaned(start_record),
            Some(_) => DirState::Exited(ExitRecord::external("the machine was restarted")),
            // The lock is held, so the instance is either starting or running with a corrupt `running.json`.
            // Callers handle both cases the same way.
            None if try_lock(&self.path)?.is_none() => DirState::Starting,
            None => DirState::Unstarted,
        })
    }

    /// Kills an application whose supervisor has died, because nothing would record the application's exit
    /// status or output.
    pub(super) async fn kill_orphan(&self, start_record: &StartRecord) -> ExitRecord {
        start_record.app.signal_group(Signal::SIGKILL);
        let deadline = tokio::time::Instant::now() + KILL_TIMEOUT;
        while start_record.app.is_alive() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let exit_record = ExitRecord::external("the instance was killed because its supervisor was killed");
        let _ = files::write_json(&self.path.join(EXIT_FILE), &exit_record);
        exit_record
    }

    /// Records the stop request. Call this before sending the signal.
    pub(super) fn mark_stop_requested(&self) -> io::Result<()> {
        files::write(&self.path.join(STOP_REQUESTED_FILE), b"")
    }

    pub(super) fn mark_killed(&self) -> io::Result<()> {
        files::write(&self.path.join(KILLED_FILE), b"")
    }

    pub(super) fn run_info(&self, start_record: &StartRecord, port: Option<u16>) -> RunInfo {
        let incarnation = self.incarnation(start_record);
        let endpoint = port
            .map(|port| Endpoint { address: format!("127.0.0.1:{port}"), incarnation: incarnation.clone() });
        let uptime = Duration::from_millis(proc::uptime().saturating_sub(start_record.uptime));
        RunInfo { incarnation, endpoint, uptime }
    }

    pub(super) fn incarnation(&self, start_record: &StartRecord) -> String {
        format!("{}-{}-{}", start_record.app.pid, start_record.app.start, self.id)
    }

    pub(super) fn describe_exit(&self, exit_record: ExitRecord) -> Exit {
        let stop_requested = self.path.join(STOP_REQUESTED_FILE).exists();
        // An instance that was stopped on request needs no log tail.
        let log_tail = if stop_requested { Vec::new() } else { last_lines(&self.path, TAIL_LINES) };
        let hint = if stop_requested { None } else { self.failure_hint(&exit_record, &log_tail) };
        Exit {
            code: exit_record.code,
            signal: exit_record.signal,
            error: exit_record.error.or(hint),
            requested: stop_requested,
            killed_after_grace: self.path.join(KILLED_FILE).exists(),
            oom: false,
            external_cause: exit_record.external_cause,
            disk_full: false,
            log_tail,
        }
    }

    /// Returns advice for the user if the exit code alone would not explain the failure.
    fn failure_hint(&self, exit_record: &ExitRecord, log_tail: &[String]) -> Option<String> {
        let record = self.read_record().ok().flatten()?;
        match exit_record.code? {
            // For a one-off instance, only the exit code matters.
            0 if exit_record.left_processes && !record.run_once => Some(DAEMONIZED_MESSAGE.to_owned()),
            code if code != 0
                && record.port.is_some()
                && log_tail.iter().any(|line| is_address_in_use(line)) =>
            {
                Some(format!(
                    "exit code {code}; the port is already in use: make the application listen on $PORT, which differs for each instance"
                ))
            }
            _ => None,
        }
    }
}
