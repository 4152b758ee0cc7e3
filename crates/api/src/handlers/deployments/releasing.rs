//! Handlers that start a deployment, or say what it would change. Each only translates its request:
//! [`temps_core::releasing`] decides what is deployed.

use temps_core::command::{Outcome, Rejection, Reply};
use temps_core::model::{ClusterState, Commit, DeploymentId, Release, Role, RotatedSecrets, Turn};
use temps_core::releasing::{
    Comparison, Deploy, GivenSettings, Harm, Intent, Prepared, Request, newest_release, prepare,
};
use temps_wire::proto::{self, Accepted, DeployRequest, RedeployRequest, RestartRequest, RollbackRequest};
use temps_wire::wording;
use tonic::Status;

use super::{bundles, comparison, images, other_build, rebuild};
use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::projects::repositories;
use crate::refusal::{rejection_status, truncate_message};
use crate::result::ApiResult;
use crate::views::{accepted_response, overrides_to_proto};
use crate::{limits, validate};

/// Upper bound for the upload time that a client reports.
const MAX_UPLOAD_MS: u64 = 24 * 60 * 60 * 1_000;
/// How often a request is checked before it gives way to the others that keep changing its environment.
const MAX_ATTEMPTS: usize = 50;

pub(crate) async fn deploy(
    context: &ApiContext,
    caller: Caller,
    request: DeployRequest,
) -> ApiResult<Accepted> {
    if !request.skipped_commit.is_empty() {
        return note_skipped_commit(context, &caller, request).await;
    }
    let request = from_deploy(context, &caller, request).await?;
    repositories::check_not_stopped(context, &caller, &request.project, &request.environment)?;
    submit(context, &caller, &request).await
}

/// Repeats the newest release with a note about the commit, but only if that starts no deployment.
async fn note_skipped_commit(
    context: &ApiContext,
    caller: &Caller,
    request: DeployRequest,
) -> ApiResult<Accepted> {
    let state = context.read_fresh().await?;
    let refusal =
        || Status::already_exists("the commit was not noted, because the environment has other changes");
    let environment = state.environment(&request.project, &request.environment);
    let release = environment.and_then(|e| newest_release(&state, e)).ok_or_else(refusal)?;
    let mut commit = release.spec.commit.clone().filter(|commit| !commit.dirty).ok_or_else(refusal)?;
    commit.unchanged_in = vec![request.skipped_commit.chars().take(Commit::ANCESTOR_LEN).collect()];
    let deploy = Deploy { source: Some(release.source.clone()), commit: Some(commit), ..Deploy::default() };
    let request = new_request(
        (request.project, request.environment),
        Intent::Deploy(Box::new(deploy)),
        Vec::new(),
        None,
    )?;
    let prepared = prepare(&state, &caller.name, &request).map_err(|e| rejection_status(&e))?;
    if !state.format().checks_releases() || !prepared.comparison.is_ok_and(|comparison| comparison.no_change)
    {
        return Err(refusal());
    }
    accepted_response(&context.write(caller, prepared.command).await?)
}

pub(crate) async fn rollback(
    context: &ApiContext,
    caller: Caller,
    request: RollbackRequest,
) -> ApiResult<Accepted> {
    submit(context, &caller, &from_rollback(request)?).await
}

pub(crate) async fn redeploy(
    context: &ApiContext,
    caller: Caller,
    request: RedeployRequest,
) -> ApiResult<Accepted> {
    let rebuilds = request.rebuild;
    let request = from_redeploy(context, request).await?;
    let request = if rebuilds { rebuild::to_deployment(context, &caller, request).await? } else { request };
    submit(context, &caller, &request).await
}

pub(crate) async fn restart(
    context: &ApiContext,
    caller: Caller,
    request: RestartRequest,
) -> ApiResult<Accepted> {
    let rebuilds = request.rebuild;
    let request = from_restart(request)?;
    let request = if rebuilds { rebuild::to_deployment(context, &caller, request).await? } else { request };
    submit(context, &caller, &request).await
}

pub(crate) async fn compare_deploy(
    context: &ApiContext,
    caller: Caller,
    request: DeployRequest,
) -> ApiResult<proto::Comparison> {
    compare(context, &caller, &from_deploy(context, &caller, request).await?).await
}

pub(crate) async fn compare_rollback(
    context: &ApiContext,
    caller: Caller,
    request: RollbackRequest,
) -> ApiResult<proto::Comparison> {
    compare(context, &caller, &from_rollback(request)?).await
}

pub(crate) async fn compare_redeploy(
    context: &ApiContext,
    caller: Caller,
    request: RedeployRequest,
) -> ApiResult<proto::Comparison> {
    compare(context, &caller, &from_redeploy(context, request).await?).await
}

pub(crate) async fn compare_restart(
    context: &ApiContext,
    caller: Caller,
    request: RestartRequest,
) -> ApiResult<proto::Comparison> {
    compare(context, &caller, &from_restart(request)?).await
}

async fn compare(context: &ApiContext, caller: &Caller, request: &Request) -> ApiResult<proto::Comparison> {
    let state = context.read_fresh().await?;
    if let Some(reply) = earlier_reply(&state, caller) {
        return Ok(earlier_comparison(&state, reply, request, caller)?.unwrap_or_default());
    }
    let prepared = prepare(&state, &caller.name, request);
    let comparison = prepared.and_then(|prepared| prepared.comparison).map_err(|e| rejection_status(&e))?;
    Ok(view(&comparison, request, caller))
}

/// Returns the first result of a repeated request. That result stands, even if the request would now be refused.
fn earlier_reply<'a>(state: &'a ClusterState, caller: &Caller) -> Option<&'a Reply> {
    state.replies.get(&caller.ledger_idempotency_key()?)
}

/// Returns what the deployment in `reply` has changed, unless it was skipped or is no longer stored.
fn earlier_comparison(
    state: &ClusterState,
    reply: &Reply,
    request: &Request,
    caller: &Caller,
) -> ApiResult<Option<proto::Comparison>> {
    let deployment = state.deployments.get(&DeploymentId(accepted_response(reply)?.deployment));
    let comparison = deployment.and_then(|deployment| Comparison::of_deployment(state, deployment));
    Ok(comparison.map(|found| view(&found, request, caller)))
}

pub(crate) fn view(comparison: &Comparison, request: &Request, caller: &Caller) -> proto::Comparison {
    comparison::to_proto(comparison, (&request.project, &request.environment), caller)
}

/// Checks a request and proposes its command. If another request changes the environment in between, it checks
/// the request again.
async fn submit(context: &ApiContext, caller: &Caller, request: &Request) -> ApiResult<Accepted> {
    check_source(context, caller, request).await?;
    for _ in 0..MAX_ATTEMPTS {
        let state = context.read_fresh().await?;
        if let Some(reply) = earlier_reply(&state, caller) {
            return respond(context, reply, earlier_comparison(&state, reply, request, caller)?);
        }
        let Prepared { command, comparison } =
            prepare(&state, &caller.name, request).map_err(|e| rejection_status(&e))?;
        if let Some(refusal) = comparison.as_ref().ok().and_then(|comparison| refusal(&comparison.harms)) {
            return Err(refusal);
        }
        let reply = context.write(caller, command).await?;
        match (&reply.outcome, comparison) {
            (Outcome::Rejected(Rejection::Stale { .. }), Ok(_)) => {}
            (Outcome::Rejected(Rejection::Stale { .. }), Err(rejection)) => {
                return Err(rejection_status(&rejection));
            }
            (_, comparison) => {
                return respond(context, &reply, comparison.ok().map(|found| view(&found, request, caller)));
            }
        }
    }
    Err(Status::already_exists(
        "other requests keep changing the environment, so nothing was changed; try again",
    ))
}

pub(crate) fn refusal(harms: &[Harm]) -> Option<Status> {
    let names: Vec<_> = harms.iter().map(|harm| harm.name.as_str()).collect();
    Some(Status::already_exists(truncate_message(wording::harms::refusal(&Harm::refusal(harms)?, &names))))
}

fn respond(
    context: &ApiContext,
    reply: &Reply,
    comparison: Option<proto::Comparison>,
) -> ApiResult<Accepted> {
    let (accepted, state) = (accepted_response(reply)?, context.ledger.state());
    let release = state.release(state.deployments.get(&DeploymentId(accepted.deployment)).map(|d| d.to));
    let covered = overrides_to_proto(&release.map(Release::overrides).unwrap_or_default());
    Ok(Accepted { covered, comparison, ..accepted })
}

/// Checks that a new source exists, and that the caller may use it.
async fn check_source(context: &ApiContext, caller: &Caller, request: &Request) -> ApiResult<()> {
    let Intent::Deploy(deploy) = &request.intent else { return Ok(()) };
    let Some(source) = deploy.source.as_ref().filter(|_| deploy.build_of.is_none()) else { return Ok(()) };
    if let Some(uploaded_artifact) = source.uploaded_artifact()
        && !bundles::is_available(context, caller, &uploaded_artifact.digest).await
    {
        return Err(Status::not_found(format!(
            "no reachable node stores bundle {}; upload the bundle again",
            uploaded_artifact.digest
        )));
    }
    validate::check_image_node(context, source).await?;
    let state = context.ledger.state();
    let is_preview = deploy.given_spec().is_some_and(|spec| spec.preview.is_some())
        || state.environment(&request.project, &request.environment).is_some_and(|e| e.preview.is_some());
    images::authorize_image(context, caller, source, is_preview).await
}

pub(crate) async fn from_deploy(
    context: &ApiContext,
    caller: &Caller,
    request: DeployRequest,
) -> ApiResult<Request> {
    limits::check_text_length("`from`", &request.from)?;
    limits::check_environment(&request.project, &request.environment)?;
    limits::check_names("domain", request.production_domains.iter())?;
    limits::check_names("environment name", request.declared_environments.iter())?;
    let source =
        (!request.source.is_empty()).then(|| validate::decode_source(&request.source)).transpose()?;
    let spec = (!request.spec.is_empty()).then(|| validate::decode_spec(&request.spec)).transpose()?;
    let settings =
        spec.map_or(GivenSettings::Nothing, |spec| match spec.origin.as_ref().map(|o| o.has_file) {
            Some(true) => GivenSettings::Written(spec),
            Some(false) => GivenSettings::Defaults(spec),
            None => GivenSettings::Complete(spec),
        });
    let port = request.port.map(|port| {
        u16::try_from(port).map_err(|_| Status::invalid_argument(format!("{port} is not a valid port")))
    });
    let turn = match request.turn {
        Some(turn) => Some(to_turn(context, caller, turn).await?),
        None => None,
    };
    let mut deploy = Deploy {
        source,
        settings,
        commit: request.commit.map(|proto::Commit { hash, subject, author, reference, changed, time }| {
            Commit { hash, subject, author, reference, dirty: changed, time, ..Commit::default() }
        }),
        port: port.transpose()?,
        production_domains: request.production_domains,
        declared_environments: request.declared_environments.into_iter().collect(),
        supersede: request.supersede,
        no_rollback: request.no_rollback,
        upload_time: request.upload_ms.map(|ms| ms.min(MAX_UPLOAD_MS)),
        build_of: None,
        turn,
    };
    if !request.from.is_empty() {
        let target = (request.project.as_str(), request.environment.as_str());
        other_build::fill(&*context.read_fresh().await?, target, &request.from, &mut deploy)?;
    }
    let intent = Intent::Deploy(Box::new(deploy));
    new_request((request.project, request.environment), intent, request.accept, request.seen)
}

/// Checks that the caller may deploy the projects of the earlier deployments, because the request can cancel them.
async fn to_turn(context: &ApiContext, caller: &Caller, turn: proto::Turn) -> ApiResult<Turn> {
    let state = context.read_fresh().await?;
    let check = |number: &u64| {
        context.authorize(caller, Role::Deployer, Scope::Deployment(*number), "deploying")?;
        super::find(&state, DeploymentId(*number)).map(|deployment| deployment.id)
    };
    let after = turn.after.iter().map(check).collect::<ApiResult<_>>()?;
    Ok(Turn { after, has_more: turn.has_more, until_live: turn.until_live })
}

fn from_rollback(request: RollbackRequest) -> ApiResult<Request> {
    let secrets =
        request.keep_secrets.map(|keep| if keep { RotatedSecrets::Keep } else { RotatedSecrets::Restore });
    let intent = Intent::Rollback { to: request.to.map(DeploymentId), secrets };
    new_request((request.project, request.environment), intent, request.accept, request.seen)
}

fn from_restart(request: RestartRequest) -> ApiResult<Request> {
    let intent = Intent::Restart { no_rollback: request.no_rollback };
    new_request((request.project, request.environment), intent, request.accept, request.seen)
}

async fn from_redeploy(context: &ApiContext, request: RedeployRequest) -> ApiResult<Request> {
    let (state, deployment) = (context.read_fresh().await?, DeploymentId(request.deployment));
    let environment = state.environments.get(&super::find(&state, deployment)?.environment);
    let intent = Intent::Redeploy { deployment, no_rollback: request.no_rollback };
    let target = crate::views::project_and_environment(&state, environment);
    new_request(target, intent, request.accept, request.seen)
}

fn new_request(
    (project, environment): (String, String),
    intent: Intent,
    accept: Vec<String>,
    seen: Option<u64>,
) -> ApiResult<Request> {
    limits::check_environment(&project, &environment)?;
    Ok(Request { project, environment, intent, accepted: accept.into_iter().collect(), seen })
}
