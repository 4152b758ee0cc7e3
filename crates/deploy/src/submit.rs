//! Runs the steps of a deployment, from asking for confirmation to printing the application's URLs.

use std::time::{Duration, Instant};

use temps_core::model::{Phase, Source};
use temps_project::build_plan::BuildPlan;
use temps_project::bundle::Bundle;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{Accepted, Database, DeployRequest};

use crate::exit::{Code, Failure};
use crate::job::{DeployJob, PRODUCTION};
use crate::outcome::{self, WaitOptions, WaitUntil, report_no_change};
use crate::review::{AcceptBy, Review};
use crate::screen::{ConfirmMode, Screen};
use crate::source::{image, left_out, pack, send};
use crate::watch::{self, wait_for_interrupt};
use crate::{address, confirmation, databases, risks, runtimes, versions, warnings};

#[derive(Clone, Copy, Debug)]
pub struct SubmitOptions<'a> {
    pub confirm_mode: ConfirmMode,
    pub accept_by: AcceptBy,
    /// Whether to cancel a deployment in progress instead of waiting for it.
    pub supersede: bool,
    /// Whether to disable the automatic rollback of a release that fails after going live.
    pub no_rollback: bool,
    pub idempotency_key: &'a str,
    /// How long to wait for linked databases that are still being created.
    pub database_timeout: Duration,
}

/// Shows what the deployment changes, uploads the source, and returns once the cluster has accepted the deployment.
pub async fn submit(
    screen: &mut Screen,
    client: &Client,
    job: &mut DeployJob,
    options: SubmitOptions<'_>,
) -> Result<Accepted, Failure> {
    let SubmitOptions { confirm_mode, accept_by, supersede, no_rollback, idempotency_key, database_timeout } =
        options;
    let confirm_mode = if job.environment == PRODUCTION { confirm_mode } else { ConfirmMode::AssumeYes };
    let is_new_project = confirmation::check_target(screen, client, job, confirm_mode).await?;
    let prepare = async {
        let prepared = prepare(screen, client, job).await?;
        // With the key, a push that continues on another node is not refused for what has happened since.
        let request = job.request(&prepared.source);
        let comparison = client.send_with_key(idempotency_key, &request, Api::compare_deploy).await;
        // A mistyped name is refused before anything is asked or uploaded.
        if let Err(error @ ClientError::NotFound { .. }) = comparison {
            return Err(error.into());
        }
        if is_new_project {
            screen.note(&format!("This deployment creates project {}", job.project));
        }
        if matches!(comparison, Err(ClientError::Unsupported { .. }))
            && !job.file.production_domains.is_empty()
        {
            return Err(unchecked_domains_error(job));
        }
        Ok((Review::show(screen, comparison, accept_by)?, prepared))
    };
    // A signal handler stays installed for good, so Ctrl-C would not end the prompt that follows.
    let (review, prepared) = match confirm_mode {
        ConfirmMode::Prompt => prepare.await?,
        ConfirmMode::AssumeYes => until_interrupted(prepare).await?,
    };
    let seen = review.confirm(screen, &confirmation::confirmation_prompt(job), confirm_mode)?;
    let request = DeployRequest { supersede, no_rollback, seen, ..job.request(&prepared.source) };
    let upload_ms = until_interrupted(upload(screen, client, job, prepared, database_timeout)).await?;
    let request = DeployRequest { upload_ms, ..request };
    let accepted = tokio::select! {
        biased;
        () = wait_for_interrupt() => return Err(unknown_outcome_error()),
        accepted = client.send_with_key(idempotency_key, &request, Api::deploy) => accepted?,
    };
    review.finish(screen, &accepted);
    Ok(accepted)
}

/// Follows the deployment, then prints the application's URLs.
pub async fn follow(
    screen: &mut Screen,
    client: &Client,
    job: &DeployJob,
    accepted: &Accepted,
    options: WaitOptions,
) -> Result<Code, Failure> {
    let is_done = is_done(client, accepted).await;
    let code = if is_done {
        report_no_change(screen, accepted, &job.project, &job.environment)?
    } else {
        outcome::wait(screen, client, accepted, options, address::site(job)).await?
    };
    left_out::explain_failure(screen, job, code);
    if code == Code::Success {
        let availability_text =
            if options.until == WaitUntil::Accepted { "will be available" } else { "is available" };
        if is_done && risks::warn_if_stopped(screen, client, &job.project, &job.environment).await {
            return Ok(code);
        }
        risks::warn_about_risks(screen, client, &job.project, &job.environment).await;
        address::print_urls(screen, client, job, availability_text).await;
    }
    Ok(code)
}

/// Whether a request has nothing to wait for. Its release is not live yet if somebody else's request for it is still
/// being rolled out.
pub async fn is_done(client: &Client, accepted: &Accepted) -> bool {
    if !accepted.no_change {
        return false;
    }
    let detail = watch::get_deployment(client, accepted.deployment).await;
    detail
        .ok()
        .and_then(|detail| detail.deployment?.phase())
        .is_none_or(|phase| matches!(phase, Phase::Watching | Phase::Succeeded))
}

/// A source that is known, but not yet uploaded.
#[derive(Debug)]
pub(crate) struct PreparedSource {
    pub(crate) source: Source,
    /// The packed directory, and the time that packing took.
    packed: Option<(BuildPlan, Bundle, Duration)>,
    databases: Vec<Database>,
}

/// Resolves the image or packs the directory.
pub(crate) async fn prepare(
    screen: &mut Screen,
    client: &Client,
    job: &mut DeployJob,
) -> Result<PreparedSource, Failure> {
    let started_at = Instant::now();
    job.file.apply_overload_defaults();
    let list_databases = async { Ok::<_, Failure>(databases::list(client).await.unwrap_or_default()) };
    let prepared = match &job.image {
        Some(reference) => {
            let source = image::resolve(screen, client, job, reference).await?;
            PreparedSource { source, packed: None, databases: list_databases.await? }
        }
        None => {
            // Send these requests concurrently. If the cluster has lost its quorum, each request blocks while
            // it waits for a leader, and sequential requests would add up those delays.
            let (runtimes, databases) = tokio::try_join!(runtimes::detect(client), list_databases)?;
            let build_plan = job.build_plan(runtimes)?;
            warnings::warn_before_build(screen, Some(client), job, &build_plan).await;
            let bundle = pack(screen, job, &build_plan).await?;
            let source = build_plan.source(&bundle, &job.file.build);
            PreparedSource { source, packed: Some((build_plan, bundle, started_at.elapsed())), databases }
        }
    };
    warnings::warn_about_preview_priority(screen, &job.file.spec);
    versions::require_for_release(client, &prepared.source, &job.file.spec).await?;
    Ok(prepared)
}

/// Waits for new databases, and uploads the packed directory, if there is one. Returns the time that packing and
/// uploading took, in milliseconds.
pub(crate) async fn upload(
    screen: &mut Screen,
    client: &Client,
    job: &DeployJob,
    PreparedSource { packed, databases, .. }: PreparedSource,
    database_timeout: Duration,
) -> Result<Option<u64>, Failure> {
    // Upload after the wait, because nodes delete bundles that stay unused.
    databases::wait_until_created(screen, client, job, databases, database_timeout).await;
    let Some((build_plan, bundle, pack_time)) = packed else { return Ok(None) };
    let started_at = Instant::now();
    send(screen, client, job, &build_plan, bundle).await?;
    Ok(u64::try_from((pack_time + started_at.elapsed()).as_millis()).ok())
}

fn unchecked_domains_error(job: &DeployJob) -> Failure {
    let environment = &job.environment;
    Failure::usage(format!(
        "domains under [routes] belong to production, and this node is too old to check whether {environment} would lose them"
    ))
    .help(format!("set `domains` under [environments.{environment}.routes], to [] if it has none"))
}

pub(crate) async fn until_interrupted<T>(
    step: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = wait_for_interrupt() => Err(Failure::new(Code::Interrupted, "interrupted; nothing was deployed")),
        result = step => result,
    }
}

/// Returns the error to report if the user presses Ctrl-C after the deploy request is sent but before the
/// response arrives.
pub(crate) fn unknown_outcome_error() -> Failure {
    Failure::new(
        Code::Interrupted,
        "interrupted before the cluster responded; the deployment may have been accepted",
    )
    .help("check with  temps deployments list")
}
