//! Probes of DNS records.

use std::net::SocketAddr;

use futures_util::{StreamExt, stream};
use temps_core::model::ClusterState;
use temps_core::problems::Area;
use temps_core::routing::domains;
use temps_identity::token::Fingerprint;
use temps_wire::proto::Diagnosis;
use tonic::Status;

use super::CheckFindings;
use crate::context::ApiContext;
use crate::handlers::routing::domains::resolve_and_probe;
use crate::result::ApiResult;

/// Limits on DNS lookups: the total number of names, and the number of concurrent lookups.
const MAX_CHECKED_NAMES: usize = 100;
const MAX_CONCURRENT_LOOKUPS: usize = 50;

/// Resolves application domains and public addresses, and checks that this cluster responds at each address.
pub(super) async fn check_dns(context: &ApiContext, state: &ClusterState) -> ApiResult<Vec<Diagnosis>> {
    let ca_fingerprint = context.identity.ca_fingerprint().map_err(|e| Status::internal(e.to_string()))?;
    let edge_addr =
        state.nodes.get(&context.ledger.node()).and_then(|node| node.edge_http.parse::<SocketAddr>().ok());
    let port = edge_addr.map_or(80, |edge| edge.port());
    let hosts: Vec<_> = domains::names(state).into_keys().filter(|name| !name.starts_with("*.")).collect();
    let is_public = |name: &&String| *name != "localhost" && !name.ends_with(".localhost");
    // An edge identifies its cluster only if the request uses an application's host name, so send such a name
    // when probing public addresses.
    let addresses = state.addresses.keys().filter_map(|address| Some((address, hosts.first()?)));
    let targets: Vec<_> = addresses.chain(hosts.iter().filter(is_public).map(|name| (name, name))).collect();
    let lookups: Vec<_> = targets
        .iter()
        .take(MAX_CHECKED_NAMES)
        .map(|(name, host)| check_name((name, port), host, ca_fingerprint))
        .collect();
    let mut check = CheckFindings::new(Area::Dns);
    check.findings = stream::iter(lookups).buffered(MAX_CONCURRENT_LOOKUPS).concat().await;
    if state.domain == "localhost" && !serves_only_loopback(state) {
        check.add_warning(
            "the cluster's domain is localhost, so other machines cannot reach the default addresses of applications and previews",
            "run `temps cluster domain NAME`, and point *.NAME at the cluster in DNS",
        );
    }
    if targets.len() > MAX_CHECKED_NAMES {
        check.add_warning(
            format!("only {MAX_CHECKED_NAMES} of {} domain names were checked", targets.len()),
            "check the remaining domains with `temps domains verify NAME`",
        );
    }
    Ok(check.findings_or_ok(if targets.is_empty() {
        "there are no public domain names"
    } else {
        "all domain names resolve to this cluster"
    }))
}

/// Whether all edges listen only on loopback, as with `temps dev`.
fn serves_only_loopback(state: &ClusterState) -> bool {
    state
        .nodes
        .values()
        .all(|node| node.edge_http.parse::<SocketAddr>().is_ok_and(|edge| edge.ip().is_loopback()))
}

async fn check_name((name, port): (&str, u16), host: &str, ca_fingerprint: Fingerprint) -> Vec<Diagnosis> {
    let mut check = CheckFindings::new(Area::Dns);
    let fix = "point the domain's DNS records at the cluster's public address (`temps cluster address list`), and remove any other A or AAAA records";
    match resolve_and_probe((name, port), host, ca_fingerprint).await {
        Err(reason) => check.add_problem(format!("{name} does not resolve: {reason}"), fix),
        Ok(probes) => {
            // Report only a warning, because behind a CDN or NAT the node may get a different result than
            // visitors do.
            for probe in probes.iter().filter(|probe| !probe.here) {
                let fix = format!("allow TCP port {port} in the firewall; alternatively, {fix}");
                check.add_warning(
                    format!(
                        "{name} resolves to {}, where no node of this cluster responds: {}",
                        probe.address, probe.problem
                    ),
                    fix,
                );
            }
        }
    }
    check.findings
}
