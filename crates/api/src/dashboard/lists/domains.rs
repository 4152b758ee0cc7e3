//! The domains page: application domains and their certificates.

use askama::Template;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect};
use temps_wire::proto::{
    Acme, AcmeDns, AddDomainRequest, ClusterDomain, ClusterDomainName, Domain, GetClusterDomainRequest,
    ListDomainsRequest, Reached, RemoveDomainRequest, SetAcmeRequest, VerifyDomainRequest,
};
use temps_wire::states::{CertificateSource, DomainSource};
use temps_wire::wording::{acme, address, responses};
use tonic::Status;

use super::super::outcome::{FormOutcome, OUTCOME_UNCHANGED, redirect_with_outcome};
use super::super::{PageResult, render};
use super::{parse_port, pem_field, unknown_action};
use crate::context::ApiContext;
use crate::dashboard::form::FormFields;
use crate::dashboard::layout::Layout;
use crate::dashboard::session::{PostedForm, Session};
use crate::handlers::nodes::providers;
use crate::operations::Operations;

const DOMAINS_PATH: &str = "/domains";
const OUTCOME_ADDED: &str = "added";
const OUTCOME_NEEDS_RESTART: &str = "restart";
const PROVIDERS: &[&str] = providers::DNS_PROVIDERS;

#[derive(Template)]
#[template(path = "domains.html")]
struct DomainsPage {
    layout: Layout,
    /// Result of the last form submission.
    notice: String,
    domains: Vec<Domain>,
    acme: Option<Acme>,
    /// The cluster's own domain. `None` unless the user is an admin.
    cluster_domain: Option<ClusterDomain>,
}

impl DomainsPage {
    /// Returns the ACME form's initial values: the current configuration, or Let's Encrypt by default.
    fn acme_form_values(&self) -> Acme {
        let default_acme = || Acme { directory: acme::LETS_ENCRYPT_URL.to_owned(), ..Acme::default() };
        let mut acme = self.acme.clone().unwrap_or_else(default_acme);
        acme.contact = acme.contact.trim_start_matches("mailto:").to_owned();
        acme
    }
}

/// The result of checking whether a domain points to this cluster.
#[derive(Template)]
#[template(path = "verified.html")]
struct VerificationPage {
    layout: Layout,
    domain: Domain,
    points_to_cluster: bool,
    dns_error: String,
    probes: Vec<Reached>,
    certificate: String,
    /// The port that was checked, or empty for the default.
    port: String,
}

pub(in crate::dashboard) async fn domains_page(
    session: Session,
    Query(outcome): Query<FormOutcome>,
) -> PageResult {
    let request = ListDomainsRequest::default();
    let response = Operations::list_domains(&session.context, session.caller.clone(), request).await?;
    let notice = outcome_notice(&outcome, &response.domains);
    let layout = Layout::new(&session, DOMAINS_PATH).await;
    let cluster_domain = if layout.is_admin() {
        let request = GetClusterDomainRequest {};
        Some(Operations::get_cluster_domain(&session.context, session.caller.clone(), request).await?)
    } else {
        None
    };
    render(&DomainsPage { layout, notice, domains: response.domains, acme: response.acme, cluster_domain })
}

fn outcome_notice(outcome: &FormOutcome, domains: &[Domain]) -> String {
    let next_step = "Point the DNS records of the domain at your machines, then verify the domain.";
    match (outcome.result.as_str(), domains.iter().find(|domain| domain.name == outcome.subject)) {
        (OUTCOME_UNCHANGED, None) => outcome.notice().to_owned(),
        (OUTCOME_UNCHANGED, Some(Domain { name, project, environment, .. })) => {
            format!("{name} already belongs to {project} ({environment}).")
        }
        (OUTCOME_ADDED, Some(Domain { name, project, environment, .. })) => {
            format!("{name} belongs to {project} ({environment}). {next_step}")
        }
        (OUTCOME_NEEDS_RESTART, Some(Domain { name, project, environment, .. })) => format!(
            "{name} belongs to {project} ({environment}). Restart or deploy it to update the addresses in its derived variables. {next_step}"
        ),
        (_, _) => String::new(),
    }
}

pub(in crate::dashboard) async fn update_domains(
    State(context): State<ApiContext>,
    Path(action): Path<String>,
    form: PostedForm,
) -> PageResult {
    let PostedForm { session, fields } = form;
    let (caller, name) = (session.caller.clone(), fields.get("name").to_owned());
    match action.as_str() {
        "add" => {
            let [project, environment] = ["project", "environment"].map(|field| fields.get(field).to_owned());
            let [certificate, key] = ["certificate", "private_key"].map(|field| pem_field(&fields, field));
            let request = AddDomainRequest { project, environment, name: name.clone(), certificate, key };
            let response = Operations::add_domain(&context, caller, request).await?;
            return redirect_with_outcome(
                DOMAINS_PATH,
                if response.no_change {
                    OUTCOME_UNCHANGED
                } else if response.needs_restart {
                    OUTCOME_NEEDS_RESTART
                } else {
                    OUTCOME_ADDED
                },
                &name.to_lowercase(),
            );
        }
        "acme" => {
            let is_off = fields.is_set("off");
            let request = if is_off { SetAcmeRequest::default() } else { edited_acme(&fields)? };
            let is_unedited = !is_off && acme::is_empty(&request);
            if is_unedited || Operations::set_acme(&context, caller, request).await?.no_change {
                return redirect_with_outcome(DOMAINS_PATH, OUTCOME_UNCHANGED, "");
            }
        }
        "cluster" => {
            if Operations::set_cluster_domain(&context, caller, ClusterDomainName { name }).await?.no_change {
                return redirect_with_outcome(DOMAINS_PATH, OUTCOME_UNCHANGED, "");
            }
        }
        "forget" => {
            Operations::forget_cluster_domain(&context, caller, ClusterDomainName { name }).await?;
        }
        "remove" => {
            let request = RemoveDomainRequest { name, certificate_only: fields.is_set("certificate") };
            Operations::remove_domain(&context, caller, request).await?;
        }
        "verify" => return verify_domain(&context, &session, &fields).await,
        other => return unknown_action(other),
    }
    Ok(Redirect::to(DOMAINS_PATH).into_response())
}

/// Returns the ACME settings that differ from those that the form showed in its `was.` fields.
fn edited_acme(fields: &FormFields) -> Result<SetAcmeRequest, Status> {
    let is_edited = |name: &str| fields.get(name) != fields.get(&format!("was.{name}"));
    let edited = |name: &str| if is_edited(name) { fields.get(name).to_owned() } else { String::new() };
    let dns = AcmeDns {
        provider: edited("dns"),
        zones: fields.list("dns_zones").filter(|_| is_edited("dns_zones")).collect(),
        settings: address::parse_settings(fields.raw("dns_settings")).map_err(Status::invalid_argument)?,
    };
    let unset = ["email", "root", "profile", "dns", "dns_zones"].into_iter();
    Ok(SetAcmeRequest {
        directory: edited("directory"),
        email: edited("email"),
        terms_agreed: fields.is_set("terms"),
        root: if is_edited("root") { pem_field(fields, "root") } else { String::new() },
        external_id: fields.get("external_id").to_owned(),
        external_key: fields.get("external_key").to_owned(),
        profile: edited("profile"),
        dns: Some(dns).filter(|dns| !fields.get("dns").is_empty() && *dns != AcmeDns::default()),
        unset: unset
            .filter(|name| is_edited(name) && fields.get(name).is_empty())
            .map(str::to_owned)
            .collect(),
    })
}

async fn verify_domain(context: &ApiContext, session: &Session, fields: &FormFields) -> PageResult {
    let caller = || session.caller.clone();
    let request =
        VerifyDomainRequest { name: fields.get("name").to_owned(), port: parse_port(fields.get("port"))? };
    let result = Operations::verify_domain(context, caller(), request).await?;
    let domain_list = Operations::list_domains(context, caller(), ListDomainsRequest::default()).await?;
    let points_to_cluster = responses::points_to_cluster(&result);
    let domain = result.domain.unwrap_or_default();
    let certificate = match result.ordered_again {
        true => "a new certificate is being ordered".to_owned(),
        false => {
            responses::certificate(&domain, domain_list.acme.is_some()).unwrap_or_else(|| "none".to_owned())
        }
    };
    let layout = Layout::new(session, DOMAINS_PATH).await;
    let (dns_error, probes) = (result.unresolved, result.reached);
    let port = fields.get("port").to_owned();
    render(&VerificationPage { layout, domain, points_to_cluster, dns_error, probes, certificate, port })
}

/// Whether the last certificate order failed, either the initial one or a renewal.
fn has_failed_order(domain: &Domain) -> bool {
    domain.order.as_ref().is_some_and(|order| !order.failure.is_empty())
}

/// Whether a user uploaded the domain's certificate. If so, the page offers to remove the certificate.
fn is_uploaded(domain: &Domain) -> bool {
    domain
        .certificate
        .as_ref()
        .is_some_and(|certificate| certificate.origin() == Some(CertificateSource::Uploaded))
}
