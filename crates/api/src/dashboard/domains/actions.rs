//! The forms of application domains and of the cluster's domain.

use askama::Template;
use axum::extract::Path;
use temps_wire::proto::{
    AddDomainRequest, ClusterDomainName, Domain, GetClusterDomainRequest, ListDomainsRequest,
    ListDomainsResponse, Reached, RemoveDomainRequest, VerifyDomainRequest,
};
use temps_wire::wording::responses;
use tonic::Status;

use super::DOMAINS_PATH;
use crate::dashboard::choices::Target;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Pem, Question, Refusal, Secret, form};
use crate::dashboard::layout::Layout;
use crate::dashboard::session::Session;
use crate::dashboard::{PageResult, render};
use crate::handlers::routing::domains::normalise_domain;
use crate::operations::Operations;

const OWN_CERTIFICATE: &str = "Use your own certificate";

form! {
    pub(super) struct AddDomain(target: Option<&Target>, environments: &[(String, String)]) {
        name: String = Field::text("Domain").example("www.example.com").about(&["host name", "domain"]),
        target: Target = match target {
            Some(target) => Field::hidden(target.clone()),
            None => Field::choice("Application", environments.to_vec()),
        },
        certificate: Option<Pem> = Field::lines("Certificate chain (PEM)").folded(OWN_CERTIFICATE).about(&["certificate"]),
        private_key: Option<Secret<Pem>> = Field::lines("Private key (PEM)").folded(OWN_CERTIFICATE).about(&["key"]),
    } => Button::new("Add domain")
}

impl Action for AddDomain {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let name = normalise_domain(&self.name)?;
        let domains = list(session).await?.domains;
        let has_certificate =
            domains.iter().any(|domain| domain.name == name && domain.certificate.is_some());
        let question = Question::new(format!("Replace the certificate of {name}"))
            .detail("Visitors get the uploaded certificate from now on. Temps does not renew it.");
        Ok((has_certificate && self.certificate.is_some()).then_some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let (name, target) = (normalise_domain(&self.name)?, self.target);
        let (certificate, key) = match (self.certificate, self.private_key) {
            (Some(Pem(certificate)), Some(Secret(Pem(key)))) => (certificate, key),
            (Some(_), None) => {
                return Err(Refusal::of_field("private_key", "Paste the key of the certificate."));
            }
            (None, Some(_)) => {
                return Err(Refusal::of_field("certificate", "Paste the certificate of the key."));
            }
            (None, None) => Default::default(),
        };
        let with_certificate = if certificate.is_empty() { "" } else { ", with your certificate" };
        let Target { project, environment } = target.clone();
        let request = AddDomainRequest { project, environment, name: self.name, certificate, key };
        let response = session.call(Operations::add_domain, request).await?;
        if response.no_change {
            return Ok(Done::new(format!("Nothing was changed: {name} already belongs to {target}.")));
        }
        let restart = match response.needs_restart {
            true => " Restart or deploy it to update the addresses in its derived variables.",
            false => "",
        };
        Ok(Done::new(format!(
            "{name} belongs to {target}{with_certificate}.{restart} Point the DNS records of the domain at your \
             machines, then verify the domain."
        )))
    }
}

form! {
    /// A button in the lists, and a form with a port on the page of its result.
    pub(super) struct VerifyDomain(domain: &Domain, port: Option<&Option<u16>>) {
        name: String = Field::hidden(domain.name.clone()),
        port: Option<u16> = Field::text("Port").example("80").value(port.copied().flatten()).only_if(port.is_some()),
    } => Button::new("Verify").named(format!("Verify {}", domain.name))
}

/// The page that checks whether a domain points to this cluster.
#[derive(Template)]
#[template(path = "verified.html")]
struct VerificationPage {
    layout: Layout,
    domain: Domain,
    result: Option<Verification>,
    port: Option<u16>,
}

struct Verification {
    points_to_cluster: bool,
    dns_error: String,
    probes: Vec<Reached>,
    certificate: String,
}

/// Shows the form without a result, after a reload or a refusal.
pub(in crate::dashboard) async fn verification_page(
    Path(name): Path<String>,
    session: Session,
) -> PageResult {
    let domain = list(&session).await?.domains.into_iter().find(|domain| domain.name == name);
    let domain = domain.ok_or_else(|| Status::not_found(format!("there is no domain {name:?}")))?;
    render(&VerificationPage {
        layout: Layout::new(&session, DOMAINS_PATH).await,
        domain,
        result: None,
        port: None,
    })
}

impl Action for VerifyDomain {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = VerifyDomainRequest { name: self.name, port: self.port.unwrap_or_default().into() };
        let result = session.call(Operations::verify_domain, request).await?;
        let points_to_cluster = responses::points_to_cluster(&result);
        let domain = result.domain.unwrap_or_default();
        let certificate = match result.ordered_again {
            true => Some("a new certificate is being ordered".to_owned()),
            false => responses::certificate(&domain, list(session).await?.acme.is_some()),
        };
        let mut layout = Layout::new(session, DOMAINS_PATH).await;
        layout.forms.page = format!("{DOMAINS_PATH}/{}", domain.name);
        let result = Some(Verification {
            points_to_cluster,
            dns_error: result.unresolved,
            probes: result.reached,
            certificate: certificate.unwrap_or_else(|| "none".to_owned()),
        });
        Ok(Done::Page(render(&VerificationPage { layout, domain, result, port: self.port })?))
    }
}

form! {
    pub(super) struct RemoveDomain(domain: &Domain) {
        name: String = Field::hidden(domain.name.clone()),
    } => Button::danger("Remove").named(format!("Remove {}", domain.name))
}

impl Action for RemoveDomain {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Domain { name, project, environment, .. } = &find(session, &self.name).await?;
        let question = Question::new(format!("Remove the domain {name} from {project} / {environment}"));
        Ok(Some(
            question.detail("Its visitors no longer reach the application, and its certificate is removed."),
        ))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RemoveDomainRequest { name: self.name.clone(), certificate_only: false };
        let response = session.call(Operations::remove_domain, request).await?;
        Ok(Done::unless(response.no_change, format!("The domain {} was removed.", self.name)))
    }
}

form! {
    pub(super) struct RemoveCertificate(domain: &Domain) {
        name: String = Field::hidden(domain.name.clone()),
    } => Button::danger("Remove certificate").named(format!("Remove certificate of {}", domain.name))
}

impl Action for RemoveCertificate {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        if !super::is_uploaded(&find(session, &self.name).await?) {
            return Err(Refusal::outdated(format!("{} no longer has an uploaded certificate", self.name)));
        }
        let consequence = match list(session).await?.acme {
            Some(_) => "HTTPS fails for this domain until Temps has ordered a new certificate.",
            None => "HTTPS fails for this domain until it has another certificate.",
        };
        Ok(Some(Question::new(format!("Remove the certificate of {}", self.name)).detail(consequence)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RemoveDomainRequest { name: self.name.clone(), certificate_only: true };
        let response = session.call(Operations::remove_domain, request).await?;
        Ok(Done::unless(response.no_change, format!("The certificate of {} was removed.", self.name)))
    }
}

form! {
    pub(super) struct ChangeClusterDomain() {
        name: String = Field::text("New domain").example("apps.example.com"),
    } => Button::danger("Change domain")
}

impl Action for ChangeClusterDomain {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let old = session.call(Operations::get_cluster_domain, GetClusterDomainRequest {}).await?.domain;
        let question = Question::new(format!("Change the cluster's domain from {old} to {}", self.name))
            .detail(
                "Every application gets an address under the new domain. Existing addresses keep working.",
            );
        Ok((old != self.name).then_some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = ClusterDomainName { name: self.name.clone() };
        let response = session.call(Operations::set_cluster_domain, request).await?;
        Ok(Done::unless(response.no_change, format!("The cluster's domain is now {}.", self.name)))
    }
}

form! {
    pub(super) struct ForgetClusterDomain(former: &str) {
        name: String = Field::hidden(former.to_owned()),
    } => Button::danger(format!("Forget {former}"))
}

impl Action for ForgetClusterDomain {
    async fn question(&self, _: &Session) -> Result<Option<Question>, Refusal> {
        let question = Question::new(format!("Stop serving the default addresses under {}", self.name));
        Ok(Some(question.detail("Health checks switch to the addresses under the current domain.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = ClusterDomainName { name: self.name.clone() };
        let response = session.call(Operations::forget_cluster_domain, request).await?;
        Ok(Done::unless(
            response.no_change,
            format!("The addresses under {} are no longer served.", self.name),
        ))
    }
}

pub(super) async fn list(session: &Session) -> Result<ListDomainsResponse, Status> {
    session.call(Operations::list_domains, ListDomainsRequest::default()).await
}

async fn find(session: &Session, name: &str) -> Result<Domain, Refusal> {
    let domain = list(session).await?.domains.into_iter().find(|domain| domain.name == name);
    domain.ok_or_else(|| Refusal::outdated(format!("the domain {name} no longer exists")))
}
