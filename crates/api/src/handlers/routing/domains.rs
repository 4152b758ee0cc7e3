//! Handlers for domains, their certificates and reachability checks.

mod access;
mod acme;
pub(crate) mod cluster;
pub(crate) mod reach;

use std::net::SocketAddr;
use std::time::Duration;

use temps_core::command::Command;
use temps_core::model::{
    Certificate, CertificateId, CertificateOrder, CertificateOrigin, ClusterState, EnvironmentId, Role,
};
use temps_core::routing::domains::{self, DomainOrigin, can_get_certificate};
use temps_core::routing::host;
use temps_identity::certificate::{CertificateInfo, parse};
use temps_identity::seal::{CERT_KEY_PURPOSE, Seal};
use temps_identity::token::Fingerprint;
use temps_ledger::{Proposal, wall_clock};
use temps_wire::proto::{
    self, AddDomainRequest, Domain, DomainChanged, ListDomainsRequest, ListDomainsResponse, Reached,
    RemoveDomainRequest, VerifyDomainRequest, VerifyDomainResponse,
};
use temps_wire::states::{CertificateSource, DomainSource};
use tonic::Status;

pub(crate) use self::acme::set_acme;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::refusal::{ledger_status, rejection_status};
use crate::result::ApiResult;
use crate::{limits, views};

/// Maximum size of a certificate chain or private key.
const MAX_PEM_BYTES: usize = 64 << 10;
/// Maximum number of IP addresses to probe per domain name.
const MAX_ADDRESSES: usize = 16;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn add(
    context: &ApiContext,
    caller: Caller,
    request: AddDomainRequest,
) -> ApiResult<DomainChanged> {
    limits::check_environment(&request.project, &request.environment)?;
    let name = normalise_domain(&request.name)?;
    if request.certificate.is_empty() && request.key.is_empty() {
        return add_name(context, &caller, &request, &name).await;
    }
    let mut uploaded_cert = parse_certificate(context, &name, &request.certificate, &request.key)?;
    let state = context.read_fresh().await?;
    let names = domains::names(&state);
    access::authorize_upload(context, &caller, &state, &names, &name, &uploaded_cert)?;
    let environment_in =
        |state: &ClusterState| state.environment(&request.project, &request.environment).map(|e| e.id);
    // Do not add a name that the environment already serves, because it would then outlive its entry in
    // `temps.toml`.
    let is_served =
        environment_in(&state).zip(names.get(&name)).is_some_and(|(id, owners)| owners.contains_key(&id));
    let needs_restart = !is_served && add_name(context, &caller, &request, &name).await?.needs_restart;
    uploaded_cert.environment = environment_in(&context.ledger.state());
    // Use a separate idempotency key, because `AddDomain` may have used the caller's key.
    let key = caller.ledger_idempotency_key().map(|key| format!("{key}/certificate"));
    let command = Command::PutCertificate(uploaded_cert);
    let proposal = Proposal { key, actor: caller.actor(), command };
    let reply = context.ledger.propose(proposal).await.map_err(|e| ledger_status(&e))?;
    reply.result().map_err(|e| rejection_status(&e))?;
    Ok(DomainChanged { no_change: false, needs_restart })
}

async fn add_name(
    context: &ApiContext,
    caller: &Caller,
    request: &AddDomainRequest,
    name: &str,
) -> ApiResult<DomainChanged> {
    let (project, environment) = (request.project.clone(), request.environment.clone());
    let command = Command::AddDomain { project, environment, name: name.to_owned() };
    let response = propose_change(context, caller, command).await?;
    let state = context.ledger.state();
    let release = state.domains.get(name).and_then(|id| state.live_release(state.environments.get(id)?));
    let uses_addresses = release.is_some_and(|release| temps_core::derived::uses_addresses(&release.spec));
    Ok(DomainChanged { needs_restart: uses_addresses && !response.no_change, ..response })
}

pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemoveDomainRequest,
) -> ApiResult<DomainChanged> {
    let name = normalise_domain(&request.name)?;
    let state = context.read_fresh().await?;
    if !request.certificate_only {
        access::authorize_domain_removal(context, &caller, &state, &name)?;
        return propose_change(context, &caller, Command::RemoveDomain { name }).await;
    }
    let Some((certificate, _)) = state.tls.certificate_for(&name) else {
        return Err(Status::not_found(format!("{name} has no certificate")));
    };
    access::authorize_certificate_removal(context, &caller, &state, &name, certificate)?;
    propose_change(context, &caller, Command::RemoveCertificate { certificate }).await
}

pub(crate) async fn list(
    context: &ApiContext,
    caller: Caller,
    request: ListDomainsRequest,
) -> ApiResult<ListDomainsResponse> {
    let state = context.read_best_effort().await.state;
    let mut domain_views = Vec::new();
    for (name, environments) in domains::names(&state) {
        for (environment, origin) in environments {
            let domain = domain_view(&state, &name, environment, origin);
            let matches_filter = |filter: &str, value: &str| filter.is_empty() || filter == value;
            if caller.can_view(&domain.project)
                && matches_filter(&request.project, &domain.project)
                && matches_filter(&request.environment, &domain.environment)
            {
                domain_views.push(domain);
            }
        }
    }
    // Hide the operator's ACME details from callers without a cluster-wide role.
    let has_global_role = caller.grant.global_role().is_some();
    let redact = |text: &Option<String>| text.clone().filter(|_| has_global_role).unwrap_or_default();
    let acme = state.tls.acme.as_ref().map(|acme| proto::Acme {
        directory: acme.directory.clone(),
        contact: redact(&acme.contact),
        root: redact(&acme.root_cert),
        dns: acme.dns.as_ref().map(|dns| dns.provider.clone()).unwrap_or_default(),
        dns_zones: acme.dns.iter().flat_map(|dns| dns.zones.clone()).collect(),
        profile: acme.profile.clone().unwrap_or_default(),
        has_external_account: acme.external_account.is_some(),
    });
    Ok(ListDomainsResponse { domains: domain_views, acme })
}

pub(crate) async fn verify(
    context: &ApiContext,
    caller: Caller,
    request: VerifyDomainRequest,
) -> ApiResult<VerifyDomainResponse> {
    let name = normalise_domain(&request.name)?;
    let port = match u16::try_from(request.port) {
        Ok(0) => 80,
        Ok(port) => port,
        Err(_) => return Err(Status::invalid_argument("the port must be a number from 1 to 65535")),
    };
    let state = context.read_best_effort().await.state;
    let names = domains::names(&state);
    let is_visible = |(id, _): &(&EnvironmentId, _)| {
        state.project_of_environment(**id).is_some_and(|name| caller.can_view(name))
    };
    let Some((environment, origin)) =
        names.get(&name).and_then(|environments| environments.iter().find(is_visible))
    else {
        return Err(Status::not_found(format!("there is no domain {name:?}; add it first")));
    };
    let mut response = VerifyDomainResponse {
        domain: Some(domain_view(&state, &name, *environment, *origin)),
        ..VerifyDomainResponse::default()
    };
    let ca_fingerprint = context.identity.ca_fingerprint().map_err(|e| Status::internal(e.to_string()))?;
    match resolve_and_probe((&name, port), &name, ca_fingerprint).await {
        Ok(probes) => response.reached = probes,
        Err(reason) => response.unresolved = reason,
    }
    // The problem that made the certificate order fail may have been fixed, so retry now instead of waiting
    // for the backoff.
    if response.reached.iter().any(|probe| probe.here)
        && let Some((order_name, order)) = domains::order_for(&state, &name, *origin)
        && order.failure.is_some()
        // Retries of the shared wildcard count against the rate limits of all projects.
        && (*order_name == name || caller.grant.global_role() == Some(Role::Admin))
    {
        let (key, actor) = (None, caller.actor());
        let proposal =
            Proposal { key, actor, command: Command::RetryCertificate { name: order_name.clone() } };
        response.ordered_again =
            context.ledger.propose(proposal).await.is_ok_and(|reply| reply.result().is_ok());
    }
    Ok(response)
}

/// Resolves `name` and probes each resulting address with `host` as the `Host` header. Returns an error
/// message if the lookup fails.
pub(crate) async fn resolve_and_probe(
    name: (&str, u16),
    host: &str,
    ca_fingerprint: Fingerprint,
) -> Result<Vec<Reached>, String> {
    let lookup_result = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(name)).await;
    let resolved_addresses =
        lookup_result.map_err(|_| "the DNS lookup timed out")?.map_err(|e| e.to_string())?;
    let mut addresses: Vec<SocketAddr> = resolved_addresses.collect();
    addresses.sort();
    addresses.dedup();
    addresses.truncate(MAX_ADDRESSES);
    // IPv6 addresses need brackets in a `Host` header.
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    Ok(futures_util::future::join_all(
        addresses.into_iter().map(|address| probe_address(address, &host, ca_fingerprint)),
    )
    .await)
}

async fn propose_change(context: &ApiContext, caller: &Caller, command: Command) -> ApiResult<DomainChanged> {
    Ok(DomainChanged { no_change: context.propose_change(caller, command).await?, needs_restart: false })
}

/// Normalises a domain name. Also accepts a pasted URL without a path.
pub(crate) fn normalise_domain(text: &str) -> ApiResult<String> {
    limits::check_text_length("the domain", text)?;
    let invalid_domain_error = |reason: &str| {
        let format_hint = "use the form www.example.com, or *.example.com for all subdomains";
        Status::invalid_argument(format!("invalid domain {text:?}: {reason}; {format_hint}"))
    };
    let name = text.trim();
    let name = name.strip_prefix("https://").or_else(|| name.strip_prefix("http://")).unwrap_or(name);
    let name = name.strip_suffix('/').unwrap_or(name);
    if name.contains('/') {
        return Err(invalid_domain_error("a domain must not contain a path"));
    }
    host::normalise_pattern(name).map_err(|e| invalid_domain_error(&e.to_string()))
}

fn parse_certificate(context: &ApiContext, name: &str, chain: &str, key: &str) -> ApiResult<Certificate> {
    limits::check_max_len("the certificate", chain, MAX_PEM_BYTES)?;
    limits::check_max_len("the key", key, MAX_PEM_BYTES)?;
    let CertificateInfo { names, not_before, not_after, issuer } =
        parse(chain, key).map_err(Status::invalid_argument)?;
    let key = Seal::from_identity(&context.identity).seal(CERT_KEY_PURPOSE, key);
    let certificate = Certificate {
        names,
        chain: chain.to_owned(),
        key: key.map_err(|e| Status::internal(e.to_string()))?,
        not_before,
        not_after,
        renew_at: not_after,
        issuer,
        origin: CertificateOrigin::Uploaded,
        environment: None,
    };
    if !certificate.covers(name) {
        let names: Vec<_> = certificate.names.iter().map(String::as_str).collect();
        return Err(Status::invalid_argument(format!(
            "the certificate is for {}, not for {name}",
            names.join(", ")
        )));
    }
    if not_after <= wall_clock() {
        return Err(Status::invalid_argument("the certificate has expired"));
    }
    Ok(certificate)
}

async fn probe_address(address: SocketAddr, name: &str, ca_fingerprint: Fingerprint) -> Reached {
    let problem = reach::probe_node(address, name, ca_fingerprint).await.err();
    Reached {
        address: address.ip().to_canonical().to_string(),
        here: problem.is_none(),
        problem: problem.unwrap_or_default(),
    }
}

fn domain_view(state: &ClusterState, name: &str, environment: EnvironmentId, origin: DomainOrigin) -> Domain {
    let (project, environment) = views::project_and_environment(state, state.environments.get(&environment));
    Domain {
        name: name.to_owned(),
        project,
        environment,
        origin: match origin {
            DomainOrigin::Added => DomainSource::Added,
            DomainOrigin::Release => DomainSource::Release,
            DomainOrigin::Default => DomainSource::Default,
            DomainOrigin::Former => DomainSource::Former,
        }
        .into(),
        certificate: state.tls.certificate_for(name).map(|(id, c)| certificate_view(id, c)),
        order: domains::order_for(state, name, origin).map(|(_, order)| order_view(order)),
        certifiable: can_get_certificate(name),
    }
}

fn certificate_view(id: CertificateId, certificate: &Certificate) -> proto::Certificate {
    let is_acme = certificate.origin == CertificateOrigin::Acme;
    proto::Certificate {
        id: id.to_string(),
        names: certificate.names.iter().cloned().collect(),
        issuer: certificate.issuer.clone(),
        origin: if is_acme { CertificateSource::Acme } else { CertificateSource::Uploaded }.into(),
        not_before_ms: certificate.not_before,
        not_after_ms: certificate.not_after,
        expired: certificate.not_after <= temps_ledger::wall_clock(),
        renew_ms: is_acme.then_some(certificate.renew_at),
    }
}

fn order_view(order: &CertificateOrder) -> proto::CertificateOrder {
    proto::CertificateOrder {
        attempts: order.attempts,
        failure: order.failure.clone().unwrap_or_default(),
        retry_ms: order.failure.as_ref().map(|_| order.retry_at),
    }
}
