//! On-disk state of an instance that its container cannot provide, or that must outlive the container.
//!
//! Each instance has a directory with these files, none of which contains environment variables:
//!
//! - `instance.json` is written before the container is created, and again with the incarnation once it runs.
//! - `asked` is written before the stop signal, and `signalled` after it.
//! - `killed` is written before a kill at the end of the grace period.
//! - `exit.json` stores the classified exit, so that it is classified only once.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use temps_core::model::{Exit, InstanceId, Millis};

use crate::files;
use crate::host::proc;
use crate::runtime::parse_instance_id;

const RECORD_FILE: &str = "instance.json";
const STOP_REQUESTED_FILE: &str = "asked";
const SIGNALLED_FILE: &str = "signalled";
const KILLED_FILE: &str = "killed";
const EXIT_FILE: &str = "exit.json";

/// An instance's start parameters and, once it has started, the ID of its run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::runtime::docker) struct InstanceRecord {
    pub(in crate::runtime::docker) digest: String,
    pub(in crate::runtime::docker) stop_grace: Millis,
    /// Uniquely identifies this run of the container; `None` until the container runs.
    pub(in crate::runtime::docker) incarnation: Option<String>,
    /// The machine's boot ID when the instance started.
    #[serde(rename = "boot")]
    pub(in crate::runtime::docker) boot_id: String,
    /// The machine's uptime when the instance started.
    #[serde(rename = "uptime")]
    pub(in crate::runtime::docker) uptime_at_start: Millis,
}

#[derive(Clone, Debug)]
pub(in crate::runtime::docker) struct StateDir {
    path: PathBuf,
}

impl StateDir {
    pub(in crate::runtime::docker) fn new(root: &Path, instance: InstanceId) -> Self {
        Self { path: root.join(instance.to_string()) }
    }

    /// Returns the instances that have a state directory.
    pub(in crate::runtime::docker) fn list(root: &Path) -> io::Result<Vec<InstanceId>> {
        let mut instances = Vec::new();
        for entry in std::fs::read_dir(root)? {
            instances.extend(entry?.file_name().to_str().and_then(parse_instance_id));
        }
        Ok(instances)
    }

    pub(in crate::runtime::docker) fn record(&self) -> io::Result<Option<InstanceRecord>> {
        Ok(files::read_json(&self.path.join(RECORD_FILE))?.value())
    }

    pub(in crate::runtime::docker) fn write(&self, record: &InstanceRecord) -> io::Result<()> {
        files::create_private_dir(&self.path)?;
        files::write_json(&self.path.join(RECORD_FILE), record)
    }

    /// Records the stop request. Call this before sending the signal.
    pub(super) fn mark_stop_requested(&self) -> io::Result<()> {
        files::create_private_dir(&self.path)?;
        if self.is_stop_requested() {
            Ok(())
        } else {
            files::write(&self.path.join(STOP_REQUESTED_FILE), b"")
        }
    }

    pub(super) fn is_stop_requested(&self) -> bool {
        self.path.join(STOP_REQUESTED_FILE).exists()
    }

    pub(super) fn mark_signalled(&self) -> io::Result<()> {
        files::write(&self.path.join(SIGNALLED_FILE), b"")
    }

    /// Returns the time since the stop signal, or `None` if none was sent.
    pub(super) fn time_since_signal(&self) -> Option<Duration> {
        let signalled_at =
            std::fs::metadata(self.path.join(SIGNALLED_FILE)).and_then(|m| m.modified()).ok()?;
        // A clock that jumped backwards must not extend the grace period.
        Some(SystemTime::now().duration_since(signalled_at).unwrap_or_default())
    }

    pub(super) fn mark_killed(&self) -> io::Result<()> {
        files::write(&self.path.join(KILLED_FILE), b"")
    }

    /// Clears the kill marker. Used if the container exited before SIGKILL reached it.
    pub(super) fn unmark_killed(&self) {
        let _ = std::fs::remove_file(self.path.join(KILLED_FILE));
    }

    pub(super) fn was_killed(&self) -> bool {
        self.path.join(KILLED_FILE).exists()
    }

    pub(in crate::runtime::docker) fn exit(&self) -> io::Result<Option<Exit>> {
        Ok(files::read_json(&self.path.join(EXIT_FILE))?.value())
    }

    /// Records the exit status. Does not recreate the directory if it was removed in the meantime.
    pub(super) fn write_exit(&self, exit: &Exit) -> io::Result<()> {
        files::write_json(&self.path.join(EXIT_FILE), exit)
    }

    pub(in crate::runtime::docker) fn remove(&self) -> io::Result<()> {
        files::remove_tree(&self.path)
    }
}

impl InstanceRecord {
    /// Returns a copy of this record, updated for an instance that has just started.
    pub(in crate::runtime::docker) fn with_incarnation(&self, incarnation: String) -> Self {
        Self {
            incarnation: Some(incarnation),
            boot_id: proc::boot_id(),
            uptime_at_start: proc::uptime(),
            ..self.clone()
        }
    }

    /// Returns whether `incarnation` identifies the recorded run. Returns `true` if no run is recorded yet.
    pub(in crate::runtime::docker) fn matches_incarnation(&self, incarnation: &str) -> bool {
        self.incarnation.as_ref().is_none_or(|recorded_incarnation| recorded_incarnation == incarnation)
    }

    /// Returns the ID of the container that was started.
    pub(in crate::runtime::docker) fn container_id(&self) -> Option<&str> {
        self.incarnation.as_ref()?.split('@').next()
    }

    /// Returns whether the machine has rebooted since the instance started.
    pub(super) fn predates_boot(&self) -> bool {
        self.incarnation.is_some() && self.boot_id != proc::boot_id()
    }

    /// Returns the time since the instance started, unaffected by wall-clock jumps.
    pub(in crate::runtime::docker) fn age(&self) -> Duration {
        Duration::from_millis(proc::uptime().saturating_sub(self.uptime_at_start))
    }
}
