//! The forms of secrets. A button carries the time at which its secret was set, so it never acts on a newer value.

use temps_wire::proto::{self, NewSecret, SetSecretsRequest};

use super::TAKES_EFFECT;
use super::variables::{PORT, Stored, port_question};
use crate::dashboard::choices::Target;
use crate::dashboard::format;
use crate::dashboard::forms::{
    Action, Answer, Button, Done, Field, Question, Refusal, Secret, Verbatim, form,
};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct SetSecret(target: &Target) {
        target: Target = Field::hidden(target.clone()),
        name: String = Field::text("Secret name").example("API_KEY").about(&["variable name", "secret name"]),
        value: Secret<Verbatim> = Field::lines("Secret value")
            .about(&["is not Base64", "NUL byte", "variables total"]),
        file: bool = Field::checkbox("Mount as a file in /run/secrets"),
        base64: bool = Field::checkbox("The value is a binary file in Base64").about(&["only for files"]),
    } => Button::new("Set secret")
}

impl Action for SetSecret {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Self { target, name, .. } = self;
        let stored = Stored::load_to_change(session, target).await?;
        if stored.variables.contains(name) {
            let question = Question::new(format!("Replace the variable {name} in {target} with a secret"));
            return Ok(Some(
                question.detail("The variable is deleted. No page shows the value of a secret."),
            ));
        }
        let Some(old) = stored.secret(name) else {
            return Ok((name == PORT && !self.file).then(|| port_question(target)));
        };
        let question = Question::new(format!("Replace the secret {name} in {target}")).detail(origin(old));
        let question = match (old.file, self.file) {
            (true, false) => question.detail("It stays a file in /run/secrets."),
            (false, true) => question.detail("It becomes a file, and is no longer an environment variable."),
            _ => question,
        };
        Ok(Some(question.detail(fate(&stored, name))))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Self { target, name, value: Secret(Verbatim(value)), file, base64 } = self;
        let text = format!("The secret {name} was set in {target}. {TAKES_EFFECT}");
        let set = vec![NewSecret { name, value, file, base64 }];
        change(session, SetSecretsRequest { set, ..request(target) }, text).await
    }
}

form! {
    pub(super) struct RemoveSecret(target: &Target, secret: &proto::Secret) {
        target: Target = Field::hidden(target.clone()),
        name: String = Field::hidden(secret.name.clone()),
        set_ms: u64 = Field::hidden(secret.set_ms),
    } => Button::danger("Remove").named(format!("Remove {}", secret.name))
}

impl Action for RemoveSecret {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Self { target, name, set_ms } = self;
        let stored = load_unchanged(session, target, name, *set_ms).await?;
        let question = Question::new(format!("Remove the secret {name} from {target}"));
        Ok(Some(question.detail(fate(&stored, name))))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The secret {} was removed from {}. {TAKES_EFFECT}", self.name, self.target);
        change(session, SetSecretsRequest { remove: vec![self.name], ..request(self.target) }, text).await
    }
}

form! {
    pub(super) struct ErasePreviousValues(target: &Target, secret: &proto::Secret) {
        target: Target = Field::hidden(target.clone()),
        name: String = Field::hidden(secret.name.clone()),
        set_ms: u64 = Field::hidden(secret.set_ms),
    } => Button::danger("Erase previous values").named(format!("Erase previous values of {}", secret.name))
}

impl Action for ErasePreviousValues {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Self { target, name, set_ms } = self;
        let stored = load_unchanged(session, target, name, *set_ms).await?;
        let mut question = Question::new(format!("Erase the previous values of {name} in {target}"))
            .detail("Every release that has this secret gets its newest value, so no rollback brings an old one back.");
        if stored.pending.changed.contains(name) {
            question = question.detail(
                "The newest value has not been deployed. The live release gets it too, and uses it as soon as an \
                 instance starts. It can then no longer be withdrawn.",
            );
        }
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The previous values of {} in {} were erased.", self.name, self.target);
        change(session, SetSecretsRequest { retire: vec![self.name], ..request(self.target) }, text).await
    }
}

form! {
    pub(super) struct WithdrawSecret(target: &Target, secret: &proto::Secret) {
        target: Target = Field::hidden(target.clone()),
        name: String = Field::hidden(secret.name.clone()),
        set_ms: u64 = Field::hidden(secret.set_ms),
    } => Button::danger("Withdraw new value").named(format!("Withdraw new value of {}", secret.name))
}

impl Action for WithdrawSecret {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Self { target, name, set_ms } = self;
        let pending = load_unchanged(session, target, name, *set_ms).await?.pending;
        if !pending.can_withdraw || !pending.changed.contains(name) {
            return Err(Refusal::outdated(format!("a deployment has taken the new value of {name}")));
        }
        let question = Question::new(format!("Withdraw the new value of {name} in {target}")).detail(
            "The new value is lost. The secret gets the value of the live release, or is removed if that has none.",
        );
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The new value of {} in {} was withdrawn.", self.name, self.target);
        change(session, SetSecretsRequest { withdraw: vec![self.name], ..request(self.target) }, text).await
    }
}

form! {
    pub(super) struct WithdrawRemoval(target: &Target, name: &str) {
        target: Target = Field::hidden(target.clone()),
        name: String = Field::hidden(name.to_owned()),
    } => Button::new("Withdraw removal").named(format!("Withdraw removal of {name}"))
}

impl Action for WithdrawRemoval {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Self { target, name } = self;
        let pending = Stored::load_to_change(session, target).await?.pending;
        if !pending.can_withdraw || !pending.removed.contains(name) {
            return Err(Refusal::outdated(format!("the removal of {name} is no longer pending")));
        }
        let question = Question::new(format!("Keep {name} in {target}, with the value of the live release"));
        Ok(Some(question.detail("It returns as a secret, even if it was a variable.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text =
            format!("{} is a secret of {}, with the value of the live release.", self.name, self.target);
        change(session, SetSecretsRequest { withdraw: vec![self.name], ..request(self.target) }, text).await
    }
}

/// Refuses a button whose secret has been replaced or removed since its page was loaded.
async fn load_unchanged(
    session: &Session,
    target: &Target,
    name: &str,
    set_ms: u64,
) -> Result<Stored, Refusal> {
    let stored = Stored::load_to_change(session, target).await?;
    match stored.secret(name) {
        Some(secret) if secret.set_ms == set_ms => Ok(stored),
        Some(secret) => Err(Refusal::outdated(format!("{} has set a new value of {name}", secret.by))),
        None => Err(Refusal::outdated(format!("the secret {name} no longer exists"))),
    }
}

fn origin(secret: &proto::Secret) -> String {
    format!("It was set by {} on {}.", secret.by, format::time(secret.set_ms).text())
}

/// Says what becomes of a secret's current value when it is replaced or removed.
fn fate(stored: &Stored, name: &str) -> &'static str {
    match stored.pending.can_withdraw && !stored.pending.changed.contains(name) {
        true => "The change takes effect with the next deployment. Until then, you can withdraw it.",
        false => {
            "You may not be able to bring back its current value, because it is not live or a deployment is under way."
        }
    }
}

fn request(Target { project, environment }: Target) -> SetSecretsRequest {
    SetSecretsRequest { project, environment, ..SetSecretsRequest::default() }
}

async fn change(session: &Session, request: SetSecretsRequest, text: String) -> Result<Done, Refusal> {
    let response = session.call(Operations::set_secrets, request).await?;
    Ok(Done::unless(response.no_change, text))
}
