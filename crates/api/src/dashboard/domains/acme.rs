//! The forms of the account with an ACME server.

use temps_core::model::Role;
use temps_wire::proto::{Acme, AcmeDns, SetAcmeRequest};
use temps_wire::wording::{acme, address};

use super::actions::list;
use crate::auth::scope::Scope;
use crate::dashboard::forms::{
    Action, Answer, Button, Done, Edit, Field, Pem, Question, Refusal, Secret, Text, Words, form,
};
use crate::dashboard::session::Session;
use crate::handlers::nodes::providers::DNS_PROVIDERS;
use crate::operations::Operations;

const DNS_CHALLENGE: &str = "Wildcard certificates (DNS challenge)";
const BINDING: &str = "External account binding (EAB)";

form! {
    pub(super) struct SetAcme(account: Option<&Acme>) {
        is_new: bool = Field::hidden(account.is_none()),
        directory: Edit<String> = Field::text("ACME directory URL")
            .value(account.map_or(acme::LETS_ENCRYPT_URL, |account| &account.directory).to_owned())
            .about(&["directory"])
            .edited(),
        email: Edit<Option<String>> = Field::text("Contact email address")
            .value(account.map(email))
            .about(&["email"])
            .edited(),
        root: Edit<Option<Pem>> = Field::lines("Root certificate of the server (PEM)")
            .value(account.map(|account| Pem(account.root.clone())))
            .folded("ACME server in your own network")
            .about(&["root certificate"])
            .edited(),
        profile: Edit<Option<String>> = Field::text("Profile name on the ACME server")
            .value(account.map(|account| account.profile.clone()))
            .example("shortlived")
            .folded("Certificate profile")
            .about(&["profile"])
            .edited(),
        dns: Edit<Option<String>> = Field::choice("DNS provider", dns_providers())
            .value(account.map(|account| account.dns.clone()))
            .folded(DNS_CHALLENGE)
            .edited(),
        dns_zones: Edit<Words> = Field::text("Limit to these zones")
            .value(Words(account.map(|account| account.dns_zones.clone()).unwrap_or_default()))
            .example("example.com")
            .folded(DNS_CHALLENGE)
            .about(&["--dns-zone", "zone"])
            .edited(),
        dns_settings: Option<Secret<String>> = Field::lines("Settings to add or change, one NAME=VALUE per line")
            .example("token=…")
            .folded(DNS_CHALLENGE)
            .about(&["setting"]),
        external_id: Option<String> = Field::text("Key ID").folded(BINDING).about(&["--eab-id"]),
        external_key: Option<Secret<String>> = Field::text("Key").folded(BINDING).about(&["--eab-key", "binding"]),
        terms: bool = Field::checkbox("I agree to the terms of the ACME server").about(&["--agree-tos", "terms"]),
    } => Button::new(if account.is_some() { "Save" } else { "Order certificates" })
}

fn email(account: &Acme) -> String {
    account.contact.trim_start_matches("mailto:").to_owned()
}

fn dns_providers() -> impl Iterator<Item = (&'static str, &'static str)> {
    [("", "None: use the HTTP challenge")].into_iter().chain(DNS_PROVIDERS.iter().map(|name| (*name, *name)))
}

/// Returns the account to a user who may change it.
async fn stored_account(session: &Session) -> Result<Option<Acme>, Refusal> {
    session.context.authorize(&session.caller, Role::Admin, Scope::Cluster, "setting the ACME server")?;
    Ok(list(session).await?.acme)
}

impl SetAcme {
    /// Refuses to replace what somebody else has changed since the page was loaded.
    fn check_stored(&self, account: &Acme) -> Result<(), Refusal> {
        self.directory.check_stored("directory", &account.directory)?;
        self.email.check_stored("email", &Some(email(account)))?;
        self.root.check_stored("root", &Some(Pem(account.root.clone())))?;
        self.profile.check_stored("profile", &Some(account.profile.clone()))?;
        self.dns.check_stored("dns", &Some(account.dns.clone()))?;
        self.dns_zones.check_stored("dns_zones", &Words(account.dns_zones.clone()))
    }
}

impl Action for SetAcme {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        match (stored_account(session).await?, self.is_new) {
            (Some(_), true) => Err(Refusal::outdated("automatic certificates have been set up meanwhile")),
            (None, false) => Err(Refusal::outdated("automatic certificates have been stopped meanwhile")),
            (Some(account), false) => {
                self.check_stored(&account)?;
                let (old, new) = (account.directory, &self.directory.value);
                let question = Question::new(format!("Replace the account at {old} with one at {new}"));
                Ok(self.directory.is_changed.then_some(question))
            }
            (None, true) => Ok(None),
        }
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let settings = self.dns_settings.map(|Secret(text)| text).unwrap_or_default();
        let settings =
            address::parse_settings(&settings).map_err(|error| Refusal::of_field("dns_settings", error))?;
        let emptied = [
            ("email", is_emptied(&self.email)),
            ("root", is_emptied(&self.root)),
            ("profile", is_emptied(&self.profile)),
            ("dns", is_emptied(&self.dns)),
            ("dns_zones", is_emptied(&self.dns_zones)),
        ];
        let has_provider = self.dns.value.is_some();
        let dns = AcmeDns {
            provider: self.dns.changed().flatten().unwrap_or_default(),
            zones: self.dns_zones.changed().unwrap_or_default().0,
            settings,
        };
        if !has_provider && dns != AcmeDns::default() {
            return Err(Refusal::of_field(
                "dns",
                "Choose the provider to which the zones and settings belong.",
            ));
        }
        let request = SetAcmeRequest {
            directory: if self.is_new || self.directory.is_changed {
                self.directory.value
            } else {
                String::new()
            },
            email: self.email.changed().flatten().unwrap_or_default(),
            terms_agreed: self.terms,
            root: self.root.changed().flatten().unwrap_or_default().0,
            external_id: self.external_id.unwrap_or_default(),
            external_key: self.external_key.map(|Secret(key)| key).unwrap_or_default(),
            profile: self.profile.changed().flatten().unwrap_or_default(),
            dns: Some(dns).filter(|dns| *dns != AcmeDns::default()),
            unset: emptied
                .iter()
                .filter(|(_, is_emptied)| *is_emptied)
                .map(|(name, _)| (*name).to_owned())
                .collect(),
        };
        // An empty request would stop the orders.
        if acme::is_empty(&request) || session.call(Operations::set_acme, request).await?.no_change {
            return Ok(Done::unchanged());
        }
        let account = stored_account(session).await?.unwrap_or_default();
        Ok(Done::new(format!("The account was saved. {}", acme::describe(&account))))
    }
}

fn is_emptied<T: Text>(field: &Edit<T>) -> bool {
    field.is_changed && field.value.format().is_empty()
}

form! {
    pub(super) struct StopAcme() {} => Button::danger("Stop ordering")
}

impl Action for StopAcme {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let account = stored_account(session).await?;
        let account = account.ok_or_else(|| Refusal::outdated("certificates are no longer ordered"))?;
        let question = Question::new(format!("Stop ordering certificates from {}", account.directory));
        Ok(Some(
            question.detail("Existing certificates are no longer renewed, so HTTPS fails when they expire."),
        ))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let response = session.call(Operations::set_acme, SetAcmeRequest::default());
        Ok(Done::unless(response.await?.no_change, "Certificates are no longer ordered or renewed."))
    }
}
