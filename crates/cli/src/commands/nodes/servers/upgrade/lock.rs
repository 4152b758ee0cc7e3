//! Prevents two upgrades from running at once, even from different computers.
//!
//! The lock is a file lock on each machine. It is not stored in the cluster state, because older versions do
//! not support that and the API restarts during an upgrade. An SSH session holds the lock. The lock is
//! released when `temps nodes upgrade` exits, or after a minute without a heartbeat.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use jiff::Timestamp;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use crate::commands::nodes::servers::REPEAT_ADVICE;
use crate::commands::nodes::servers::ssh::{Reply, Ssh, parse_line};
use crate::exit::{Code, Failure};

/// Interval between heartbeats. The remote function `hold_upgrade_lock` releases the lock after 60 seconds
/// without one.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Holds the upgrade lock on a set of machines. Dropping this value unlocks them.
pub(super) struct UpgradeLock {
    started_at: Timestamp,
    /// The SSH sessions that hold the locks, each with the name of its machine.
    sessions: Vec<(String, Child)>,
    /// SSH connections to machines that are locked but not upgraded. They are stored here so that they stay
    /// open.
    connections: Vec<Ssh>,
}

impl UpgradeLock {
    pub(super) fn new() -> Self {
        Self { started_at: Timestamp::now(), sessions: Vec::new(), connections: Vec::new() }
    }

    /// Locks one more machine. Fails with [`Code::Conflict`] if another upgrade has locked it.
    pub(super) async fn extend(&mut self, ssh: &Ssh, login: &Reply) -> Result<(), Failure> {
        let id = format!("{}-{}", self.started_at.as_nanosecond(), std::process::id());
        let address = login.get("connection").and_then(|text| text.split(' ').next()).unwrap_or_default();
        let holder = format!("{id} from {address} since {}", self.started_at.strftime("%F %T UTC"));
        let mut session = start_session(ssh, &holder)?;
        let mut lines = BufReader::new(session.stdout.take().expect("it is piped")).split(b'\n');
        while let Some(line) = lines.next_segment().await? {
            match parse_line(&String::from_utf8_lossy(&line)) {
                Some(("locked", _)) => {
                    self.sessions.push((ssh.target.destination.clone(), session));
                    return Ok(());
                }
                Some(("holder", holder)) => {
                    let (other_id, origin) = holder.split_once(' ').unwrap_or_default();
                    // Succeed if this command already holds the lock, because the user may have named a
                    // machine twice.
                    return if other_id == id { Ok(()) } else { Err(refusal(ssh, origin)) };
                }
                Some(_) | None => {}
            }
        }
        Err(ssh.failure("cannot lock it against other upgrades; check that /run has free space"))
    }

    pub(super) fn keep_open(&mut self, ssh: Ssh) {
        self.connections.push(ssh);
    }

    /// Unlocks the machine at `destination`. Called when inspecting that machine has failed.
    pub(super) fn release(&mut self, destination: &str) {
        self.sessions.retain(|(machine, _)| machine != destination);
    }

    /// Fails if a machine is no longer locked, for example because this computer has slept.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        for (machine, session) in &mut self.sessions {
            if session.try_wait()?.is_some() {
                let text = format!("the connection to {machine} was lost, so another upgrade may have begun");
                return Err(Failure::new(Code::Unreachable, crate::screen::escape(&text)).help(REPEAT_ADVICE));
            }
        }
        Ok(())
    }
}

fn start_session(ssh: &Ssh, holder: &str) -> Result<Child, Failure> {
    let (mut command, script) = ssh.command(&["hold_upgrade_lock", holder])?;
    let (reader, mut writer) = std::io::pipe()?;
    let session = command.stdin(reader).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    // Send the heartbeats from a separate thread, because prompting the user blocks the async runtime. The
    // thread exits when the session closes.
    std::thread::spawn(move || {
        let mut result = writer.write_all(script.as_bytes());
        while result.is_ok() {
            std::thread::sleep(HEARTBEAT_INTERVAL);
            result = writer.write_all(b"\n");
        }
    });
    Ok(session)
}

fn refusal(ssh: &Ssh, origin: &str) -> Failure {
    let failure = ssh.failure(&format!("another upgrade is running, {origin}; this one has changed nothing"));
    Failure { code: Code::Conflict, ..failure }
        .help("wait until it ends; if its computer has lost the connection, that takes a minute")
}
