//! The page of public addresses, with its forms.

use askama::Template;
use temps_core::nodes::public_addresses::normalise;
use temps_wire::proto::{AddAddressRequest, ListAddressesRequest, PublicAddress, RemoveAddressRequest};
use temps_wire::wording::address;

use super::NODES_PATH;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, Secret, form};
use crate::dashboard::layout::Layout;
use crate::dashboard::session::Session;
use crate::dashboard::{PageResult, render};
use crate::handlers::nodes::providers::{DNS_PROVIDERS, FLOATING_PROVIDERS};
use crate::operations::Operations;
use crate::result::ApiResult;

#[derive(Template)]
#[template(path = "addresses.html")]
struct AddressesPage {
    layout: Layout,
    addresses: Vec<PublicAddress>,
}

pub(in crate::dashboard) async fn addresses_page(session: Session) -> PageResult {
    let addresses = list(&session).await?;
    render(&AddressesPage { layout: Layout::new(&session, NODES_PATH).await, addresses })
}

form! {
    pub(super) struct AddAddress() {
        address: String = Field::text("IP address or DNS name")
            .example("192.0.2.10")
            .about(&["unicast", "address of node", "must be an IP address", "need a name", "is already a"]),
        method: String = Field::choice("Method", methods()),
        interface: Option<String> = Field::text("Network interface")
            .example("eth0")
            .hint("Only for a virtual IP outside the nodes’ subnets.")
            .about(&["interface"]),
        settings: Option<Secret<String>> = Field::lines("Provider settings, one NAME=VALUE per line")
            .example("token=…")
            .hint("Only for a floating IP or DNS records.")
            .about(&["setting", "could reach another server"]),
    } => Button::new("Add address")
}

/// Returns the options of the method. A value is the method, followed by its provider if it has one.
fn methods() -> impl Iterator<Item = (String, String)> {
    let own = |method: &str, label: &str| [(method.to_owned(), label.to_owned())].into_iter();
    let provided = |method: &'static str, label: &'static str, providers: &'static [&'static str]| {
        providers.iter().map(move |name| (format!("{method} {name}"), format!("{label}: {name}")))
    };
    own("virtual", "Virtual IP on a shared network")
        .chain(provided("floating", "Floating IP", FLOATING_PROVIDERS))
        .chain(provided("dns", "DNS records", DNS_PROVIDERS))
        .chain(own("balancer", "Your own load balancer"))
}

impl AddAddress {
    fn request(&self) -> Result<AddAddressRequest, Refusal> {
        let (method, provider) = self.method.split_once(' ').unwrap_or((&self.method, ""));
        let settings = self.settings.as_ref().map_or("", |Secret(text)| text);
        Ok(AddAddressRequest {
            address: normalise(&self.address).map_err(|error| Refusal::of_field("address", error))?,
            method: method.to_owned(),
            interface: self.interface.clone().unwrap_or_default(),
            provider: provider.to_owned(),
            settings: address::parse_settings(settings)
                .map_err(|error| Refusal::of_field("settings", error))?,
            unset: Vec::new(),
        })
    }
}

impl Action for AddAddress {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let request = self.request()?;
        // The API refuses to change the method.
        let is_replaced = |old: &PublicAddress| {
            (&old.address, &old.method) == (&request.address, &request.method)
                && (old.provider != request.provider || self.settings.is_some() || self.interface.is_some())
        };
        Ok(list(session).await?.into_iter().find(is_replaced).map(|old| {
            Question::new(format!("Replace the settings of {} ({})", old.address, address::method(&old)))
                .detail("If the new settings are wrong, the address no longer fails over between nodes.")
        }))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = self.request()?;
        let text = format!("The public address {} was saved.", request.address);
        let response = session.call(Operations::add_address, request).await?;
        Ok(Done::unless(response.no_change, text))
    }
}

form! {
    pub(super) struct RemoveAddress(entry: &PublicAddress) {
        address: String = Field::hidden(entry.address.clone()),
    } => Button::danger("Remove").named(format!("Remove {}", entry.address))
}

impl Action for RemoveAddress {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let entry = list(session).await?.into_iter().find(|entry| entry.address == self.address);
        let entry =
            entry.ok_or_else(|| Refusal::outdated(format!("{} has already been removed", self.address)))?;
        let consequence = match entry.method.as_str() {
            "virtual" => "No node holds it any more, so its visitors no longer reach the cluster.",
            _ => "Temps no longer moves its traffic away from a node that fails.",
        };
        Ok(Some(Question::new(format!("Remove the public address {}", self.address)).detail(consequence)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The public address {} was removed.", self.address);
        let request = RemoveAddressRequest { address: self.address };
        let response = session.call(Operations::remove_address, request).await?;
        Ok(Done::unless(response.no_change, text))
    }
}

async fn list(session: &Session) -> ApiResult<Vec<PublicAddress>> {
    Ok(session.call(Operations::list_addresses, ListAddressesRequest {}).await?.addresses)
}
