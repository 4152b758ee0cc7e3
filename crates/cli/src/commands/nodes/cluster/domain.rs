//! `temps cluster domain`: shows or changes the domain under which applications get their default host names.

use serde_json::json;
use temps_core::routing::domains::can_get_certificate;
use temps_wire::client::Api;
use temps_wire::proto::{ClusterDomain, ClusterDomainName, GetClusterDomainRequest};
use temps_wire::wording::responses;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::ConfirmArgs;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Existing addresses keep working until you forget their domain. Nothing is restarted.\n\n\
    Examples:\n  temps cluster domain apps.example.com\n  temps cluster domain --forget old.example.com"
)]
pub struct DomainArgs {
    /// The new domain; applications are then served at PROJECT.NAME
    name: Option<String>,
    /// Stop serving the default host names under a former domain, and delete their certificates
    #[arg(long, value_name = "FORMER", conflicts_with = "name")]
    forget: Option<String>,
    #[command(flatten)]
    consent: ConfirmArgs,
}

pub(super) async fn run(console: &mut Console, args: DomainArgs) -> Result<Code, Failure> {
    let client = console.client()?;
    let mut is_new = false;
    if let Some(name) = args.name {
        is_new = !client.send(&ClusterDomainName { name }, Api::set_cluster_domain).await?.no_change;
    } else if let Some(name) = args.forget {
        let question = format!(
            "Links and webhooks that use a default address under {} will stop working, and health checks switch to the new addresses. Forget that domain?",
            escape(&name)
        );
        console.confirm(&question, args.consent)?;
        client.send(&ClusterDomainName { name }, Api::forget_cluster_domain).await?;
    }
    let ClusterDomain { domain, former } =
        client.send(&GetClusterDomainRequest {}, Api::get_cluster_domain).await?;
    let mut lines = vec![format!("Applications are served at PROJECT.{domain}.")];
    lines.extend(former.iter().map(responses::former_domain));
    if is_new && can_get_certificate(&domain) {
        lines
            .push(format!("Point the DNS record *.{domain} at the cluster, and check it with  temps doctor"));
    }
    let lines: Vec<_> = lines.iter().map(|line| escape(line)).collect();
    let former: Vec<_> = former.iter().map(|f| json!({ "name": f.name, "addresses": f.addresses })).collect();
    console.print_result(&json!({ "domain": domain, "former": former }), &lines.join("\n"))
}
