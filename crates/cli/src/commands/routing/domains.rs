//! `temps domains`: manages application domains and their certificates.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use temps_core::routing::host;
use temps_identity::certificate;
use temps_project::text_file;
use temps_wire::client::Api;
use temps_wire::proto::{
    AddDomainRequest, Domain, ListDomainsRequest, ListDomainsResponse, RemoveDomainRequest,
    VerifyDomainRequest, VerifyDomainResponse,
};
use temps_wire::wording::responses;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::{text_or_null, time};
use crate::screen::{Table, escape};
use crate::settings::{ConfirmArgs, Filter, Target};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum DomainsCommand {
    /// Add a domain to an application
    #[command(
        after_help = "Point the domain's DNS records to your machines, ideally all of them. If the cluster orders \
        certificates (see `temps cluster acme`), a certificate is also ordered for this domain.\n\n\
        Examples:\n  temps domains add www.example.com -p shop\n  temps domains add shop.example.com -p shop --cert chain.pem --key key.pem"
    )]
    Add {
        /// The domain
        #[arg(value_name = "DOMAIN")]
        name: String,
        /// PEM file with the full certificate chain
        #[arg(long, value_name = "FILE", requires = "key")]
        cert: Option<PathBuf>,
        /// PEM file with the certificate's private key
        #[arg(long, value_name = "FILE", requires = "cert")]
        key: Option<PathBuf>,
        #[command(flatten)]
        target: Target,
    },
    /// List domains and their certificates
    #[command(visible_alias = "ls")]
    List(Filter),
    /// Remove a domain, and its certificate unless that is still in use
    #[command(visible_alias = "remove")]
    #[command(arg = ConfirmArgs::ignored())]
    Rm {
        /// The domain
        #[arg(value_name = "DOMAIN")]
        name: String,
        /// Remove only the certificate and keep the domain
        #[arg(long)]
        certificate: bool,
    },
    /// Check that a domain points to this cluster and has a certificate
    #[command(after_help = "A node resolves the domain and connects to each of its addresses.\n\n\
        Exit codes:\n  0  every address is a node of this cluster\n  1  an address is not a node, or the domain does not resolve")]
    Verify {
        /// The domain
        #[arg(value_name = "DOMAIN")]
        name: String,
        /// The port to connect to
        #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u16).range(1..))]
        port: u16,
    },
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    command: DomainsCommand,
) -> Result<Code, Failure> {
    match command {
        DomainsCommand::Add { name, cert, key, target } => add(console, name, cert.zip(key), &target).await,
        DomainsCommand::List(filter) => list(console, &filter).await,
        DomainsCommand::Rm { name, certificate } => remove(console, name, certificate).await,
        DomainsCommand::Verify { name, port } => verify(console, name, port).await,
    }
}

async fn add(
    console: &mut Console,
    name: String,
    cert_files: Option<(PathBuf, PathBuf)>,
    target: &Target,
) -> Result<Code, Failure> {
    let (certificate, key) = match cert_files {
        Some((certificate, key)) => {
            sort_chain(console, read_pem(console, &certificate)?, read_pem(console, &key)?)
        }
        None => Default::default(),
    };
    let has_certificate = !certificate.is_empty();
    let (project, environment) = console.target(target)?;
    let request = AddDomainRequest { project, environment, name, certificate, key };
    let response =
        console.send_to_declared((&request.project, &request.environment), &request, Api::add_domain).await?;
    let AddDomainRequest { project, environment, name, .. } = request;
    if console.screen.is_json() {
        let value = json!({
            "domain": name,
            "project": project,
            "environment": environment,
            "certificate": has_certificate,
            "needs_restart": response.needs_restart,
            "no_change": response.no_change,
        });
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    let name = escape(&name);
    console.screen.print(&match (response.no_change, has_certificate) {
        (true, _) => format!("{name} already belongs to {project} ({environment})."),
        (false, true) => format!("{name} belongs to {project} ({environment}) and uses your certificate."),
        (false, false) => format!("{name} belongs to {project} ({environment})."),
    })?;
    if response.needs_restart {
        console.screen.note(&format!(
            "The running instances still have the old addresses in [derived_env]. Deploy again, or if the build does not use them, run  temps restart -p {project} -e {environment}"
        ));
    }
    if !has_certificate {
        console.screen.note(&format!(
            "Point the domain's DNS records to your machines, then check with  temps domains verify {name}"
        ));
    }
    Ok(Code::Success)
}

/// Sorts the certificate chain, leaf first, and returns the chain and the key. Warns if an issuer is missing.
fn sort_chain(console: &mut Console, certificate: String, key: String) -> (String, String) {
    // If the chain cannot be sorted, send it unchanged and let the cluster report the error.
    let Some(chain) = certificate::sort_chain(&certificate, &key) else { return (certificate, key) };
    if let Some(issuer) = chain.missing_issuer {
        console.screen.warn(&format!(
            "the certificate chain is incomplete: it does not include the issuer \"{}\". Without it, many clients will reject your certificate. Use the \
             file with the full chain, often called fullchain.pem",
            escape(&issuer)
        ));
    }
    (chain.pem, key)
}

/// Reads a PEM file. Errors never include the contents, which may be a private key.
pub(in crate::commands) fn read_pem(console: &Console, path: &Path) -> Result<String, Failure> {
    let path = console.cwd.join(path);
    text_file::read(&path).map_err(|e| Failure::usage(format!("cannot read {}: {e}", path.display())))
}

async fn list(console: &mut Console, filter: &Filter) -> Result<Code, Failure> {
    let (project, environment) = console.filter(filter)?;
    let request = ListDomainsRequest { project, environment };
    let response = console.client()?.send(&request, Api::list_domains).await?;
    let domains: Vec<_> = response.domains.iter().map(to_json).collect();
    console.print_result(&json!({ "domains": domains }), &render_table(&response))
}

fn render_table(response: &ListDomainsResponse) -> String {
    let mut table = Table::new(["DOMAIN", "PROJECT", "ENVIRONMENT", "FROM", "CERTIFICATE"]);
    for domain in &response.domains {
        table.add_row([
            escape(&host::to_unicode(&domain.name)),
            escape(&domain.project),
            escape(&domain.environment),
            escape(responses::origin(domain)),
            certificate_status(domain, response.acme.is_some()),
        ]);
    }
    table.render()
}

fn certificate_status(domain: &Domain, acme_enabled: bool) -> String {
    let no_certificate_text = || "none; see `temps cluster acme`".to_owned();
    responses::certificate(domain, acme_enabled).map_or_else(no_certificate_text, |text| escape(&text))
}

async fn remove(console: &mut Console, name: String, certificate_only: bool) -> Result<Code, Failure> {
    let request = RemoveDomainRequest { name, certificate_only };
    console.client()?.send(&request, Api::remove_domain).await?;
    let value = json!({ "domain": request.name, "removed": !certificate_only, "certificate_removed": true });
    let subject = if certificate_only { "The certificate of" } else { "The domain" };
    console.print_result(&value, &format!("{subject} {} was removed.", escape(&request.name)))
}

async fn verify(console: &mut Console, name: String, port: u16) -> Result<Code, Failure> {
    let request = VerifyDomainRequest { name, port: u32::from(port) };
    let response = console.client()?.send(&request, Api::verify_domain).await?;
    let is_verified = responses::points_to_cluster(&response);
    if console.screen.is_json() {
        let probes: Vec<_> = response
            .reached
            .iter()
            .map(|r| json!({ "address": r.address, "here": r.here, "problem": text_or_null(&r.problem) }))
            .collect();
        let value = json!({
            "domain": to_json(&response.domain.clone().unwrap_or_default()),
            "reached": probes,
            "unresolved": text_or_null(&response.unresolved),
            "ordered_again": response.ordered_again,
            "verified": is_verified,
        });
        console.screen.print_json(&value)?;
    } else {
        let request = ListDomainsRequest::default();
        let acme_enabled = console.client()?.send(&request, Api::list_domains).await?.acme.is_some();
        console.screen.print(&render_verification(&response, acme_enabled))?;
    }
    Ok(if is_verified { Code::Success } else { Code::Other })
}

fn render_verification(response: &VerifyDomainResponse, acme_enabled: bool) -> String {
    let domain = response.domain.clone().unwrap_or_default();
    let mut lines = vec![format!(
        "{} belongs to {} ({})",
        escape(&domain.name),
        escape(&domain.project),
        escape(&domain.environment)
    )];
    if !response.unresolved.is_empty() {
        lines.push(format!("  no address: {}", escape(&response.unresolved)));
        lines.push(
            "  at the domain's DNS provider, add an A or AAAA record for each of your machines".to_owned(),
        );
    }
    for probe in &response.reached {
        lines.push(format!("  {}: {}", escape(&probe.address), escape(responses::responder(probe))));
    }
    lines.push(if response.ordered_again {
        "  certificate: a new one is being ordered".to_owned()
    } else {
        format!("  certificate: {}", certificate_status(&domain, acme_enabled))
    });
    lines.join("\n")
}

fn to_json(domain: &Domain) -> Value {
    let certificate = domain.certificate.as_ref().map(|c| {
        json!({
            "id": c.id,
            "names": c.names,
            "issuer": c.issuer,
            "from": c.origin,
            "not_before": time(Some(c.not_before_ms)),
            "not_after": time(Some(c.not_after_ms)),
            "renew_at": time(c.renew_ms),
        })
    });
    let order = domain.order.as_ref().map(|order| {
        json!({
            "attempts": order.attempts,
            "failure": text_or_null(&order.failure),
            "retry_at": time(order.retry_ms),
        })
    });
    json!({
        "domain": domain.name,
        "project": domain.project,
        "environment": domain.environment,
        "from": domain.origin,
        "certificate": certificate,
        "order": order,
        "certifiable": domain.certifiable,
    })
}
