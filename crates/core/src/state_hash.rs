//! Hashes of the replicated state.
//!
//! Applying an entry writes human-readable messages into the state: refusals, notifications and parts of
//! events. Two program versions may word them differently, so the hash that nodes compare excludes them.

use std::io::{BufWriter, Write};

use digest_io::IoWrapper;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::command::{Outcome, Rejection, Reply};
use crate::model::{
    AuditEntry, AuditOutcome, Cause, ClusterState, Deployment, Event, EventKind, MachineEvent,
};

impl ClusterState {
    /// Returns the hex SHA-256 of the whole state. Equal logs give equal hashes within one program version.
    #[must_use]
    pub fn hash(&self) -> String {
        digest(|out| encode(out, self))
    }

    /// Returns the hash that nodes compare. Equal logs give equal hashes regardless of message wording.
    #[must_use]
    pub fn comparable_hash(&self) -> String {
        digest(|out| self.write_without_messages(out))
    }

    /// Encodes the cluster state without the human-readable messages that `apply` generates. Long lists are
    /// copied one record at a time.
    pub fn write_without_messages(&self, out: &mut BufWriter<&mut dyn Write>) {
        let mut state = self.clone();
        for event in std::mem::take(&mut state.events).values() {
            encode(out, &strip_event_text(event.clone()));
        }
        for deployment in std::mem::take(&mut state.deployments).values() {
            encode(out, &strip_deployment_text(deployment.clone()));
        }
        for (key, reply) in &std::mem::take(&mut state.replies) {
            encode(out, &(key, strip_reply_text(reply.clone())));
        }
        let older = std::mem::take(&mut state.audit.older);
        let newest = std::mem::take(&mut state.audit.entries);
        for entry in older.values().map(|older| &older.entry).chain(newest.values()) {
            let AuditEntry { index, wall_time, kind, actor, address, project, outcome, .. } = &**entry;
            let outcome = match outcome {
                AuditOutcome::Done | AuditOutcome::NoChange => outcome.clone(),
                AuditOutcome::Refused { .. } => AuditOutcome::Refused { reason: String::new() },
            };
            encode(out, &(index, wall_time, kind, actor, address, project, outcome));
        }
        // The audit log's hash chain depends on the messages, so exclude the chain too.
        state.audit.base_hash.clear();
        for notification in state.notifications.queue.values_mut() {
            notification.title.clear();
            notification.details.clear();
            if let Some(deployment) = &mut notification.deployment {
                deployment.reason.clear();
                deployment.url.clear();
            }
        }
        for channel in state.notifications.channels.values_mut() {
            channel.last_sent.iter_mut().for_each(|sent| sent.title.clear());
            channel.last_failure.iter_mut().for_each(|failure| failure.title.clear());
        }
        for repository in state.repositories.values_mut() {
            repository.failure.iter_mut().for_each(String::clear);
        }
        encode(out, &state);
    }
}

fn digest(write_content: impl FnOnce(&mut BufWriter<&mut dyn Write>)) -> String {
    let mut hasher = IoWrapper(Sha256::new());
    // No explicit flush is needed: the writer flushes when it is dropped, and writing to a digest cannot fail.
    write_content(&mut BufWriter::new(&mut hasher));
    hex::encode(hasher.0.finalize())
}

/// Encodes a value as `MessagePack`. `out` has the same type as the writer of the snapshot codec, so that the
/// compiler generates the state's serialization code only once.
#[expect(clippy::expect_used, reason = "the writers are hashers, which cannot fail")]
fn encode(out: &mut BufWriter<&mut dyn Write>, value: &impl Serialize) {
    rmp_serde::encode::write_named(out, value).expect("the state has only encodable types");
}

/// Clears the messages that `apply` generates in an event, because their wording can differ between versions.
/// Text that is copied from a log entry stays, because it is the same on all nodes.
fn strip_event_text(mut event: Event) -> Event {
    match &mut event.kind {
        EventKind::Accepted { source, .. } => *source = Box::default(),
        EventKind::Crashed { exit_reason: text, .. }
        | EventKind::Machine { change: MachineEvent::NodeDegraded { reason: text, .. } } => text.clear(),
        EventKind::Reverting { cause, .. } | EventKind::Failed { cause, .. } => strip_cause_text(cause),
        EventKind::Machine {
            change:
                MachineEvent::NodeRecovered { .. }
                | MachineEvent::NodeRebooting { .. }
                | MachineEvent::NodeRebooted { .. }
                | MachineEvent::NodeOverdue { .. }
                | MachineEvent::AddressMoved { .. }
                | MachineEvent::AddressFailed { .. },
        }
        | EventKind::Building { .. }
        | EventKind::BuildPostponed { .. }
        | EventKind::Storing { .. }
        | EventKind::Built { .. }
        | EventKind::AssetsArchived { .. }
        | EventKind::AssetsPurged { .. }
        | EventKind::ReleaseCommandStarted { .. }
        | EventKind::ReleaseCommandDone { .. }
        | EventKind::Starting { .. }
        | EventKind::Healthy { .. }
        | EventKind::SmokeTestStarted { .. }
        | EventKind::SmokeTestPassed { .. }
        | EventKind::Admitted { .. }
        | EventKind::Unhealthy { .. }
        | EventKind::Draining { .. }
        | EventKind::Drained { .. }
        | EventKind::DrainTimedOut { .. }
        | EventKind::Removed { .. }
        | EventKind::TrafficShifted { .. }
        | EventKind::Paused { .. }
        | EventKind::Resumed { .. }
        | EventKind::Promoted { .. }
        | EventKind::Analyzed { .. }
        | EventKind::Watching { .. }
        | EventKind::Unserved { .. }
        | EventKind::AppDown { .. }
        | EventKind::AppRecovered { .. }
        | EventKind::OutOfMemory { .. }
        | EventKind::JobProblem { .. }
        | EventKind::VolumeTaskFailed { .. }
        | EventKind::VolumesReplaced { .. }
        | EventKind::VolumeMissing { .. }
        | EventKind::Data { .. }
        | EventKind::Migration { .. }
        | EventKind::Database { .. }
        | EventKind::Target { .. }
        | EventKind::Ended { .. }
        | EventKind::Scaled { .. }
        | EventKind::Stopped { .. }
        | EventKind::Asleep
        | EventKind::Awake
        | EventKind::Started { .. }
        | EventKind::DomainsSkipped { .. }
        | EventKind::SettingsChanged(_)
        | EventKind::DomainAdded { .. }
        | EventKind::DomainRemoved { .. }
        | EventKind::CertificateIssued { .. }
        | EventKind::CertificateRemoved { .. }
        | EventKind::CertificateFailed { .. }
        | EventKind::CertificateExpiring { .. }
        | EventKind::BackupFailed { .. }
        | EventKind::MaintenanceStarted { .. }
        | EventKind::MaintenanceEnded { .. }
        | EventKind::NodeLost { .. }
        | EventKind::QuorumAtRisk { .. }
        | EventKind::DiskLow { .. }
        | EventKind::NodeReturned { .. }
        | EventKind::NodeJoined { .. }
        | EventKind::NodeCordoned { .. }
        | EventKind::NodeUncordoned { .. }
        | EventKind::NodeDraining { .. }
        | EventKind::NodeDrained { .. }
        | EventKind::NodeRemoved { .. } => {}
    }
    event
}

fn strip_deployment_text(mut deployment: Deployment) -> Deployment {
    deployment
        .cause
        .iter_mut()
        .chain(&mut deployment.build_failure)
        .for_each(|cause| strip_cause_text(cause));
    deployment
}

fn strip_cause_text(cause: &mut Cause) {
    match cause {
        Cause::Exited { exit_reason: text, .. }
        | Cause::CrashLoop { exit_reason: text, .. }
        | Cause::Unhealthy { last_check: text, .. }
        | Cause::Deadline { waiting_for: text, .. }
        | Cause::Build { reason: text, .. }
        | Cause::Schema { reason: text }
        | Cause::ReleaseCommand { reason: text, .. } => text.clear(),
        Cause::Traffic { .. }
        | Cause::Migration { .. }
        | Cause::SmokeTest { .. }
        | Cause::Unserved { .. }
        | Cause::HomePage { .. }
        | Cause::WorkerErrors { .. }
        | Cause::OtherService { .. }
        | Cause::Cancelled { .. } => {}
    }
}

fn strip_reply_text(mut reply: Reply) -> Reply {
    match &mut reply.outcome {
        Outcome::Rejected(
            Rejection::NotFound { subject: text }
            | Rejection::Invalid { reason: text }
            | Rejection::Conflict { reason: text }
            | Rejection::Denied { reason: text },
        ) => text.clear(),
        Outcome::Rejected(Rejection::Stale { .. }) | Outcome::Done(_) | Outcome::NoChange(_) => {}
    }
    reply
}
