//! The pages of domains and their certificates: one for the cluster, and a tab of each environment.

mod acme;
mod actions;

use askama::Template;
use axum::Router;
use axum::extract::Path;
use temps_wire::proto::{
    Acme, ClusterDomain, Domain, EnvironmentStatus, GetClusterDomainRequest, ListDomainsRequest,
    ListDomainsResponse,
};
use temps_wire::states::{CertificateSource, DomainSource};
use temps_wire::wording::responses;

use super::choices::{self, Options, Target};
use super::environment::load_environment;
use super::forms::FormRoutes;
use super::layout::Layout;
use super::session::Session;
use super::tabs::Tabs;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;
use acme::{SetAcme, StopAcme};
pub(super) use actions::verification_page;
use actions::{
    AddDomain, ChangeClusterDomain, ForgetClusterDomain, RemoveCertificate, RemoveDomain, VerifyDomain,
};

const DOMAINS_PATH: &str = "/domains";

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<AddDomain>()
        .form::<VerifyDomain>()
        .form::<RemoveDomain>()
        .form::<RemoveCertificate>()
        .form::<ChangeClusterDomain>()
        .form::<ForgetClusterDomain>()
        .form::<SetAcme>()
        .form::<StopAcme>()
}

#[derive(Template)]
#[template(path = "domains.html")]
struct ListPage {
    layout: Layout,
    domains: Vec<Domain>,
    acme: Option<Acme>,
    environments: Options,
    /// The cluster's own domain. `None` unless the user is an admin.
    cluster_domain: Option<ClusterDomain>,
}

#[derive(Template)]
#[template(path = "environment_domains.html")]
struct EnvironmentPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    domains: Vec<Domain>,
    acme: Option<Acme>,
    target: Target,
}

pub(super) async fn list_page(session: Session) -> PageResult {
    let response = session.call(Operations::list_domains, ListDomainsRequest::default()).await?;
    let layout = Layout::new(&session, DOMAINS_PATH).await;
    let cluster_domain = match layout.is_admin() {
        true => Some(session.call(Operations::get_cluster_domain, GetClusterDomainRequest {}).await?),
        false => None,
    };
    let environments = choices::environments(&session).await?;
    render(&ListPage { layout, domains: response.domains, acme: response.acme, environments, cluster_domain })
}

pub(super) async fn environment_page(Path(target): Path<Target>, session: Session) -> PageResult {
    let tabs = target.tabs("domains");
    let (env, exists) = load_environment(&session, &tabs).await?;
    let Target { project, environment } = target.clone();
    let request = ListDomainsRequest { project, environment };
    let response = match exists {
        true => session.call(Operations::list_domains, request).await?,
        false => ListDomainsResponse::default(),
    };
    let layout = Layout::new(&session, "/").await;
    render(&EnvironmentPage { layout, env, tabs, domains: response.domains, acme: response.acme, target })
}

/// Whether the last certificate order failed, either the initial one or a renewal.
fn has_failed_order(domain: &Domain) -> bool {
    domain.order.as_ref().is_some_and(|order| !order.failure.is_empty())
}

/// Whether a user uploaded the domain's certificate.
fn is_uploaded(domain: &Domain) -> bool {
    let origin = domain.certificate.as_ref().and_then(|certificate| certificate.origin());
    origin == Some(CertificateSource::Uploaded)
}
