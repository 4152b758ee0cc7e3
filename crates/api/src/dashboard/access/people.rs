//! The forms that add people, and that end or restore their access.

use temps_core::access::format_time_left;
use temps_wire::proto::{
    AddPersonRequest, ListPeopleRequest, ListPeopleResponse, Person, PersonCode, RemovePersonRequest,
    RequireSecondFactorRequest, SetPersonRequest,
};
use temps_wire::wording::responses;
use tonic::Status;

use super::roles::{self, ProjectRoles, Reach};
use super::sign_in::CODE_PATH;
use super::{ACCESS_PATH, Lifetime, without_command};
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;
use crate::result::ApiResult;

form! {
    pub(super) struct AddPerson(projects: &[(String, String)]) {
        name: String = Field::text("Name").example("anna@example.com").about(&["the name", "named"]),
        role: Reach = roles::reach_field(),
        valid_for: Option<Lifetime> =
            Field::text("One-time code valid for").example("24h").about(&["valid for at most"]),
        projects: ProjectRoles = roles::project_fields(projects),
    } => Button::new("Add person")
        .explained(format!("You get a one-time code, with which they set a password at {CODE_PATH}."))
}

impl Action for AddPerson {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let grant = roles::grant(self.role, self.projects)?;
        let roles = roles::summary(&grant);
        let ttl_ms = self.valid_for.map_or(0, |lifetime| lifetime.0);
        let request = AddPersonRequest { name: self.name, grant: Some(grant), ttl_ms };
        let issued = session.call(Operations::add_person, request).await?;
        Ok(show_code(&format!("{} ({roles}) to set a password", issued.name), issued))
    }
}

form! {
    pub(super) struct DisablePerson(person: &Person) {
        id: String = Field::hidden(person.id.clone()),
        name: String = Field::hidden(person.name.clone()),
    } => Button::danger("Disable").named(format!("Disable {}", person.name))
}

impl Action for DisablePerson {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        if find(session, &self.id, &self.name).await?.disabled {
            return Err(Refusal::outdated(format!("{} is already disabled", self.name)));
        }
        let question = Question::new(format!("Disable {}", self.name))
            .detail("They are signed out, and cannot sign in until an admin enables them.");
        Ok(Some(with_consequences(question, session, &self.name)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let response = update(session, SetPersonRequest { disabled: Some(true), ..of(&self.name) }).await?;
        Ok(Done::unless(response.no_change, format!("{} was disabled and signed out.", self.name)))
    }
}

form! {
    pub(super) struct EnablePerson(person: &Person) {
        id: String = Field::hidden(person.id.clone()),
        name: String = Field::hidden(person.name.clone()),
    } => Button::new("Enable").named(format!("Enable {}", person.name))
}

impl Action for EnablePerson {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        find(session, &self.id, &self.name).await?;
        let response = update(session, SetPersonRequest { disabled: Some(false), ..of(&self.name) }).await?;
        Ok(Done::unless(response.no_change, format!("{} was enabled.", self.name)))
    }
}

form! {
    pub(super) struct ResetPassword(person: &Person) {
        id: String = Field::hidden(person.id.clone()),
        name: String = Field::hidden(person.name.clone()),
    } => Button::danger("Reset password").named(format!("Reset password of {}", person.name))
}

impl Action for ResetPassword {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        // The reset would end this session before it could show the code.
        if self.name == session.caller.name() {
            return Err(Status::failed_precondition("Change your own password on the Account page.").into());
        }
        let question = Question::new(format!("Reset the password of {}", self.name))
            .detail("They are signed out. You get a one-time code, which they need to set a new password.");
        Ok(Some(match find(session, &self.id, &self.name).await?.has_second_factor {
            true => question.detail("Their second factor is removed."),
            false => question,
        }))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let issued = update(session, SetPersonRequest { reset: true, ..of(&self.name) }).await?;
        Ok(show_code(&format!("{} to set a new password", self.name), issued))
    }
}

form! {
    pub(super) struct RemovePerson(person: &Person) {
        id: String = Field::hidden(person.id.clone()),
        name: String = Field::hidden(person.name.clone()),
    } => Button::danger("Remove").named(format!("Remove {}", person.name))
}

impl Action for RemovePerson {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        find(session, &self.id, &self.name).await?;
        let question = Question::new(format!("Remove {}", self.name))
            .detail("They are signed out, and their account is deleted.");
        Ok(Some(with_consequences(question, session, &self.name)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RemovePersonRequest { person: self.name.clone() };
        let response = session.call(Operations::remove_person, request).await;
        let tokens = responses::remaining_tokens(&response.map_err(without_command)?).join(" ");
        Ok(Done::new(format!("{} was removed and signed out. {tokens}", self.name)).at(ACCESS_PATH))
    }
}

form! {
    pub(super) struct RequireSecondFactor(is_required: &bool) {
        required: bool = Field::hidden(!is_required),
    } => Button::danger(if *is_required { "Make it optional" } else { "Require it" })
}

impl Action for RequireSecondFactor {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        if !self.required {
            let question = Question::new("Let people sign in without a second factor");
            return Ok(Some(question.detail("Those who have one still need it.")));
        }
        let people = list(session).await?.people;
        let locked_out = people.iter().filter(|person| person.has_password && !person.has_second_factor);
        let locked_out: Vec<_> = locked_out.map(|person| person.name.as_str()).collect();
        let consequence = match locked_out[..] {
            [] => "Everybody who has a password already has one.".to_owned(),
            // The operation refuses to lock out its caller, so there is nothing to confirm.
            _ if locked_out.contains(&session.caller.name()) => return Ok(None),
            _ => format!(
                "These people are locked out until their password is reset: {}.",
                locked_out.join(", ")
            ),
        };
        Ok(Some(Question::new("Require a second factor of everybody").detail(consequence)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RequireSecondFactorRequest { required: Some(self.required) };
        let response = session.call(Operations::require_second_factor, request).await?;
        let text = match (self.required, response.locked_out.join(", ").as_str()) {
            (false, _) => "A second factor is now optional.".to_owned(),
            (true, "") => "A second factor is now required.".to_owned(),
            (true, names) => {
                format!("A second factor is now required. These people need a password reset: {names}.")
            }
        };
        Ok(Done::unless(response.no_change, text))
    }
}

pub(super) async fn list(session: &Session) -> ApiResult<ListPeopleResponse> {
    session.call(Operations::list_people, ListPeopleRequest {}).await
}

/// Returns the person that a page showed, and not a later one of the same name. Requests use the name, because
/// the API takes an ID such as `u2` for a name if somebody has that name.
pub(super) async fn find(session: &Session, id: &str, name: &str) -> Result<Person, Refusal> {
    let person =
        list(session).await?.people.into_iter().find(|person| person.id == id && person.name == name);
    person.ok_or_else(|| Refusal::outdated(format!("the account of {name} was removed")))
}

pub(super) async fn update(session: &Session, request: SetPersonRequest) -> Result<PersonCode, Refusal> {
    session.call(Operations::set_person, request).await.map_err(without_command)
}

fn of(name: &str) -> SetPersonRequest {
    SetPersonRequest { person: name.to_owned(), ..SetPersonRequest::default() }
}

fn with_consequences(question: Question, session: &Session, name: &str) -> Question {
    let question = question.detail("Tokens that they have keep working until you revoke them.");
    if name == session.caller.name() { question.detail("This is your own account.") } else { question }
}

fn show_code(purpose: &str, issued: PersonCode) -> Done {
    let title = format!("One-time code for {purpose}, valid for {}", format_time_left(issued.ttl_ms));
    Done::Secret { title, secret: issued.code }
}
