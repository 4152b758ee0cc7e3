//! Lets an HTTP request name a deployment or a release in every way that the CLI takes.

use http::request::Parts;
use temps_project::file::PRODUCTION;
use temps_wire::proto::ListDeploymentsRequest;
use temps_wire::proto::temps_server::Temps;
use temps_wire::reference::{Reference, is_rollback_candidate};
use tonic::Status;

use super::extract::grpc_request;
use crate::context::ApiContext;
use crate::result::ApiResult;

/// The project and the environment that a request names.
pub(super) type Target<'a> = [Option<&'a str>; 2];

/// Returns the number that a parameter stands for, if it takes a reference and is not a number already.
pub(super) async fn resolve(
    context: &ApiContext,
    head: &Parts,
    [project, environment]: Target<'_>,
    (name, value): (&str, &str),
) -> ApiResult<Option<u64>> {
    let is_rollback = name == "to" && head.uri.path().trim_end_matches("/preview").ends_with("/rollback");
    let is_release = name == "release";
    let takes_reference = is_rollback || is_release || ["number", "deployment"].contains(&name);
    let reference =
        value.parse::<Reference>().ok().filter(|_| takes_reference && value.parse::<u64>().is_err());
    let Some(reference) = reference else { return Ok(None) };
    let default_environment = match reference {
        Reference::Deployment(number) if !is_release => return Ok(Some(number)),
        Reference::Release(number) if is_release => return Ok(Some(number)),
        Reference::Commit(_) => PRODUCTION,
        _ => "",
    };
    let request = ListDeploymentsRequest {
        project: project.unwrap_or_default().to_owned(),
        environment: environment.unwrap_or(default_environment).to_owned(),
        limit: u32::MAX,
    };
    let list = Temps::list_deployments(context, grpc_request(head, request)?).await?.into_inner();
    let candidates = list.deployments.iter().filter(|d| !is_rollback || is_rollback_candidate(d));
    let found = reference
        .find(candidates)
        .map_err(|error| Status::invalid_argument(format!("{error}; use a number")))?;
    let found = found.ok_or_else(|| Status::not_found(format!("there is no deployment of {reference}")))?;
    Ok(Some(if is_release { found.release } else { found.number }))
}
