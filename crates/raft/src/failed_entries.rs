//! Handles log entries that panic when they are applied, and lets an operator skip them.
//!
//! The state of a node that skips an entry would diverge from that of a node that applies it. To prevent
//! this, every Raft message lists the entries that its sender skips, and a node rejects messages whose list
//! differs from its own. As a result, only nodes that agree on the list can form a quorum.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use temps_core::command::{Entry, Outcome, Reply, Resource};
use temps_core::model::{ClusterState, Index};
use temps_core::{panics, text};
use temps_identity::files::{self, FileMode};
use temps_ledger::wall_clock;
use temps_wire::codec;

const FILE: &str = "failed-entries";

/// An entry that this node cannot apply.
#[derive(Debug)]
pub struct FailedEntry {
    pub index: Index,
    /// A message for operators: what happened, and what to do.
    pub explanation: String,
    /// Whether this is the node's first failure to apply this entry. It is false if an earlier run of the
    /// server stopped at the same entry.
    pub is_new: bool,
}

/// Callback for an entry that panics. It should exit the process. The state may be half updated, so it stays
/// locked during the call.
pub type OnFailedEntry = Arc<dyn Fn(&FailedEntry, &ClusterState) + Send + Sync>;

/// The function that applies log entries, and the callback for an entry that panics.
#[derive(Clone)]
pub struct Applier {
    pub apply: fn(&mut ClusterState, Index, &Entry) -> Reply,
    pub on_failure: OnFailedEntry,
}

impl Default for Applier {
    fn default() -> Self {
        Self { apply: temps_core::apply::apply, on_failure: Arc::new(|_, _| {}) }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Record {
    last_failed: Option<Index>,
    skipped: BTreeSet<Index>,
}

pub(crate) struct FailedEntries {
    file: PathBuf,
    record: Mutex<Record>,
    applier: Applier,
}

impl FailedEntries {
    pub(crate) fn open(data_dir: &Path, applier: Applier) -> io::Result<Self> {
        let file = data_dir.join(FILE);
        let record = match std::fs::read(&file) {
            Ok(bytes) => {
                codec::decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Record::default(),
            Err(error) => return Err(error),
        };
        Ok(Self { file, record: Mutex::new(record), applier })
    }

    pub(crate) fn skipped(&self) -> BTreeSet<Index> {
        self.record.lock().skipped.clone()
    }

    pub(crate) fn apply(&self, state: &mut ClusterState, index: Index, entry: &Entry) -> io::Result<Reply> {
        if self.record.lock().skipped.contains(&index) {
            tracing::warn!(index, "skipping an entry of the log, as an operator has requested");
            state.index = index;
            return Ok(Reply { index, outcome: Outcome::NoChange(Resource::Nothing) });
        }
        let result = panics::catch(|| (self.applier.apply)(state, index, entry));
        // The entry that failed earlier has now been applied, for example after an upgrade. Forget the
        // failure, so that the operator can no longer skip the entry and make this node diverge.
        if result.is_ok() && self.record.lock().last_failed == Some(index) {
            self.update(|record| record.last_failed = None)?;
        }
        result.map_err(|message| {
            let is_new = self.record.lock().last_failed != Some(index);
            if is_new && let Err(error) = self.update(|record| record.last_failed = Some(index)) {
                tracing::error!(%error, "cannot record the entry that has failed");
            }
            // Show only the command's kind, because its fields may contain secrets.
            let command: String = format!("{:?}", entry.command).chars().take_while(char::is_ascii_alphabetic).collect();
            let age = text::duration(wall_clock().saturating_sub(entry.wall_time) / 1_000 * 1_000);
            let explanation = format!(
                "cannot apply log entry {index} ({command}, by {}, {age} ago): {message}. Install a version without this \
                 bug, or run `temps server --skip-entry {index}` on each node that stops here. Skipping undoes that one \
                 change, even if it had been confirmed",
                entry.actor
            );
            let failure = FailedEntry { index, explanation, is_new };
            (self.applier.on_failure)(&failure, state);
            io::Error::other(failure.explanation)
        })
    }

    /// Checks that the sender of a message skips the same log entries as this node.
    ///
    /// One difference is allowed: the sender may skip additional entries that this node has not applied yet.
    /// This node then adopts the sender's list. Rejecting the message instead could block this node forever,
    /// because it may need the sender for a quorum.
    ///
    /// The caller must prevent entries from being applied during the call.
    pub(crate) fn agree_with(&self, theirs: &BTreeSet<Index>, applied: Index) -> Result<(), String> {
        let own = self.skipped();
        if own == *theirs {
            return Ok(());
        }
        if own.is_subset(theirs) && theirs.difference(&own).all(|index| *index > applied) {
            return self
                .update(|record| record.skipped.clone_from(theirs))
                .map_err(|error| error.to_string());
        }
        Err(format!("this node skips the log entries {own:?}, but the sender skips {theirs:?}"))
    }

    fn update(&self, change: impl FnOnce(&mut Record)) -> io::Result<()> {
        let mut record = self.record.lock();
        let mut changed = record.clone();
        change(&mut changed);
        files::write_atomically(&self.file, &codec::encode(&changed), FileMode::OwnerOnly)?;
        *record = changed;
        Ok(())
    }
}

/// Records that this node must skip the log entry `index`, which it has failed to apply. This takes effect at
/// the server's next start.
///
/// # Errors
/// Fails if `index` is not the entry that failed, or if the decision cannot be stored.
pub fn skip_entry(data_dir: &Path, index: Index) -> io::Result<()> {
    let entries = FailedEntries::open(data_dir, Applier::default())?;
    let Record { last_failed, skipped } = entries.record.lock().clone();
    match last_failed {
        _ if skipped.contains(&index) => Ok(()),
        Some(failed) if failed == index => {
            let owner = std::fs::metadata(&entries.file)?;
            entries.update(|record| _ = record.skipped.insert(index))?;
            // Restore the file's owner, so that the unprivileged server can still read the file if the
            // operator runs this command as root.
            chown(&entries.file, Some(owner.uid()), Some(owner.gid()))
        }
        Some(failed) => {
            Err(io::Error::other(format!("the entry that this node cannot apply is {failed}, not {index}")))
        }
        None => Err(io::Error::other(format!(
            "this node has not failed to apply any entry. If it has not reached entry {index} yet, it skips that as the others do"
        ))),
    }
}
