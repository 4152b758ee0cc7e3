//! Decides whether a service serves HTTP, at which ports, and who may visit it.
//!
//! In Temps, every process that serves HTTP has a public address. One that had none is closed.

use std::collections::BTreeSet;

use super::health::CheckUrl;
use super::ports::Audience;
use super::service::Service;
use super::{Context, images};
use crate::import::draft::{Draft, process_section};
use crate::import::values;

/// Usual ports of web servers, the most likely first.
const WEB_PORTS: [u16; 6] = [80, 3000, 8000, 8080, 5000, 4000];
const MAX_EXTRA_PORTS: usize = 20;

/// Returns whether the first service of a project serves HTTP.
pub(super) fn serves_http(context: &Context<'_>, service: &Service<'_>) -> bool {
    if service.is_published() {
        return true;
    }
    if service.name == context.main_service {
        // It has no port for HTTP, but may have been behind a proxy outside the file.
        let has_other_ports = !service.node["ports"].items().is_empty()
            && service.unknown_port.is_none()
            && !service.ports.iter().any(|port| images::may_be_http(port.number));
        let is_worker = service.ports.is_empty()
            && service.unknown_port.is_none()
            && images::is_auxiliary(service.name, service.image_name);
        return service.backing_port().is_none() && !has_other_ports && !is_worker;
    }
    // Treat a service that is built from source as HTTP if another service calls it over HTTP. This is better
    // than plain TCP, because a deployment drains HTTP requests but not TCP connections.
    service.is_built() && context.network.mentions_of(service).iter().any(|mention| mention.is_http)
}

/// Imports the ports of a process, and returns its main port.
pub(super) fn import_ports(
    draft: &mut Draft,
    context: &Context<'_>,
    service: &Service<'_>,
    process: &str,
    http: bool,
) -> Option<u16> {
    let mentions = context.network.mentions_of(service);
    let mut mentioned: BTreeSet<u16> = mentions.iter().flat_map(|mention| &mention.ports).copied().collect();
    let declared: BTreeSet<u16> = service.ports.iter().map(|port| port.number).collect();
    // `http://api` may also name an upstream of nginx, so any explicit port counts more.
    if mentioned.is_empty() && declared.is_empty() && mentions.iter().any(|mention| mention.is_http) {
        mentioned.insert(80);
    }
    let variable = service.node["environment"]["PORT"].peek().and_then(values::port);
    let checked = CheckUrl::of(service).map(|url| url.port);
    let prefer = |ports: &BTreeSet<u16>| {
        let favorites = [checked, variable].into_iter().flatten().chain(WEB_PORTS);
        favorites.into_iter().find(|port| ports.contains(port)).or(ports.first().copied())
    };
    let port = if http {
        let requested = service
            .domain_variables()
            .filter(|name| !has_path(service, name))
            .filter_map(requested_port)
            .collect();
        let published = service.published_http_ports().map(|port| port.number).collect();
        let others = declared.union(&mentioned).copied().filter(|port| images::may_be_http(*port)).collect();
        service
            .labels
            .port()
            .or_else(|| prefer(&requested))
            .or_else(|| prefer(&published))
            .or_else(|| prefer(&others))
            .or(checked)
            .or(variable)
    } else {
        let known = service.backing_port().filter(|port| mentioned.is_empty() || mentioned.contains(port));
        known.or_else(|| prefer(&mentioned)).or_else(|| prefer(&declared)).or(checked)
    };
    let section = process_section(process);
    draft.set_some(&section, "port", port.map(u32::from));
    if let (Some(variable), Some(port)) = (variable, port)
        && variable != port
    {
        draft.add_note(format!(
            "Temps sets PORT of {} to its `port`, {port}, instead of {variable}.",
            service.name
        ));
    }
    let mut extra_ports: BTreeSet<_> =
        declared.union(&mentioned).copied().chain(service.backing_port()).collect();
    extra_ports.retain(|extra| Some(*extra) != port && !(http && *extra == 80));
    if extra_ports.len() > MAX_EXTRA_PORTS {
        draft.add_note(format!(
            "Other services reach only the first {MAX_EXTRA_PORTS} further ports of {}.",
            service.name
        ));
    }
    if context.services.len() > 1 {
        draft.extend(&section, "extra_ports", extra_ports.into_iter().take(MAX_EXTRA_PORTS).map(u32::from));
    }
    let is_lost = |number: u16| !(http && Some(number) == port);
    let lost =
        service.ports.iter().filter(|port| port.audience > Audience::OtherServices && is_lost(port.number));
    let lost: Vec<_> =
        lost.map(|port| port.number).collect::<BTreeSet<_>>().iter().map(u16::to_string).collect();
    if !lost.is_empty() {
        draft.add_note(format!(
            "Port {} of {} is not exposed externally: applications serve HTTP at their domain, on ports 80 and 443.",
            lost.join(", "),
            service.name
        ));
    }
    port
}

/// Imports the routes of a service that serves HTTP at `port`.
pub(super) fn import_routes(
    draft: &mut Draft,
    context: &Context<'_>,
    service: &Service<'_>,
    port: Option<u16>,
) {
    service.labels.import(draft, &context.labels);
    let name = service.name;
    for variable in service.domain_variables() {
        if let Some(other) = requested_port(variable).filter(|other| Some(*other) != port) {
            draft.add_note(format!(
                "{variable} asks for a route to port {other}, but visitors reach only one port of {name}."
            ));
        }
    }
    let published = service.ports.iter().filter(|candidate| Some(candidate.number) == port);
    let is_gateway = |other: &&Service<'_>| {
        other.name != name && (images::is_gateway(other.image_name) || other.is_published())
    };
    if !service.node["label_file"].items().is_empty() {
        service.node["label_file"].skip("move the labels to `labels`, and import again");
        draft.close(&format!("the labels in the `label_file` of {name} may keep visitors out"));
    }
    if service.labels.has_routers() && context.is_traefik_restricted {
        draft.close("Traefik itself has middlewares for all routers, or no port for everybody");
    } else if service.has_domain()
        && !service.labels.has_routers()
        && service.domain_variables().all(|name| has_path(service, name))
    {
        draft.close(&format!("only a path led to {name}; set `path_prefix`"));
    } else if !service.has_domain() {
        // A published port whose number is unknown may be the HTTP port. Count it only if it is bound to a
        // single host address, so that the guess can restrict access to the site but never widen it.
        let unknown = service.unknown_port.filter(|audience| *audience == Audience::OneAddress);
        match published.map(|port| port.audience).chain(unknown).max() {
            Some(Audience::Everybody) => {}
            Some(Audience::OneAddress) => draft.close(&format!("{name} was published at only one address of its host")),
            _ if name != context.main_service || service.labels.is_disabled() => draft.close(&format!("only other services could reach {name}")),
            _ => match context.services.iter().find(is_gateway) {
                Some(gateway) => draft.close(&format!("visitors could reach {name} only through {}", gateway.name)),
                None if service.unknown_port.is_some() => draft.add_note(format!("{name} publishes an unknown port, and gets a public address. Check its `port`, or set `http = false`.")),
                None => draft.add_note(format!("{name} publishes no port, but gets a public address. If it serves no visitors, set `http = false`.")),
            },
        }
    }
}

/// Returns the port in the name of one of Coolify's variables.
fn requested_port(variable: &str) -> Option<u16> {
    values::port(variable.rsplit('_').next()?)
}

/// Returns whether one of Coolify's variables asks for only a path of a domain.
fn has_path(service: &Service<'_>, variable: &str) -> bool {
    service.node["environment"][variable].peek().is_some_and(|path| path.len() > 1)
}
