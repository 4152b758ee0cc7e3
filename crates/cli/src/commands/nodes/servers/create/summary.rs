//! Prints the summary and the next steps once the cluster is ready.

use std::net::IpAddr;

use futures_util::future::join_all;
use serde_json::json;
use temps_identity::token::ApiToken;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{CreateSetupCodeRequest, ListDomainsRequest, ListPeopleRequest};

use super::{CreateArgs, Setup};
use crate::commands::Console;
use crate::commands::backups::read_recovery_key;
use crate::commands::monitoring::doctor;
use crate::commands::nodes::addresses;
use crate::commands::nodes::servers::plan::NewNode;
use crate::commands::nodes::servers::{API_PORT, api, visitors};
use crate::exit::{Code, Failure};
use crate::screen::escape;

const SETUP_CODE_TTL_MS: u64 = 24 * 60 * 60 * 1000;

pub(super) async fn print(
    console: &mut Console,
    args: &CreateArgs,
    setup: &Setup,
    token: &ApiToken,
) -> Result<Code, Failure> {
    let (client, nodes, context) = (console.client()?, &setup.nodes, console.settings.context().value);
    console.screen.note("Checking the cluster");
    let mut findings = doctor::fetch(&client).await?;
    if !args.backups.rehearse {
        visitors::check_ports(nodes, &mut findings).await;
    }
    let records = if args.backups.rehearse { Vec::new() } else { dns_records(&client, nodes).await? };
    let dashboard = format!("https://{}/", nodes[0].machine.endpoint(API_PORT));
    let setup_code = create_setup_code(&client).await?;
    let recipient = api::status(&client).await?.recovery_key.map(|key| key.recipient);
    let key_file = setup.services.key_file.as_ref();
    let key_file =
        key_file.filter(|path| read_recovery_key(path).is_ok_and(|key| Some(key.recipient()) == recipient));
    let name = args.domain.as_ref().map(|domain| format!("*.{domain}"));

    let mut lines = vec![String::new()];
    if args.backups.rehearse {
        lines.push(format!("The rehearsal runs. Look at it with  temps status --context {context}"));
    } else {
        lines.push(format!("The cluster runs, and you are logged in to it (context {context})."));
        lines.push(String::new());
        lines.push(
            if name.is_some() {
                "Add these DNS records:"
            } else {
                "Point the DNS records of all your domains here:"
            }
            .to_owned(),
        );
        lines.extend(
            records
                .iter()
                .map(|(kind, value)| format!("  {}  {kind:<5} {value}", name.as_deref().unwrap_or_default())),
        );
    }
    lines.extend([String::new(), format!("Dashboard:     {dashboard}")]);
    lines.extend(
        setup_code
            .iter()
            .map(|code| format!("Setup code:    {code} (sets your password there; valid for a day)")),
    );
    lines.extend(key_file.map(|path| {
        format!("Recovery key:  {} (keep a copy elsewhere; backups are useless without it)", path.display())
    }));
    let value = json!({
        "context": context,
        "nodes": nodes.iter().map(NewNode::to_json).collect::<Vec<_>>(),
        "dns": records.iter().map(|(kind, value)| json!({ "name": name, "type": kind, "value": value })).collect::<Vec<_>>(),
        "dashboard": dashboard,
        "setup_code": setup_code,
        "key_file": key_file.map(|path| path.display().to_string()),
        "doctor": doctor::to_json(&findings),
    });
    let lines: Vec<_> = lines.iter().map(|line| escape(line)).collect();
    console.print_result(&value, &format!("\n{}\n{}", doctor::render(&findings), lines.join("\n")))?;

    if !args.backups.rehearse
        && client.send(&ListDomainsRequest::default(), Api::list_domains).await?.acme.is_none()
    {
        console
            .screen
            .warn("applications get no certificates until you run  temps cluster acme --agree-to-terms");
    }
    warn_about_login(console, nodes, token).await;
    // Leave DNS and certificate findings out of the exit code, because the user has had no chance to add the
    // DNS records yet.
    findings.retain(|finding| !matches!(finding.check.as_str(), "dns" | "certificates"));
    Ok(doctor::exit_code(&findings))
}

/// Returns the DNS records that the user must create, as pairs of record type and value.
async fn dns_records(client: &Client, nodes: &[NewNode]) -> Result<Vec<(&'static str, String)>, Failure> {
    let addresses = addresses::fetch_addresses(client).await?;
    let mut values: Vec<_> = addresses.into_iter().map(|address| address.address).collect();
    if values.is_empty() {
        for NewNode { machine, address, .. } in nodes {
            values.extend(machine.network.public.iter().map(IpAddr::to_string));
            values.extend(machine.network.public.is_empty().then(|| address.to_string()));
        }
    }
    let kind =
        |value: &str| value.parse::<IpAddr>().map_or("CNAME", |ip| if ip.is_ipv4() { "A" } else { "AAAA" });
    Ok(values.into_iter().map(|value| (kind(&value), value)).collect())
}

async fn create_setup_code(client: &Client) -> Result<Option<String>, Failure> {
    if !client.send(&ListPeopleRequest {}, Api::list_people).await?.people.is_empty() {
        return Ok(None);
    }
    Ok(Some(
        client
            .send(&CreateSetupCodeRequest { ttl_ms: SETUP_CODE_TTL_MS }, Api::create_setup_code)
            .await?
            .code,
    ))
}

/// Warns if the user's next command would not reach this cluster.
async fn warn_about_login(console: &mut Console, nodes: &[NewNode], token: &ApiToken) {
    crate::commands::context::warn_if_overridden(console, &console.settings.context().value);
    if !join_all(nodes.iter().map(|node| api::is_reachable(&node.machine, token))).await.contains(&true) {
        let arguments = nodes[0].machine.ssh.target.arguments();
        let target = escape(&shlex::try_join(arguments.iter().map(String::as_str)).unwrap_or_default());
        console.screen.warn(&format!(
            "this computer cannot reach port {API_PORT} of the machines, which other commands need. Open it in the provider's firewall, or run:\n  \
             ssh -fN -L {API_PORT}:127.0.0.1:{API_PORT} {target}\n  export TEMPS_ENDPOINTS=127.0.0.1:{API_PORT}"
        ));
    }
}
