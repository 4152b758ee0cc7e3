//! Handlers for the cluster's own domain, under which applications have their default addresses.

use temps_core::command::Command;
use temps_core::routing::{domains, host};
use temps_wire::proto::{
    ClusterDomain, ClusterDomainName, DomainChanged, FormerDomain, GetClusterDomainRequest,
};
use tonic::Status;

use super::propose_change;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

pub(crate) async fn get(
    context: &ApiContext,
    _: Caller,
    _: GetClusterDomainRequest,
) -> ApiResult<ClusterDomain> {
    let state = context.read_best_effort().await.state;
    let names = domains::names(&state);
    let former = state.former_domains.iter().map(|name| FormerDomain {
        name: name.clone(),
        addresses: domains::former_addresses(&names, name).count() as u64,
    });
    Ok(ClusterDomain { domain: state.domain.clone(), former: former.collect() })
}

pub(crate) async fn set(
    context: &ApiContext,
    caller: Caller,
    request: ClusterDomainName,
) -> ApiResult<DomainChanged> {
    propose_change(context, &caller, Command::SetClusterDomain { name: parse_name(&request.name)? }).await
}

pub(crate) async fn forget(
    context: &ApiContext,
    caller: Caller,
    request: ClusterDomainName,
) -> ApiResult<DomainChanged> {
    propose_change(context, &caller, Command::ForgetClusterDomain { name: parse_name(&request.name)? }).await
}

fn parse_name(text: &str) -> ApiResult<String> {
    limits::check_text_length("the domain", text)?;
    let invalid = |reason: &str| {
        Status::invalid_argument(format!(
            "invalid domain {text:?}: {reason}; use a name such as apps.example.com"
        ))
    };
    if text.contains([':', '/']) {
        return Err(invalid("it must not have a scheme, a port or a path"));
    }
    host::normalise_pattern(text.trim()).map_err(|error| invalid(&error.to_string()))
}
