//! Handlers for public addresses, which fail over between healthy nodes.

use temps_core::command::{AddressCommand, Command};
use temps_core::model::{AddressMethod, ClusterState, PublicAddress};
use temps_core::nodes::public_addresses;
use temps_wire::proto::{
    self, AddAddressRequest, AddressChanged, ListAddressesRequest, ListAddressesResponse,
    RemoveAddressRequest,
};
use tonic::Status;

use super::providers::{self, DNS_PROVIDERS, FLOATING_PROVIDERS};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::merge::{self, Unset};
use crate::limits;
use crate::result::ApiResult;

pub(crate) async fn add(
    context: &ApiContext,
    caller: Caller,
    request: AddAddressRequest,
) -> ApiResult<AddressChanged> {
    let address = normalise_address(&request.address)?;
    let no_change = merge::propose(context, &caller, |state| {
        let method = merge_method(context, &request, state.addresses.get(&address).map(|a| &a.method))?;
        Ok(Command::Addresses(AddressCommand::Add { address: address.clone(), method, basis: None }))
    })
    .await?;
    Ok(AddressChanged { no_change })
}

fn merge_method(
    context: &ApiContext,
    request: &AddAddressRequest,
    stored: Option<&AddressMethod>,
) -> ApiResult<AddressMethod> {
    let AddAddressRequest { address: _, method, interface, provider, settings, unset } = request;
    for (label, text) in [("the method", method), ("the interface", interface), ("the provider", provider)] {
        limits::check_text_length(label, text)?;
    }
    let has_provider = !provider.is_empty() || !settings.is_empty();
    let has_interface = !interface.is_empty();
    let unset = Unset::new(unset, &[("interface", has_interface)])?;
    let stored = stored.filter(|stored| method.is_empty() || stored.as_str() == method);
    let build_provider = |kind| {
        providers::merge_provider(context, kind, provider, settings, stored.and_then(AddressMethod::provider))
    };
    let method = match stored.map_or(method.as_str(), |stored| stored.as_str()) {
        "virtual" => AddressMethod::Virtual {
            interface: unset.merge("interface", interface, stored.and_then(interface_of)),
        },
        "floating" => AddressMethod::Floating(build_provider(("floating IP provider", FLOATING_PROVIDERS))?),
        "dns" => AddressMethod::Dns(build_provider(("DNS provider", DNS_PROVIDERS))?),
        "balancer" => AddressMethod::Balancer,
        other => {
            return Err(Status::invalid_argument(format!(
                "unknown method {other:?}; expected virtual, floating, dns or balancer"
            )));
        }
    };
    if has_provider && method.provider().is_none() {
        return Err(Status::invalid_argument(format!(
            "the `{}` method does not accept a provider or provider settings",
            method.as_str()
        )));
    }
    if has_interface && !matches!(method, AddressMethod::Virtual { .. }) {
        return Err(Status::invalid_argument("an interface can only be set for a virtual address"));
    }
    Ok(method)
}

fn interface_of(method: &AddressMethod) -> Option<&String> {
    if let AddressMethod::Virtual { interface } = method { interface.as_ref() } else { None }
}

pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemoveAddressRequest,
) -> ApiResult<AddressChanged> {
    let command =
        Command::Addresses(AddressCommand::Remove { address: normalise_address(&request.address)? });
    Ok(AddressChanged { no_change: context.propose_change(&caller, command).await? })
}

pub(crate) async fn list(
    context: &ApiContext,
    _: Caller,
    _: ListAddressesRequest,
) -> ApiResult<ListAddressesResponse> {
    let state = context.read_best_effort().await.state;
    Ok(ListAddressesResponse {
        addresses: state
            .addresses
            .iter()
            .map(|(name, address)| address_view(&state, name, address))
            .collect(),
    })
}

fn address_view(state: &ClusterState, name: &str, address: &PublicAddress) -> proto::PublicAddress {
    proto::PublicAddress {
        address: name.to_owned(),
        method: address.method.as_str().to_owned(),
        provider: address.method.provider().map(|provider| provider.name.clone()).unwrap_or_default(),
        nodes: address.applied_nodes.iter().map(|node| state.node_name(*node)).collect(),
        moving: address.applied_nodes != address.nodes,
        problem: public_addresses::address_problem(state, address).unwrap_or_default(),
        interface: interface_of(&address.method).cloned().unwrap_or_default(),
        obstacles: public_addresses::ineligibility_reasons(state, address),
    }
}

fn normalise_address(address: &str) -> ApiResult<String> {
    limits::check_text_length("the address", address)?;
    public_addresses::normalise(address).map_err(Status::invalid_argument)
}
