//! The forms of the credentials for container registries.

use temps_core::model::canonical_registry;
use temps_wire::proto::{ListRegistriesRequest, Registry, RemoveRegistryRequest, SetRegistryRequest};

use crate::dashboard::forms::{
    Action, Address, Answer, Button, Done, Field, Question, Refusal, Secret, Verbatim, form,
};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct SetRegistry() {
        host: Address = Field::text("Registry").example("ghcr.io"),
        user: String = Field::text("User"),
        password: Secret<Verbatim> = Field::text("Password or token").about(&["password"]),
    } => Button::new("Log in")
}

impl Action for SetRegistry {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let stored = find(session, canonical_registry(&self.host.0)).await?;
        Ok(stored.map(|Registry { host, user, .. }| {
            Question::new(format!("Replace the login of {user} for {host}"))
                .detail(format!("Nodes pull images as {} from now on, with the new password.", self.user))
        }))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Self { host: Address(host), user, password: Secret(Verbatim(password)) } = self;
        let result = format!("The login of {user} for {} was stored", canonical_registry(&host));
        let request = SetRegistryRequest { host, user, password };
        let response = session.call(Operations::set_registry, request).await?;
        let warning = response.warning.map(|warning| format!(", but {warning}")).unwrap_or_default();
        Ok(Done::unless(response.no_change, format!("{result}{warning}.")))
    }
}

form! {
    pub(super) struct RemoveRegistry(registry: &Registry) {
        host: String = Field::hidden(registry.host.clone()),
    } => Button::danger("Remove").named(format!("Remove {}", registry.host))
}

impl Action for RemoveRegistry {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Some(Registry { host, user, .. }) = find(session, &self.host).await? else {
            return Err(Refusal::outdated(format!("there is no longer a login for {}", self.host)));
        };
        let question = Question::new(format!("Remove the login of {user} for {host}"));
        Ok(Some(question.detail("Nodes can no longer pull private images from this registry.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RemoveRegistryRequest { host: self.host.clone() };
        let response = session.call(Operations::remove_registry, request).await?;
        Ok(Done::unless(response.no_change, format!("The login for {} was removed.", self.host)))
    }
}

async fn find(session: &Session, host: &str) -> Result<Option<Registry>, Refusal> {
    let response = session.call(Operations::list_registries, ListRegistriesRequest {});
    Ok(response.await?.registries.into_iter().find(|registry| registry.host == host))
}
