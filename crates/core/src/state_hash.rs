//! Hashes of the replicated state.
//!
//! Applying an entry writes some messages for people into the state: refusals, notices, parts of events. Two versions of the
//! program may word them differently, so the hash that nodes compare leaves them out.

use std::io::{BufWriter, Write};

use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::command::{Outcome, Receipt, Rejection};
use crate::model::{AuditEntry, AuditOutcome, Cause, ClusterState, Deployment, Event, MachineEvent, What};
use crate::version::{self, ISOLATION};

impl ClusterState {
    /// SHA-256 in hex of the whole state: with one version of the program, equal logs give equal hashes.
    #[must_use]
    pub fn hash(&self) -> String {
        digest(|out| write(out, self))
    }

    /// The hash that nodes compare: equal logs give equal hashes, however their programs word messages. While a node runs a
    /// program that can only hash the whole state, all nodes do that.
    #[must_use]
    pub fn comparable_hash(&self) -> String {
        if version::known_by_all(self) < ISOLATION {
            return self.hash();
        }
        digest(|out| self.write_without_messages(out))
    }

    /// Encodes the state without the messages that `apply` writes. Long lists are copied one record at a time.
    pub fn write_without_messages(&self, out: &mut impl Write) {
        let mut rest = self.clone();
        for event in std::mem::take(&mut rest.events).values() {
            write(out, &of_event(event.clone()));
        }
        for deployment in std::mem::take(&mut rest.deployments).values() {
            write(out, &of_deployment(deployment.clone()));
        }
        for (key, receipt) in &std::mem::take(&mut rest.answered) {
            write(out, &(key, of_receipt(receipt.clone())));
        }
        for entry in std::mem::take(&mut rest.audit.entries).values() {
            let AuditEntry { index, wall, kind, by, from, project, outcome, .. } = &**entry;
            let outcome = match outcome {
                AuditOutcome::Done | AuditOutcome::NoChange => outcome.clone(),
                AuditOutcome::Refused { .. } => AuditOutcome::Refused { why: String::new() },
            };
            write(out, &(index, wall, kind, by, from, project, outcome));
        }
        // The chain's hashes cover the messages.
        rest.audit.before.clear();
        for notice in rest.notifications.notices.values_mut() {
            notice.title.clear();
            notice.lines.clear();
            if let Some(deployment) = &mut notice.deployment {
                deployment.reason.clear();
                deployment.url.clear();
            }
        }
        for channel in rest.notifications.channels.values_mut() {
            channel.last_sent.iter_mut().for_each(|sent| sent.title.clear());
            channel.last_failure.iter_mut().for_each(|failure| failure.title.clear());
        }
        for repository in rest.repositories.values_mut() {
            repository.failure.iter_mut().for_each(String::clear);
        }
        write(out, &rest);
    }
}

fn digest(content: impl FnOnce(&mut BufWriter<Sha256>)) -> String {
    let mut out = BufWriter::new(Sha256::new());
    content(&mut out);
    hex::encode(out.into_inner().expect("a digest takes every byte").finalize())
}

fn write(out: &mut impl Write, value: &impl Serialize) {
    rmp_serde::encode::write_named(out, value).expect("the state has only encodable types");
}

fn of_event(mut event: Event) -> Event {
    if let What::Accepted { source, .. } = &mut event.what {
        *source = Box::default();
    } else if let What::Crashed { how, .. } = &mut event.what {
        how.clear();
    } else if let What::Machine { change: MachineEvent::NodeTrouble { why, .. } } = &mut event.what {
        why.clear();
    } else if let What::Reverting { cause, .. } | What::Failed { cause, .. } = &mut event.what {
        clear(cause);
    }
    event
}

fn of_deployment(mut deployment: Deployment) -> Deployment {
    deployment.cause.iter_mut().chain(&mut deployment.not_built).for_each(|cause| clear(cause));
    deployment
}

fn clear(cause: &mut Cause) {
    match cause {
        Cause::Exited { how: text, .. }
        | Cause::CrashLoop { how: text, .. }
        | Cause::Unhealthy { last_check: text, .. }
        | Cause::Deadline { waiting_for: text, .. }
        | Cause::Build { why: text, .. }
        | Cause::Schema { why: text }
        | Cause::ReleaseCommand { why: text, .. } => text.clear(),
        Cause::Traffic { .. } | Cause::Unserved { .. } | Cause::Cancelled { .. } => {}
    }
}

fn of_receipt(mut receipt: Receipt) -> Receipt {
    match &mut receipt.outcome {
        Outcome::Rejected(
            Rejection::NotFound { what: text }
            | Rejection::Invalid { why: text }
            | Rejection::Conflict { why: text }
            | Rejection::Denied { why: text },
        ) => text.clear(),
        Outcome::Rejected(Rejection::Stale { .. }) | Outcome::Done(_) | Outcome::NoChange(_) => {}
    }
    receipt
}
