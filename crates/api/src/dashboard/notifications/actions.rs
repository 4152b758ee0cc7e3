//! The buttons of a notification channel.

use temps_wire::proto::{Notification, RemoveNotificationRequest, TestNotificationRequest};
use tonic::Status;

use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct TestChannel(channel: &Notification) {
        name: String = Field::hidden(channel.name.clone()),
    } => Button::new("Test").named(format!("Test {}", channel.name))
}

impl Action for TestChannel {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = TestNotificationRequest { name: self.name.clone() };
        let result = session.call(Operations::test_notification, request).await?;
        if !result.delivered {
            let message = format!("The test message did not reach {}: {}", self.name, result.failure);
            return Err(Status::failed_precondition(message).into());
        }
        Ok(Done::new(format!("The test message reached {}.", self.name)))
    }
}

form! {
    pub(super) struct RemoveChannel(channel: &Notification) {
        name: String = Field::hidden(channel.name.clone()),
    } => Button::danger("Remove").named(format!("Remove {}", channel.name))
}

impl Action for RemoveChannel {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let name = &self.name;
        let channel = super::list(session).await?.into_iter().find(|channel| channel.name == *name);
        let channel =
            channel.ok_or_else(|| Refusal::outdated(format!("the channel {name} no longer exists")))?;
        let consequence =
            format!("Nothing more is sent to {}, not even the messages that are waiting.", channel.to);
        Ok(Some(Question::new(format!("Remove the notification channel {name}")).detail(consequence)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RemoveNotificationRequest { name: self.name.clone() };
        session.call(Operations::remove_notification, request).await?;
        Ok(Done::new(format!("The notification channel {} was removed.", self.name)))
    }
}
