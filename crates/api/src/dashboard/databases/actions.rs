//! The buttons of a database: switch over, promote, back up and remove.

use temps_wire::proto::{Database, DatabaseCopy, DatabaseCopyRequest, DatabaseName, RemoveDatabaseRequest};
use temps_wire::wording::databases as wording;

use super::{LIST_PATH, get};
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct SwitchDatabase(database: &Database, copy: &DatabaseCopy) {
        database: String = Field::hidden(database.name.clone()),
        copy: String = Field::hidden(copy.name.clone()),
        primary: Option<String> = Field::hidden(primary_name(database)),
    } => Button::new("Make primary").named(format!("Make primary: {}", copy.name))
}

impl Action for SwitchDatabase {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let (name, database) = (&self.database, get(session, &self.database).await?);
        if primary_name(&database) != self.primary {
            return Err(Refusal::outdated(format!("the primary of {name} has changed")));
        }
        let question = Question::new(format!("Make {} the primary of {name}", self.copy))
            .detail("No confirmed write is lost.");
        Ok(Some(wording::switch_risk(&database).into_iter().fold(question, Question::detail)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The switchover of {} to {} has begun.", self.database, self.copy);
        let request = DatabaseCopyRequest { database: self.database, copy: self.copy };
        let changed = session.call(Operations::switch_database, request).await?;
        Ok(Done::unless(changed.no_change, text))
    }
}

form! {
    pub(super) struct PromoteCopy(database: &Database, copy: &DatabaseCopy) {
        database: String = Field::hidden(database.name.clone()),
        copy: String = Field::hidden(copy.name.clone()),
    } => Button::danger("Promote").named(format!("Promote {}", copy.name))
}

impl Action for PromoteCopy {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let name = &self.database;
        if let Some(primary) = primary_name(&get(session, name).await?) {
            return Err(Refusal::outdated(format!("{primary} has become the primary of {name}")));
        }
        Ok(Some(Question::new(format!("Promote {} of {name}", self.copy)).detail(wording::PROMOTION_LOSS)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("{} is being promoted to the primary of {}.", self.copy, self.database);
        let request = DatabaseCopyRequest { database: self.database, copy: self.copy };
        let changed = session.call(Operations::promote_database, request).await?;
        Ok(Done::unless(changed.no_change, text))
    }
}

form! {
    pub(super) struct BackUpDatabase(database: &Database) {
        database: String = Field::hidden(database.name.clone()),
    } => Button::new("Back up and test now")
}

impl Action for BackUpDatabase {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = DatabaseName { database: self.database.clone() };
        session.call(Operations::back_up_database, request).await?;
        Ok(Done::new(format!(
            "A backup of {} and its restore test were requested. Their result appears under Backups.",
            self.database
        )))
    }
}

form! {
    pub(super) struct RemoveDatabase(database: &Database) {
        database: String = Field::hidden(database.name.clone()),
    } => Button::danger("Remove database")
}

impl Action for RemoveDatabase {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let database = get(session, &self.database).await?;
        if !database.links.is_empty() {
            let users = wording::applications(&database);
            return Err(Refusal::outdated(format!("{} has been linked to {users}", database.name)));
        }
        let id = session.context.ledger.state().project(&database.name).map(|project| project.id);
        let question = Question::new(format!("Remove the database {}", database.name)).about(id);
        Ok(Some(question.detail(format!("{}.", wording::removal_effect(&database)))))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RemoveDatabaseRequest { database: self.database.clone(), force: false };
        let changed = session.call(Operations::remove_database, request).await?;
        let mut text = format!("The removal of {} has begun.", self.database);
        if !changed.removed_id.is_empty() {
            text += &format!(" Once its last writes are saved, it is listed as {}.", changed.removed_id);
        }
        if !changed.revoked.is_empty() {
            text += &format!(" These lose their access to it: {}.", changed.revoked.join(", "));
        }
        Ok(Done::new(text + " Its volumes are kept until you delete them.").at(LIST_PATH))
    }
}

fn primary_name(database: &Database) -> Option<String> {
    wording::primary(database).map(|copy| copy.name.clone())
}
