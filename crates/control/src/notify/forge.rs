//! Delivers the notifications of a connected repository to its forge.

use std::sync::Arc;

use temps_core::command::{Command, NotifyCommand};
use temps_core::model::{ChannelId, ClusterState, EventId, Notification, Receiver};
use temps_ledger::{Ledger, Proposal};

use super::Notifier;
use crate::forge::{ErrorKind, ForgeClient};
use crate::request::SendError;

/// After this many attempts with an unexpected error, a notification gives way to a later one.
const MAX_BLOCKING_ATTEMPTS: u32 = 8;

/// One notification on its way to a forge.
pub(super) struct Report {
    client: Arc<ForgeClient>,
    channel: ChannelId,
    event: EventId,
}

impl Notifier {
    /// Returns `None` unless the channel belongs to a connected repository.
    pub(super) fn forge_report(
        &mut self,
        state: &ClusterState,
        id: ChannelId,
        event: EventId,
    ) -> Option<Report> {
        let channel = state.notifications.channels.get(&id);
        let channel = channel.filter(|channel| matches!(channel.receiver, Receiver::Forge { .. }))?;
        let repository = state.repositories.get(&state.project(channel.projects.first()?)?.id)?;
        if !self.forge_clients.get(&id).is_some_and(|client| client.is_for(repository)) {
            self.forge_clients.insert(id, Arc::new(ForgeClient::open(&self.seal, repository).ok()?));
        }
        Some(Report { client: Arc::clone(self.forge_clients.get(&id)?), channel: id, event })
    }
}

impl Report {
    /// Succeeds if no retry is needed: the forge has accepted the notification, or its refusal is recorded.
    pub(super) async fn send(
        &self,
        ledger: &dyn Ledger,
        notification: &Notification,
    ) -> Result<(), SendError> {
        let branch = deployed_branch(&ledger.state(), notification);
        let Err(error) = self.client.report(notification, branch.as_deref()).await else { return Ok(()) };
        let blocking_attempts = self.attempts_if_blocking(&ledger.state(), notification);
        let gives_up = match error.kind {
            ErrorKind::Temporary => false,
            ErrorKind::Unexpected => {
                blocking_attempts.is_some_and(|attempts| attempts >= MAX_BLOCKING_ATTEMPTS)
            }
            ErrorKind::Refused(_) | ErrorKind::Unrecorded => true,
            ErrorKind::RateLimited(pause) => {
                return Err(SendError { retry_after: Some(pause), ..SendError::new(error.reason) });
            }
        };
        if gives_up {
            self.record_refusal(ledger, error.reason).await
        } else {
            Err(SendError::new(error.reason))
        }
    }

    /// Returns the number of failed attempts, if a later notification of the environment waits for this one.
    fn attempts_if_blocking(&self, state: &ClusterState, notification: &Notification) -> Option<u32> {
        let pending = &state.notifications.channels.get(&self.channel)?.pending;
        let mut later =
            pending.range(self.event..).skip(1).filter_map(|(id, _)| state.notifications.queue.get(id));
        let is_blocking = later.any(|other| other.environment == notification.environment);
        pending.get(&self.event).copied().filter(|_| is_blocking)
    }

    async fn record_refusal(&self, ledger: &dyn Ledger, reason: String) -> Result<(), SendError> {
        let change = NotifyCommand::Refused {
            channel: self.channel,
            notification: self.event,
            reason: reason.clone(),
        };
        let proposal = Proposal { key: None, actor: "planner".to_owned(), command: Command::Notify(change) };
        ledger.propose(proposal).await.map(drop).map_err(|_| SendError::new(reason))
    }
}

fn deployed_branch(state: &ClusterState, notification: &Notification) -> Option<String> {
    let deployment = state.deployments.get(&notification.deployment.as_ref()?.number)?;
    let commit = state.releases.get(&deployment.to)?.spec.commit.as_ref()?;
    Some(commit.reference.clone()).filter(|branch| !branch.is_empty())
}

#[cfg(test)]
mod tests;
