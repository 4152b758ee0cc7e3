//! Runs the steps of a deployment, from asking for confirmation to printing the application's URLs.

use std::time::{Duration, Instant};

use temps_core::model::Source;
use temps_wire::client::Client;
use temps_wire::proto::{Accepted, DeployRequest};

use crate::exit::{Code, Failure};
use crate::job::DeployJob;
use crate::outcome::{self, WaitOptions, WaitUntil, report_no_change};
use crate::screen::{ConfirmMode, Screen};
use crate::source::{image, pack, send};
use crate::watch::wait_for_interrupt;
use crate::{address, confirmation, databases, risks, runtimes, versions, warnings};

#[derive(Clone, Copy, Debug)]
pub struct SubmitOptions<'a> {
    pub confirm_mode: ConfirmMode,
    /// Whether to cancel a deployment in progress instead of waiting for it.
    pub supersede: bool,
    /// Whether to disable the automatic rollback of a release that fails after going live.
    pub no_rollback: bool,
    pub idempotency_key: &'a str,
    /// How long to wait for linked databases that are still being created.
    pub database_timeout: Duration,
}

/// Uploads the source and returns once the cluster has accepted the deployment.
pub async fn submit(
    screen: &mut Screen,
    client: &Client,
    job: &mut DeployJob,
    options: SubmitOptions<'_>,
) -> Result<Accepted, Failure> {
    let SubmitOptions { confirm_mode, supersede, no_rollback, idempotency_key, database_timeout } = options;
    // Fail early, before the slow packing and upload.
    confirmation::confirm(screen, client, job, confirm_mode).await?;
    let (source, upload_ms) = tokio::select! {
        biased;
        () = wait_for_interrupt() => return Err(Failure::new(Code::Interrupted, "interrupted; nothing was deployed")),
        prepared = prepare_source(screen, client, job, database_timeout) => prepared?,
    };
    let request = DeployRequest { supersede, no_rollback, upload_ms, ..job.request(&source) };
    tokio::select! {
        biased;
        () = wait_for_interrupt() => Err(unknown_outcome_error()),
        accepted = client.call_with_key(idempotency_key, |mut api| {
            let request = request.clone();
            async move { api.deploy(request).await }
        }) => Ok(accepted?),
    }
}

/// Follows the deployment, then prints the application's URLs.
pub async fn follow(
    screen: &mut Screen,
    client: &Client,
    job: &DeployJob,
    accepted: &Accepted,
    options: WaitOptions,
) -> Result<Code, Failure> {
    let code = if accepted.no_change {
        report_no_change(screen, accepted, &job.project, &job.environment)?
    } else {
        outcome::wait(screen, client, accepted, options, address::site(job)).await?
    };
    if code == Code::Success {
        let availability_text =
            if options.until == WaitUntil::Accepted { "will be available" } else { "is available" };
        if accepted.no_change && risks::warn_if_stopped(screen, client, &job.project, &job.environment).await
        {
            return Ok(code);
        }
        risks::warn_about_risks(screen, client, &job.project, &job.environment).await;
        address::print_urls(screen, client, job, availability_text).await;
    }
    Ok(code)
}

/// Resolves the image or uploads the directory. Returns the source and, for a directory, the time taken in
/// milliseconds, excluding the wait for databases.
async fn prepare_source(
    screen: &mut Screen,
    client: &Client,
    job: &mut DeployJob,
    database_timeout: Duration,
) -> Result<(Source, Option<u64>), Failure> {
    let started_at = Instant::now();
    let list_databases = async { Ok::<_, Failure>(databases::list(client).await.unwrap_or_default()) };
    let (source, upload_ms) = match &job.image {
        Some(reference) => {
            let source = image::resolve(screen, client, job, reference).await?;
            let ((), databases) = tokio::try_join!(job.apply_defaults(Some(client)), list_databases)?;
            databases::wait_until_created(screen, client, job, databases, database_timeout).await;
            (source, None)
        }
        None => {
            // Send these requests concurrently. If the cluster has lost its quorum, each request blocks while
            // it waits for a leader, and sequential requests would add up those delays.
            let ((), runtimes, databases) =
                tokio::try_join!(job.apply_defaults(Some(client)), runtimes::detect(client), list_databases)?;
            let build_plan = job.build_plan(runtimes)?;
            warnings::warn_before_build(screen, Some(client), job, &build_plan).await;
            // Pack before waiting for databases, so that edits made during the wait are not deployed. Upload
            // after the wait, because nodes delete bundles that stay unused.
            let bundle = pack(screen, job, &build_plan).await?;
            let pack_time = started_at.elapsed();
            databases::wait_until_created(screen, client, job, databases, database_timeout).await;
            let resumed_at = Instant::now();
            let source = send(screen, client, job, &build_plan, bundle).await?;
            (source, u64::try_from((pack_time + resumed_at.elapsed()).as_millis()).ok())
        }
    };
    warnings::warn_about_preview_priority(screen, &job.file.spec);
    versions::require_for_release(screen, client, &source, &job.file.spec).await?;
    Ok((source, upload_ms))
}

/// Returns the error to report if the user presses Ctrl-C after the deploy request is sent but before the
/// response arrives.
fn unknown_outcome_error() -> Failure {
    Failure::new(
        Code::Interrupted,
        "interrupted before the cluster responded; the deployment may have been accepted",
    )
    .help("check with  temps deployments list")
}
