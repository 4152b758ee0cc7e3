//! `temps cluster acme`: shows and changes where certificates are ordered.

use std::path::PathBuf;

use serde_json::json;
use temps_deploy::versions;
use temps_wire::client::Api;
use temps_wire::proto::{Acme, AcmeDns, ListDomainsRequest, SetAcmeRequest};
use temps_wire::wording::acme::{LETS_ENCRYPT_URL, describe, is_empty};

use crate::commands::Console;
use crate::commands::nodes::addresses;
use crate::commands::routing::domains;
use crate::exit::{Code, Failure};
use crate::json::text_or_null;
use crate::screen::escape;

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Only the given settings are changed. Without options, shows the settings.\n\n\
    Examples:\n  temps cluster acme --email ops@example.com --agree-to-terms\n  temps cluster acme --unset dns\n  \
    temps cluster acme --off")]
pub struct AcmeArgs {
    /// Contact email address for the ACME account
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Directory URL of the ACME server; defaults to Let's Encrypt
    #[arg(long, value_name = "URL", requires = "agree_to_terms")]
    directory: Option<String>,
    /// File containing the ACME server's root certificate, if it is not publicly trusted
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    /// Key ID for external account binding (EAB)
    #[arg(long, value_name = "ID", requires = "eab_key_file")]
    eab_kid: Option<String>,
    /// File containing the key for external account binding (EAB)
    #[arg(long, value_name = "FILE", requires = "eab_kid")]
    eab_key_file: Option<PathBuf>,
    /// The certificate profile, if the server offers several, such as shortlived
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// Validate domains with DNS records, which allows wildcard certificates: cloudflare, hetzner, route53,
    /// rfc2136, command
    #[arg(long, value_name = "PROVIDER", requires = "dns_file")]
    dns: Option<String>,
    /// File with DNS provider settings, one NAME=VALUE per line (such as token=…); - for stdin
    #[arg(long, value_name = "FILE")]
    dns_file: Option<PathBuf>,
    /// Use DNS validation only for this domain and its subdomains; can be repeated
    #[arg(long, value_name = "DOMAIN")]
    dns_zone: Vec<String>,
    /// Return a setting to its default; can be repeated
    #[arg(long, value_name = "SETTING", value_parser = ["directory", "email", "root", "eab", "profile", "dns", "dns-zones"])]
    unset: Vec<String>,
    /// Agree to the ACME server's terms of service
    #[arg(long)]
    agree_to_terms: bool,
    /// Stop ordering certificates; existing ones stay valid until they expire
    #[arg(long, conflicts_with_all = [
        "agree_to_terms", "email", "root", "eab_kid", "profile", "dns_file", "dns_zone", "unset",
    ])]
    off: bool,
}

pub(super) async fn run(console: &mut Console, args: AcmeArgs) -> Result<Code, Failure> {
    if args.off {
        console.client()?.send(&SetAcmeRequest::default(), Api::set_acme).await?;
    } else {
        let request = to_request(console, args)?;
        change(console, request).await?;
    }
    let acme = fetch(console).await?;
    let text = acme.as_ref().map_or("Automatic certificate ordering is off.".to_owned(), describe);
    let acme = acme.map(|acme| {
        json!({
            "directory": acme.directory, "contact": text_or_null(&acme.contact), "dns": text_or_null(&acme.dns),
            "dns_zones": acme.dns_zones, "profile": text_or_null(&acme.profile), "has_root": !acme.root.is_empty(),
            "has_eab": acme.has_external_account,
        })
    });
    console.print_result(&json!({ "acme": acme }), &escape(&text))
}

fn to_request(console: &mut Console, args: AcmeArgs) -> Result<SetAcmeRequest, Failure> {
    let settings = args.dns_file.map(|file| addresses::read_settings(console, &file)).transpose()?;
    let dns = (settings.is_some() || !args.dns_zone.is_empty()).then(|| AcmeDns {
        provider: args.dns.unwrap_or_default(),
        zones: args.dns_zone,
        settings: settings.unwrap_or_default(),
    });
    let read =
        |path: Option<PathBuf>| path.map_or(Ok(String::new()), |path| domains::read_pem(console, &path));
    Ok(SetAcmeRequest {
        directory: args.directory.unwrap_or_default(),
        email: args.email.unwrap_or_default(),
        terms_agreed: args.agree_to_terms,
        root: read(args.root)?,
        external_id: args.eab_kid.unwrap_or_default(),
        external_key: read(args.eab_key_file)?.trim().to_owned(),
        profile: args.profile.unwrap_or_default(),
        dns,
        unset: args.unset.iter().map(|name| name.replace('-', "_")).collect(),
    })
}

async fn change(console: &mut Console, mut request: SetAcmeRequest) -> Result<(), Failure> {
    let is_on = fetch(console).await?.is_some();
    if !is_on && !request.terms_agreed && !is_empty(&request) {
        return Err(Failure::usage("certificate ordering is off")
            .help("to turn it on, agree to the ACME server's terms of service with --agree-to-terms"));
    }
    if !is_on && request.terms_agreed && request.directory.is_empty() {
        request.unset.clear();
        LETS_ENCRYPT_URL.clone_into(&mut request.directory);
    }
    if is_empty(&request) {
        return Ok(());
    }
    if is_on {
        versions::require(&console.client()?, "changing some of the ACME settings").await?;
    }
    console.client()?.send(&request, Api::set_acme).await?;
    Ok(())
}

async fn fetch(console: &Console) -> Result<Option<Acme>, Failure> {
    Ok(console.client()?.send(&ListDomainsRequest::default(), Api::list_domains).await?.acme)
}
