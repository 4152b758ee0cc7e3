//! Who may change a domain or a certificate that several projects share. The table of operations checks only
//! that the caller is a deployer of one of them.

use temps_core::model::{Certificate, CertificateId, ClusterState, EnvironmentId, Role};
use temps_core::routing::certificates;
use temps_core::routing::domains::{self, DomainOwners};
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::result::ApiResult;

/// Checks that the caller controls every name that a certificate for `name` covers. The certificate is served
/// for all of those names, which may include the dashboard's.
pub(super) fn authorize_upload(
    context: &ApiContext,
    caller: &Caller,
    state: &ClusterState,
    names: &DomainOwners,
    name: &str,
    certificate: &Certificate,
) -> ApiResult<()> {
    if caller.grant.global_role() >= Some(Role::Deployer) {
        return Ok(());
    }
    let is_foreign = |other: &&String| {
        *other != name
            && !names.get(*other).is_some_and(|owners| owners.keys().any(|id| may_deploy(caller, state, *id)))
    };
    let mut served_by = certificates::covered(names, certificate).flat_map(|(_, owners)| owners.keys());
    let message = if let Some(other) = certificate.names.iter().find(is_foreign) {
        format!(
            "the certificate also covers {other}, which is not one of your domains; add that domain first, or upload a certificate for {name} only. A user with a cluster-wide role can also upload this certificate"
        )
    } else if served_by.any(|id| !may_deploy(caller, state, *id)) {
        format!(
            "this certificate for {name} would also serve other projects; to upload it, you need the deployer role in each of those projects"
        )
    } else {
        return Ok(());
    };
    context.record_forbidden(caller, "uploading a certificate", "it also covers other domains");
    Err(Status::permission_denied(message))
}

/// Checks that the caller is a deployer of every project that uses the certificate of `name`, and of the
/// project that uploaded it.
pub(super) fn authorize_certificate_removal(
    context: &ApiContext,
    caller: &Caller,
    state: &ClusterState,
    name: &str,
    id: CertificateId,
) -> ApiResult<()> {
    let uploader = state.tls.certificates.get(&id).and_then(|certificate| certificate.environment);
    let mut environments = certificates::users(state, &domains::names(state), id);
    environments.extend(uploader.filter(|id| state.environments.contains_key(id)));
    if environments.into_iter().all(|id| may_deploy(caller, state, id)) {
        return Ok(());
    }
    context.record_forbidden(caller, "removing a certificate", "it also serves other projects");
    Err(Status::permission_denied(format!(
        "the certificate of {name} also serves other projects; to remove it, you need the deployer role in each of those projects"
    )))
}

/// Checks that the caller is a deployer of the project that added the domain.
pub(super) fn authorize_domain_removal(
    context: &ApiContext,
    caller: &Caller,
    state: &ClusterState,
    name: &str,
) -> ApiResult<()> {
    if state.domains.get(name).is_none_or(|id| may_deploy(caller, state, *id)) {
        return Ok(());
    }
    context.record_forbidden(caller, "removing a domain", "another project added it");
    Err(Status::permission_denied(format!(
        "{name} was added to another project; to remove it, you need the deployer role in that project"
    )))
}

fn may_deploy(caller: &Caller, state: &ClusterState, environment: EnvironmentId) -> bool {
    let project = state.project_of_environment(environment);
    project.and_then(|project| caller.grant.project_role(project)) >= Some(Role::Deployer)
}
